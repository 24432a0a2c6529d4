//! The pages of the clean-up. The server removes the directories of free names by itself.

use std::future::ready;
use std::ops::Bound;
use std::time::Duration;

use futures_util::TryStreamExt;
use leasehold_core::backend::{Movable, StoreClock, Sweep, SweepPage};
use leasehold_core::{BackendError, LeaseName, async_trait};
use zookeeper_client::CreateMode;

use crate::backend::ZkBackend;
use crate::error::{Does, OrError};

/// Names in a page.
const PAGE: usize = 256;
/// Other clients may finish the pass, and this one may continue a later one.
const LISTING_LASTS: Duration = Duration::from_secs(600);

#[async_trait]
impl Sweep for ZkBackend {
    /// The protocol has no pages of children, so a pass lists them once and keeps the list until its last page.
    async fn reserved_names(&self, cursor: &str) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        let ((mut names, mut until), now) =
            (std::mem::take(&mut *self.store.listing.lock()), self.store.link.now());
        if cursor.is_empty() || now >= until {
            until = now + LISTING_LASTS;
            let reserved = self.fenced_names().map_ok(|name| name.as_str().to_owned());
            names = reserved
                .try_filter(|name| ready(name.starts_with(LeaseName::RESERVED)))
                .try_collect()
                .await?;
        }
        let page = if cursor.is_empty() && names.len() >= PAGE {
            // A step that cannot finish a page asks for it again, which must not look like a new pass.
            SweepPage { found: Vec::new(), next: Some(LeaseName::RESERVED.to_owned()) }
        } else {
            let rest = names.range::<str, _>((Bound::Excluded(cursor), Bound::Unbounded));
            // For the same reason the last page is empty.
            SweepPage::of_sorted(rest.take(PAGE).cloned().collect(), if cursor.is_empty() { PAGE } else { 1 })
        };
        if page.next.is_some() {
            *self.store.listing.lock() = (names, until);
        }
        Ok(page)
    }

    async fn clock(&self) -> StoreClock {
        self.servers_clock_us().await.map_or(StoreClock::Unknown, StoreClock::At)
    }
}

impl ZkBackend {
    /// The creation time of a new node.
    async fn servers_clock_us(&self) -> Result<u64, BackendError> {
        const OP: &str = "collect";
        let (store, link) = (&self.store, &self.store.link);
        let call = link.begin(OP);
        let session = store.pool.control(link, call).await?;
        let client = session.client().or_error(OP)?;
        let probe = format!("{}/clock.{:016x}-", store.keys.leases(), session.id);
        let probing = async {
            let ephemeral = CreateMode::EphemeralSequential.with_acls(link.acls());
            let (stat, sequence) = client.create(&probe, b"", &ephemeral).await?;
            client.delete(&format!("{probe}{sequence}"), None).await?;
            Ok(u64::try_from(stat.ctime).unwrap_or(0).saturating_mul(1_000))
        };
        link.send(call, Does::Write, probing).await.or_error(OP)
    }
}
