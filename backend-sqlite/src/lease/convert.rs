//! The downgrade of a writer to a reader.

use leasehold_core::{AcquireRequest, BackendError, Claim, Convert, Grant, LeaseBackend as _, async_trait};

use crate::backend::SqliteBackend;

#[async_trait]
impl Convert for SqliteBackend {
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, BackendError> {
        self.profile().refuse(to)?;
        // The grant has gone with its file.
        let Ok(file) = self.store.same_file("convert")? else { return Ok(None) };
        self.store.convert_to_shared(&file, from, to).await
    }
}
