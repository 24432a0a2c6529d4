//! The pages of the clean-up. A free name leaves no key.

use leasehold_core::backend::{StoreClock, Sweep, SweepPage};
use leasehold_core::{BackendError, LeaseName, Page, async_trait};

use crate::backend::EtcdBackend;
use crate::conn::date::servers_clock;

#[async_trait]
impl Sweep for EtcdBackend {
    async fn reserved_names(&self, cursor: &str) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        let keys = self.marked_after(cursor.max(LeaseName::RESERVED).to_owned()).await?;
        Ok(SweepPage::of_sorted(keys, Page::LIMIT_MAX))
    }

    async fn clock(&self) -> StoreClock {
        let link = &self.store.link;
        let told_us = servers_clock(link, link.begin("collect")).await;
        told_us.map_or(StoreClock::Unknown, StoreClock::At)
    }
}
