//! What a migration asks of a prefix.
//!
//! Sealed, its base is the largest number there is: no key's revision makes a token of it, and every grant's transaction
//! compares the base.

use std::time::Duration;

use etcd_client::{GetOptions, SortOrder, SortTarget};
use leasehold_core::migrate::Movable;
use leasehold_core::{BackendError, LeaseName, async_trait};

use crate::backend::EtcdBackend;
use crate::keys::end_of;
use crate::tokens::Ahead;

/// Keys in one read.
const KEYS_AT_ONCE: i64 = 1_000;

#[async_trait]
impl Movable for EtcdBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "epoch";
        let store = &self.store;
        let give_up = store.link.give_up(Duration::MAX);
        let known = store.tokens.lift(&store.link, OP, give_up, Ahead::Ignored, |meta, _| Some(meta));
        Ok(known.await?.meta.epoch)
    }

    async fn fenced_names(&self) -> Result<Vec<LeaseName>, BackendError> {
        const OP: &str = "fenced_names";
        let link = &self.store.link;
        let start = self.store.keys.marks();
        let (mut names, mut from) = (Vec::new(), start.clone());
        loop {
            let options = GetOptions::new()
                .with_range(end_of(&start))
                .with_limit(KEYS_AT_ONCE)
                .with_sort(SortTarget::Key, SortOrder::Ascend)
                .with_keys_only();
            let read = link.get(OP, link.give_up(Duration::MAX), &from, Some(options)).await;
            let read = read.map_err(|failure| failure.into_error(OP))?;
            let keys = read.kvs().iter().filter_map(|kv| std::str::from_utf8(kv.key()).ok());
            names.extend(keys.filter_map(|key| LeaseName::new(key.strip_prefix(&*start)?).ok()));
            match read.kvs().last().map(|last| std::str::from_utf8(last.key())) {
                Some(Ok(last)) if read.more() => from = format!("{last}\0"),
                _ => return Ok(names),
            }
        }
    }
}
