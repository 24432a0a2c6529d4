//! MariaDB in the incident campaign.

use std::net::SocketAddr;
use std::process::Command;

use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::proxy::Proxy;

use crate::common::finish;
use crate::common::program::leasehold;
use crate::incident::server::{Kind, Server};

pub(crate) struct MariaDb {
    server: MysqlServer,
    /// Rights on the table, which apply to open connections at once, unlike those on a database.
    rights: String,
}

impl Server for MariaDb {
    fn start(_: Kind) -> Self {
        let server = MysqlServer::start(&[]).expect("a server");
        let init =
            finish(leasehold().args(["--store", &format!("mysql://root@{}/app", server.addr()), "init"]));
        assert_eq!(init.code, 0, "{init:?}");
        let rights = format!("SELECT, INSERT, UPDATE ON {}", server.sql("SHOW TABLES"));
        // `read_only` does not bind root.
        server.sql(&format!("CREATE USER app; GRANT {rights} TO app"));
        MariaDb { server, rights }
    }

    fn addr(&self) -> SocketAddr {
        self.server.addr()
    }

    fn configure(&self, program: &mut Command, host: &str, port: u16) {
        program.env("LEASEHOLD_STORE", format!("mysql://app@{host}:{port}/app?sslmode=disable"));
    }

    fn set_read_only(&self, is_on: bool) {
        self.server.sql(&format!("SET GLOBAL read_only = {is_on}"));
    }

    fn set_denying(&self, is_on: bool, _: &Proxy) {
        let rights = &self.rights;
        self.server.sql(&if is_on {
            format!("REVOKE {rights} FROM app")
        } else {
            format!("GRANT {rights} TO app")
        });
    }
}
