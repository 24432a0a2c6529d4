//! The pages of the clean-up. A release leaves no record, so there are no free names to remove.

use async_trait::async_trait;

use super::MemoryBackend;
use crate::contract::sweep::{StoreClock, Sweep, SweepPage};
use crate::{BackendError, LeaseName, Page};

#[async_trait]
impl Sweep for MemoryBackend {
    async fn reserved_names(&self, cursor: &str) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        let (contents, after) = (self.open("collect")?, cursor.max(LeaseName::RESERVED));
        let mut keys: Vec<_> =
            contents.fenced.keys().map(LeaseName::as_str).filter(|key| *key > after).collect();
        keys.sort_unstable();
        let keys = keys.into_iter().take(Page::LIMIT_MAX).map(str::to_owned).collect();
        Ok(SweepPage::of_sorted(keys, Page::LIMIT_MAX))
    }

    async fn clock(&self) -> StoreClock {
        StoreClock::At(self.context.clock().unix_micros())
    }
}
