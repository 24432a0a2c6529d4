//! Redis in the incident campaign.

use std::net::SocketAddr;
use std::process::Command;

use leasehold_testkit::Port;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::redis::{RedisOptions, RedisServer};

use crate::incident::server::{Kind, Server};

pub(crate) struct Redis {
    server: RedisServer,
    /// Nothing listens there, so a replica of it keeps its data.
    absent_primary: Port,
    /// The end of the incident is a promotion. The tests in `long/recovery.rs` cover the delay that follows one.
    is_promoted: bool,
}

impl Server for Redis {
    fn start(kind: Kind) -> Self {
        let options = RedisOptions::new().password("admin").user("app", "secret", "~* &* +@all");
        Redis {
            server: options.start().expect("a server"),
            absent_primary: Port::pick().expect("a port"),
            is_promoted: kind == Kind::ReadOnly,
        }
    }

    fn addr(&self) -> SocketAddr {
        self.server.addr()
    }

    fn configure(&self, program: &mut Command, host: &str, port: u16) {
        let query = if self.is_promoted { "?recovery_delay=0" } else { "" };
        program.env("LEASEHOLD_STORE", format!("redis://app:secret@{host}:{port}{query}"));
    }

    fn set_read_only(&self, is_on: bool) {
        let port = self.absent_primary.number().to_string();
        self.server.must(if is_on { ["REPLICAOF", "127.0.0.1", &port] } else { ["REPLICAOF", "NO", "ONE"] });
    }

    fn set_denying(&self, is_on: bool, _: &Proxy) {
        self.server.must(["ACL", "SETUSER", "app", if is_on { "-@all" } else { "+@all" }]);
    }
}
