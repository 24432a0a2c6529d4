//! The pages of the clean-up.

use leasehold_core::backend::{Sweep, SweepPage, SweepRequest};
use leasehold_core::{BackendError, LeaseName, Page, async_trait};

use crate::backend::PostgresBackend;
use crate::lease::upkeep::{KEPT_FOR, collect_window};

#[async_trait]
impl Sweep for PostgresBackend {
    async fn remove_free_names(&self, request: &SweepRequest) -> Result<SweepPage<u64>, BackendError> {
        let (found, next) =
            collect_window(&self.store, request.cursor.clone(), request.age.max(KEPT_FOR)).await?;
        Ok(SweepPage { found, next })
    }

    async fn reserved_names(&self, cursor: &str) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        let keys = self.marked_after(cursor.max(LeaseName::RESERVED).to_owned()).await?;
        Ok(SweepPage::of_sorted(keys, Page::LIMIT_MAX))
    }
}
