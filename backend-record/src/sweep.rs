//! The pages of the clean-up. Each takes one request of a list, also on a store that cannot list in order.
//!
//! A cursor is the key from which to list. A line break and the store's own cursor follow, if it has one.

use leasehold_core::backend::{Sweep, SweepPage, SweepRequest, SweepScope};
use leasehold_core::{BackendError, BootTime, LeaseName, async_trait};

use crate::call::{Call, Client, Slot};
use crate::format::{Data, Lease, Queue, Values};
use crate::pool::Does;
use crate::scan::after;
use crate::store::Listing;

const OP: &str = "collect";
const PAGE_MAX: usize = 256;
/// The requests that read a page's records.
const READS_PER_PAGE: usize = 16;

impl Call<'_> {
    /// A page of the names that start with `prefix` and have a record of the kind `T`.
    async fn page<T: Data>(
        &mut self,
        prefix: &str,
        cursor: &str,
    ) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        let limit = self.client.options.keys_per_read.saturating_mul(READS_PER_PAGE).min(PAGE_MAX);
        let prefix = [T::PREFIX, prefix].concat();
        let (from, inner) =
            cursor.split_once('\n').map_or((cursor, None), |(from, inner)| (from, Some(inner)));
        let from = from.max(&prefix);
        let asked = (from.to_owned(), inner.map(str::to_owned));
        let listed = self.send(Does::Read, move |store| {
            let (from, inner) = asked.clone();
            Box::pin(async move { store.list_page(&from, limit, inner.as_deref()).await })
        });
        let (next, keys) = match listed.await {
            // A page may be short, so only an empty one or a key beyond the prefix is the end.
            Ok(Listing::Ordered(keys)) => {
                let last = keys.last().filter(|last| last.starts_with(&prefix) && last.as_str() >= from);
                (last.map(|last| after(last)), keys)
            }
            Ok(Listing::Unordered { keys, cursor }) => (cursor.map(|inner| format!("{from}\n{inner}")), keys),
            // The store's cursor may have expired.
            Err(_) if inner.is_some() => return Ok(SweepPage::default()),
            Err(error) => return Err(error),
        };
        let keys = keys.iter().filter(|key| key.starts_with(&prefix));
        Ok(SweepPage {
            found: keys.filter_map(|key| LeaseName::new(&key[T::PREFIX.len()..]).ok()).collect(),
            next,
        })
    }

    /// Deletes over half of the connections. Returns the number of deleted records, and whether the page is done.
    async fn delete_until<T: Data>(
        &self,
        mut slots: Vec<Slot<T>>,
        until: BootTime,
    ) -> Result<(u64, bool), BackendError> {
        let (at_once, mut removed) = (self.client.options.connections.div_ceil(2), 0);
        loop {
            let some = slots.split_off(slots.len().saturating_sub(at_once));
            removed += self.delete_all(some, at_once).await?;
            if slots.is_empty() || self.client.context.now() >= until {
                // Records that the store does not delete must not stop the walk.
                return Ok((removed, slots.is_empty() || removed == 0));
            }
        }
    }
}

#[async_trait]
impl Sweep for Client {
    async fn remove_free_names(&self, request: &SweepRequest) -> Result<SweepPage<u64>, BackendError> {
        if !self.options.collects_in_background {
            return Ok(SweepPage::default());
        }
        let (mut call, cursor) = (self.call(OP, None).polling(), &request.cursor);
        let ((found, is_done), next) = if cursor.starts_with(Queue::PREFIX) {
            let page = call.page::<Queue>("", cursor).await?;
            let empty = call.empty_queues(&page.found).await?;
            (call.delete_until(empty, request.until).await?, page.next)
        } else {
            let page = call.page::<Lease>("", cursor).await?;
            let free = call.free_leases(&page.found, Some(request.age)).await?;
            (
                call.delete_until(free, request.until).await?,
                page.next.or_else(|| Some(Queue::PREFIX.to_owned())),
            )
        };
        Ok(SweepPage { found, next: if is_done { next } else { Some(cursor.clone()) } })
    }

    async fn reserved_names(&self, cursor: &str) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        self.call(OP, None).polling().page::<Values>(LeaseName::RESERVED, cursor).await
    }

    fn scope(&self) -> SweepScope {
        if self.options.collects_in_background { SweepScope::Server } else { SweepScope::Guest }
    }
}
