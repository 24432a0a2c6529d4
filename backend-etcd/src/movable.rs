//! What a migration asks of a prefix.
//!
//! Sealed, its base is the largest number there is: no key's revision makes a token of it, and every grant's transaction
//! compares the base.

use etcd_client::{GetOptions, KeyValue};
use leasehold_core::backend::{Movable, NameStream, paged_names};
use leasehold_core::{BackendError, Page, async_trait};

use crate::backend::EtcdBackend;
use crate::keys::end_of;
use crate::lease::record::corrupt;
use crate::lease::tokens::Ahead;

#[async_trait]
impl Movable for EtcdBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "epoch";
        let store = &self.store;
        let call = store.link.begin(OP);
        let known = store.tokens.lift(&store.link, call, Ahead::Ignored, |meta, _| Some(meta));
        Ok(known.await?.meta.epoch)
    }

    fn fenced_names(&self) -> NameStream<'_> {
        paged_names(|after| self.marked_after(after))
    }
}

impl EtcdBackend {
    pub(crate) async fn marked_after(&self, after: String) -> Result<Vec<String>, BackendError> {
        const OP: &str = "fenced_names";
        let link = &self.store.link;
        let start = self.store.keys.marks();
        // A range comes in the order of its keys.
        let options =
            GetOptions::new().with_range(end_of(&start)).with_limit(Page::LIMIT_MAX as i64).with_keys_only();
        let from = format!("{start}{after}\0");
        let read = link.get(link.begin(OP), &from, Some(options)).await?;
        let key = |kv: &KeyValue| Some(kv.key_str().ok()?.strip_prefix(&*start)?.to_owned());
        read.kvs().iter().map(|kv| key(kv).ok_or_else(|| corrupt(OP, "key of a fencing mark"))).collect()
    }
}
