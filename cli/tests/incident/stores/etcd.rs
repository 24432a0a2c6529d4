//! etcd in the incident campaign.

use std::net::SocketAddr;
use std::process::Command;

use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::proxy::Proxy;

use crate::incident::expected::Limit;
use crate::incident::server::{Kind, Server, Stated};

const PREFIX: &str = "app/";

pub(crate) struct Etcd(EtcdServer);

impl Server for Etcd {
    const LIMITS: &[Stated] = &[
        Stated {
            limit: Limit::Impossible,
            kinds: &[Kind::ReadOnly],
            why: "etcd has no read-only mode: a full cluster still renews and deletes",
        },
        Stated {
            limit: Limit::ProlongsGrants,
            kinds: &[Kind::Refuses],
            why: "etcd restarts the countdown of each lease when it elects a leader",
        },
        Stated {
            limit: Limit::ProlongsGrants,
            kinds: &[Kind::Denies],
            why: "a keep-alive needs no permission, so a renewal that is denied still restarts the countdown",
        },
    ];

    fn start(_: Kind) -> Self {
        let server = EtcdServer::plain().expect("a server");
        server.add_user("app", "secret", PREFIX);
        server.enable_auth();
        Etcd(server)
    }

    fn addr(&self) -> SocketAddr {
        self.0.addr()
    }

    fn configure(&self, program: &mut Command, host: &str, port: u16) {
        program.env("LEASEHOLD_STORE", format!("etcd://app:secret@{host}:{port}/app"));
    }

    fn set_denying(&self, is_on: bool, _: &Proxy) {
        match is_on {
            true => self.0.must(["role", "revoke-permission", "app", "--prefix=true", PREFIX]),
            false => self.0.must(["role", "grant-permission", "app", "--prefix=true", "readwrite", PREFIX]),
        };
    }

    fn restart(&self) {
        self.0.restart().expect("it starts again");
    }
}
