//! Records as block blobs. Azure's own blob leases are not used: they last 15 to 60 seconds or for ever, and have no token.

use std::sync::Arc;

use leasehold_core::Finding;
use leasehold_object::bucket::{self, Bucket};
use leasehold_object::key;
use leasehold_object::probe::Probe;
use leasehold_record::{Body, Listing, Reading, RecordStore, StoreError, Written, async_trait};
use tokio::sync::Mutex;

use crate::container::Container;
use crate::examine;

/// One connection.
pub(crate) struct Blobs {
    pub(crate) container: Container,
    /// Shared, because each step may take another connection.
    pub(crate) probe: Arc<Mutex<Probe>>,
}

#[async_trait]
impl RecordStore for Blobs {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        bucket::read(&self.container, key).await
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        bucket::write(&self.container, key, expected, body).await
    }

    async fn list_page(
        &mut self,
        from: &str,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<Listing, StoreError> {
        self.container.list(from, limit, cursor).await
    }

    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        self.container.delete(&key::object(self.container.prefix(), key), expected).await
    }

    async fn handshake(&mut self) -> Result<bool, StoreError> {
        self.probe.lock().await.advance(&self.container).await
    }

    async fn prepare(&mut self) -> Result<(), StoreError> {
        // A client with rights only to the container is denied its creation, even if it exists.
        if self.container.exists().await? { Ok(()) } else { self.container.create().await }
    }

    async fn examine(&mut self) -> Result<Vec<Finding>, StoreError> {
        examine::container(&self.container).await
    }

    async fn free_connections(&mut self) -> Result<Option<u64>, StoreError> {
        // A client that only reads takes a success for proof that nothing but the container is missing.
        self.container.check_obtainable().await.map(|()| None)
    }

    fn is_connected(&self) -> bool {
        self.container.transport.is_open()
    }
}
