//! PostgreSQL in the incident campaign, with rows or advisory locks.

use std::net::SocketAddr;
use std::process::Command;

use leasehold::postgres::{Namespace, schema_sql};
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::proxy::Proxy;

use crate::incident::expected::Limit;
use crate::incident::server::{KINDS, Kind, Server, Stated};

const GRANTS: &str = include_str!("../../../../dev/setups/postgres/grants.sql");

pub(crate) struct Postgres<const IS_ADVISORY: bool>(PostgresServer);

impl<const IS_ADVISORY: bool> Server for Postgres<IS_ADVISORY> {
    const LIMITS: &[Stated] = match IS_ADVISORY {
        true => &[
            Stated {
                limit: Limit::NoSharedLocks,
                kinds: KINDS,
                why: "advisory mode has only exclusive locks",
            },
            Stated {
                limit: Limit::EndsLeases,
                kinds: &[Kind::Refuses],
                why: "an advisory lock ends with its connection",
            },
        ],
        false => &[],
    };

    fn start(_: Kind) -> Self {
        let server = PostgresServer::plain().expect("a server");
        server.sql(&format!("{}; CREATE ROLE app LOGIN; {GRANTS}", schema_sql(&Namespace::default())));
        Postgres(server)
    }

    fn addr(&self) -> SocketAddr {
        self.0.addr()
    }

    fn configure(&self, program: &mut Command, host: &str, port: u16) {
        let mode = if IS_ADVISORY { "&mode=advisory" } else { "" };
        program
            .env("LEASEHOLD_STORE", format!("postgres://app@{host}:{port}/postgres?sslmode=disable{mode}"));
    }

    fn set_read_only(&self, is_on: bool) {
        self.0.sql(&format!("ALTER SYSTEM SET default_transaction_read_only = {is_on}"));
        self.0.sql("SELECT pg_reload_conf()");
    }

    fn set_denying(&self, is_on: bool, _: &Proxy) {
        self.0.sql(if is_on { "REVOKE ALL ON ALL TABLES IN SCHEMA leasehold FROM app" } else { GRANTS });
    }
}
