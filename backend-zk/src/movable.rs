//! What a migration asks of a root.
//!
//! Sealed, its base is the largest number there is: no zxid makes a token of it, and every grant looks at the base after
//! its node was made.

use std::time::Duration;

use futures_util::{TryFutureExt, stream};
use leasehold_core::migrate::{Movable, NameStream};
use leasehold_core::{BackendError, LeaseName, async_trait};

use crate::backend::ZkBackend;
use crate::conn::reads::Read;
use crate::error::OrError;

#[async_trait]
impl Movable for ZkBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "epoch";
        let give_up = self.store.link.give_up(Duration::MAX);
        // Read anew: what is known may be old.
        Ok(self.store.lift(OP, give_up, |meta, _| Some(meta)).await?.epoch)
    }

    fn fenced_names(&self) -> NameStream<'_> {
        let name = |node: String| LeaseName::from_percent_encoded(&node).ok().map(Ok);
        let names = self.marks().map_ok(move |nodes| stream::iter(nodes.into_iter().filter_map(name)));
        Box::pin(names.try_flatten_stream())
    }
}

impl ZkBackend {
    /// All at once: the protocol has no pages of children.
    async fn marks(&self) -> Result<Vec<String>, BackendError> {
        const OP: &str = "fenced_names";
        let store = &self.store;
        let give_up = store.link.give_up(Duration::MAX);
        let session = store.pool.control(&store.link, OP, give_up).await?;
        let client = session.client().or_error(OP)?;
        store.link.children(OP, &client, &store.keys.fences(), Read::Synced, give_up).await.or_error(OP)
    }
}
