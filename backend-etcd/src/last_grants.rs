//! The latest grants. A release deletes the name's key, so a watch collects them from the first call on.

use std::pin::pin;
use std::sync::Arc;

use etcd_client::WatchOptions;
use futures_util::future::select;
use leasehold_backend_common::task::AbortOnDrop;
use leasehold_core::backend::{LastGrant, LastGrants};
use leasehold_core::{BackendError, Token, async_trait};

use crate::backend::EtcdBackend;
use crate::conn::watch::open_watch;
use crate::core::{Created, GrantWatch, Store, found};
use crate::error::OrError;

const OP: &str = "list";
/// Bounds the memory of a caller that has stopped asking.
const NAMES_MAX: usize = 100_000;

impl Store {
    async fn watch_grants(&self, prefix: &str) -> Result<GrantWatch, BackendError> {
        let (link, start) = (&self.link, self.keys.leases(prefix));
        let opening = open_watch(link, &start, WatchOptions::new().with_prefix(), link.begin(OP));
        let (mut stream, _, conn) = opening.await.or_error(OP)?;
        let (members, created) = (Arc::clone(&link.members), Created::default());
        let collected = Arc::clone(&created);
        let reader = link.context.io().spawn(async move {
            let reading = pin!(async {
                while let Ok(Some(response)) = stream.message().await
                    && !response.canceled()
                {
                    let mut collected = collected.lock();
                    for kv in response.events().iter().filter_map(|event| event.kv()) {
                        if kv.version() == 1
                            && collected.len() < NAMES_MAX
                            && let Ok(found) = found(OP, kv)
                        {
                            collected.insert(kv.key().to_vec(), found.token);
                        }
                    }
                }
            });
            select(reading, pin!(members.left(conn))).await;
        });
        Ok(GrantWatch { created, reader: AbortOnDrop(reader.abort_handle()) })
    }
}

#[async_trait]
impl LastGrants for EtcdBackend {
    async fn last_grants(&self, prefix: &str) -> Result<Vec<LastGrant>, BackendError> {
        let store = &self.store;
        store.link.refuse_closed(OP)?;
        let earlier = store.grant_watches.lock().remove(prefix);
        let created = earlier.as_ref().map(|watch| std::mem::take(&mut *watch.created.lock()));
        let watch = match earlier.filter(|watch| !watch.reader.0.is_finished()) {
            Some(watch) => watch,
            None => store.watch_grants(prefix).await?,
        };
        store.grant_watches.lock().insert(prefix.to_owned(), watch);
        let grant = |(key, token): (Vec<u8>, Token)| Some(LastGrant::new(store.keys.name_of(&key)?, token));
        Ok(created.into_iter().flatten().filter_map(grant).collect())
    }
}
