//! Records as objects, whose version is the ETag. Nothing is ever deleted: MinIO ignores the condition of a delete, and of a
//! write to a missing key.

use std::sync::Arc;

use leasehold_core::Finding;
use leasehold_record::{Body, Reading, RecordStore, StoreError, Written, async_trait};
use tokio::sync::Mutex;

use crate::bucket::Bucket;
use crate::probe::Probe;
use crate::{examine, key};

/// One connection.
pub(crate) struct Objects {
    pub(crate) bucket: Bucket,
    /// Shared, because each step may take another connection.
    pub(crate) probe: Arc<Mutex<Probe>>,
}

#[async_trait]
impl RecordStore for Objects {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        let (found, reply) = self.bucket.get(&key::object(self.bucket.prefix(), key)).await?;
        Ok(Reading::new(found, u64::try_from(reply.date()?.as_micros())?))
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let object = key::object(self.bucket.prefix(), key);
        Ok(self.bucket.put(&object, expected, body.bytes.clone()).await?.unwrap_or(Written::Conflict))
    }

    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        self.bucket.list(from, limit).await
    }

    async fn handshake(&mut self) -> Result<bool, StoreError> {
        self.probe.lock().await.advance(&self.bucket).await
    }

    fn is_connected(&self) -> bool {
        self.bucket.transport.is_open()
    }

    async fn examine(&mut self) -> Result<Vec<Finding>, StoreError> {
        examine::bucket(&self.bucket).await
    }
}
