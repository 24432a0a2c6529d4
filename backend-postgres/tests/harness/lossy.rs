//! A server without `fsync` that loses its power. A kill leaves the kernel's cache intact, so the hook undoes the last writes.

use std::sync::Arc;

use leasehold_conformance::LossyServer;
use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};
use leasehold_postgres::{Host, Mode, PostgresBackend, PostgresConfig};
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::proxy::{Framing, Proxy};

use super::{ROLE, prepared_with};

const TABLES: [&str; 4] = ["leases", "locks", "fence", "fence_values"];

pub(crate) struct Unsynced {
    server: PostgresServer,
    link: Proxy,
    mode: Mode,
}

impl Unsynced {
    pub(crate) fn start(mode: Mode) -> Result<Self, String> {
        let server = prepared_with(PostgresOptions::new().set("fsync", "off"))?;
        let link = Proxy::start(server.addr(), Framing::Reads).map_err(|e| e.to_string())?;
        Ok(Unsynced { server, link, mode })
    }

    fn for_each_table(&self, sql: fn(&str) -> String) -> Result<(), String> {
        self.server.try_sql(&TABLES.map(sql).join("; ")).map(drop).map_err(|e| e.to_string())
    }
}

#[async_trait]
impl LossyServer for Unsynced {
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let host = Host::Tcp { host: "127.0.0.1".to_owned(), port: self.link.port() };
        let mut config = PostgresConfig::new(host, "postgres", ROLE);
        config.mode = self.mode;
        Ok(Arc::new(PostgresBackend::connect(config, context).await?))
    }

    async fn checkpoint(&self) -> Result<(), String> {
        self.for_each_table(|table| format!("CREATE TABLE saved_{table} AS TABLE leasehold.{table}"))
    }

    async fn restart(&self) -> Result<(), String> {
        self.link.refuse();
        self.server.restart().map_err(|e| e.to_string())?;
        self.for_each_table(|table| {
            format!("DELETE FROM leasehold.{table}; INSERT INTO leasehold.{table} TABLE saved_{table}")
        })?;
        self.link.accept();
        Ok(())
    }
}
