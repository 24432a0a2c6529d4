//! The pages of the clean-up.

use leasehold_core::backend::{Sweep, SweepPage, SweepRequest, SweepScope};
use leasehold_core::{BackendError, LeaseName, Page, async_trait};

use crate::backend::SqliteBackend;
use crate::lease::upkeep::{SPARED, collect_window};

#[async_trait]
impl Sweep for SqliteBackend {
    async fn remove_free_names(&self, request: &SweepRequest) -> Result<SweepPage<u64>, BackendError> {
        // Rows are spared by their number, not by their age.
        let spared = if request.age.is_zero() { 0 } else { SPARED };
        let file = self.store.file("collect").await?;
        let (found, next) = collect_window(&self.store, &file, request.cursor.clone(), spared).await?;
        Ok(SweepPage { found, next })
    }

    async fn reserved_names(&self, cursor: &str) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        let keys = self.marked_after(cursor.max(LeaseName::RESERVED).to_owned()).await?;
        Ok(SweepPage::of_sorted(keys, Page::LIMIT_MAX))
    }

    fn scope(&self) -> SweepScope {
        SweepScope::LocalFile
    }
}
