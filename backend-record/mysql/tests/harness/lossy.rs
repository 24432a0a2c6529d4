//! A server that does not flush its commits, and crashes. How many it then loses is chance, so the hook undoes the last writes.

use std::sync::{Arc, Mutex};

use leasehold_conformance::LossyServer;
use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};
use leasehold_mysql::{MysqlConfig, Namespace, SslMode, schema_sql};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::proxy::{Framing, Proxy};

pub(crate) struct Unflushed {
    server: Mutex<MysqlServer>,
    link: Proxy,
}

fn namespace() -> Namespace {
    Namespace::new("lossy").expect("legal")
}

impl Unflushed {
    pub(crate) fn start() -> Result<Self, String> {
        let options = ["--innodb-flush-log-at-trx-commit=2".to_owned()];
        let server = MysqlServer::start(&options).map_err(|e| e.to_string())?;
        server.sql(&schema_sql(&namespace()));
        let link = Proxy::start(server.addr(), Framing::Reads).map_err(|e| e.to_string())?;
        Ok(Unflushed { server: Mutex::new(server), link })
    }
}

#[async_trait]
impl LossyServer for Unflushed {
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let mut config = MysqlConfig::new("127.0.0.1", "app", "root");
        (config.port, config.ssl_mode, config.namespace) =
            (self.link.port(), Some(SslMode::Disable), namespace());
        Ok(Arc::new(leasehold_mysql::connect(config, context).await?))
    }

    async fn checkpoint(&self) -> Result<(), String> {
        self.server.lock().expect("no panic").sql("CREATE TABLE saved AS SELECT * FROM lossy_records");
        Ok(())
    }

    async fn restart(&self) -> Result<(), String> {
        let mut server = self.server.lock().expect("no panic");
        self.link.refuse();
        server.crash();
        server.start_again().map_err(|e| e.to_string())?;
        server.sql("DELETE FROM lossy_records; INSERT INTO lossy_records SELECT * FROM saved");
        self.link.accept();
        Ok(())
    }
}
