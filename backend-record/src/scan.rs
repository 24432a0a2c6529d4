//! Scans of the records of one kind.

use std::collections::VecDeque;
use std::sync::Arc;

use leasehold_core::{BackendError, ErrorKind, LeaseName};

use crate::call::Call;
use crate::format::{Data, Lease};
use crate::pool::Does;
use crate::store::Listing;

const KEYS_PER_LIST: usize = 512;

impl Call<'_> {
    /// The next names of a scan, in byte order; none at its end.
    pub(crate) async fn next_names(&mut self, scan: &mut Scan) -> Result<Vec<LeaseName>, BackendError> {
        loop {
            let keys = self.next_keys(scan).await?;
            // A key that is no name was not written by leasehold.
            let names: Vec<_> =
                keys.iter().filter_map(|key| LeaseName::new(&key[scan.kind_bytes..]).ok()).collect();
            if keys.is_empty() || !names.is_empty() {
                return Ok(names);
            }
        }
    }

    /// The next keys of a scan, in byte order; none at its end.
    pub(crate) async fn next_keys(&mut self, scan: &mut Scan) -> Result<Vec<String>, BackendError> {
        if let Some(from) = scan.from.clone().filter(|_| scan.listed.is_empty()) {
            let (mut keys, is_all) = self.keys_from(from.into(), scan.page).await?;
            // A page may be short, so only an empty one or a key beyond the prefix is the end.
            let last = keys.last().filter(|last| !is_all && last.starts_with(&scan.prefix));
            scan.from = last.map(|last| after(last));
            keys.retain(|key| key.starts_with(&scan.prefix));
            keys.dedup();
            scan.listed = keys.into();
        }
        let count = scan.page.min(scan.listed.len());
        Ok(scan.listed.drain(..count).collect())
    }

    /// The first keys that are `from` or greater, in order, and whether they are known to be all.
    async fn keys_from(&mut self, from: Arc<str>, limit: usize) -> Result<(Vec<String>, bool), BackendError> {
        let (mut all, mut next) = (Vec::new(), None::<String>);
        loop {
            let asked = Arc::clone(&from);
            let listed = self.send(Does::Read, move |store| {
                let (from, cursor) = (Arc::clone(&asked), next.clone());
                Box::pin(async move { store.list_page(&from, limit, cursor.as_deref()).await })
            });
            match listed.await? {
                Listing::Ordered(keys) if keys.is_sorted() && keys.iter().all(|key| **key >= *from) => {
                    return Ok((keys, false));
                }
                // A migration would skip holders.
                Listing::Ordered(_) => {
                    let message = "the store does not list keys in byte order: use another one for administration and \
                                   migration";
                    return Err(self.error(ErrorKind::Unsupported, message));
                }
                Listing::Unordered { keys, cursor } => {
                    all.extend(keys.into_iter().filter(|key| **key >= *from));
                    next = cursor;
                }
            }
            if next.is_none() {
                all.sort_unstable();
                return Ok((all, true));
            }
        }
    }

    /// Whether a lease record exists, or has been collected.
    pub(crate) async fn has_granted(&mut self) -> Result<bool, BackendError> {
        // The floor is read last, because a collection raises it before it deletes.
        let has_record = !self.next_names(&mut Scan::of::<Lease>("", None)).await?.is_empty();
        Ok(has_record || self.read_meta().await?.collected.is_some())
    }
}

/// A position in the records of one kind.
pub(crate) struct Scan {
    kind_bytes: usize,
    prefix: String,
    page: usize,
    /// Keys that the store has listed, and the caller has not taken yet.
    listed: VecDeque<String>,
    /// Where the next request starts, unless the store has no more.
    from: Option<String>,
}

impl Scan {
    /// A scan of the names that start with `prefix` and follow `last`.
    pub(crate) fn of<T: Data>(prefix: &str, last: Option<&LeaseName>) -> Self {
        let prefix = format!("{}{prefix}", T::PREFIX);
        let from = last.map(|last| after(&T::key(last))).max(Some(prefix.clone()));
        Scan { kind_bytes: T::PREFIX.len(), prefix, page: KEYS_PER_LIST, listed: VecDeque::new(), from }
    }

    pub(crate) fn in_pages_of(self, page: usize) -> Self {
        Scan { page, ..self }
    }
}

/// The smallest key that follows `key`. Names have no control characters, and some stores refuse a zero byte.
pub(crate) fn after(key: &str) -> String {
    format!("{key} ")
}
