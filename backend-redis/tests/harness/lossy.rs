//! A server that goes back to its last snapshot in a crash, as a stock one does.

use std::sync::Arc;

use leasehold_conformance::LossyServer;
use leasehold_core::{BackendContext, BackendError, LeaseBackend, async_trait};
use leasehold_redis::{Address, RedisBackend, RedisConfig};
use leasehold_testkit::redis::{Keep, Persistence, RedisOptions, RedisServer};

pub(crate) struct Snapshots(RedisServer);

impl Snapshots {
    pub(crate) fn start() -> Result<Self, String> {
        RedisOptions::new()
            .persistence(Persistence::Snapshot)
            .start()
            .map(Snapshots)
            .map_err(|e| e.to_string())
    }
}

#[async_trait]
impl LossyServer for Snapshots {
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let address = Address::Tcp { host: self.0.addr().ip().to_string(), port: self.0.port() };
        Ok(Arc::new(RedisBackend::connect(RedisConfig::new(address), context).await?))
    }

    async fn checkpoint(&self) -> Result<(), String> {
        self.0.must(["SAVE"]);
        Ok(())
    }

    async fn restart(&self) -> Result<(), String> {
        self.0.restart(Keep::Data).map_err(|e| e.to_string())
    }
}
