//! Records as objects, whose version is the ETag. Nothing is ever deleted: MinIO ignores the condition of a delete, and of a
//! write to a missing key.

use std::sync::Arc;

use leasehold_core::Finding;
use leasehold_object::bucket;
use leasehold_object::probe::Probe;
use leasehold_record::{Body, Reading, RecordStore, StoreError, Written, async_trait};
use tokio::sync::Mutex;

use crate::bucket::Bucket;
use crate::examine;

/// One connection.
pub(crate) struct Objects {
    pub(crate) bucket: Bucket,
    /// Shared, because each step may take another connection.
    pub(crate) probe: Arc<Mutex<Probe>>,
}

#[async_trait]
impl RecordStore for Objects {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        bucket::read(&self.bucket, key).await
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        bucket::write(&self.bucket, key, expected, body).await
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
