//! What a migration asks of a root.
//!
//! Sealed, its base is the largest number there is: no zxid makes a token of it, and every grant looks at the base after
//! its node was made.

use futures_util::{TryFutureExt, stream};
use leasehold_core::backend::{Movable, NameStream};
use leasehold_core::{BackendError, LeaseName, async_trait};

use crate::backend::ZkBackend;
use crate::conn::reads::Read;
use crate::error::OrError;

#[async_trait]
impl Movable for ZkBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        const OP: &str = "epoch";
        let call = self.store.link.begin(OP);
        // Read anew: what is known may be old.
        Ok(self.store.lift(call, |meta, _| Some(meta)).await?.epoch)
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
        let call = store.link.begin(OP);
        let session = store.pool.control(&store.link, call).await?;
        let client = session.client().or_error(OP)?;
        store.link.children(&client, &store.keys.fences(), Read::Synced, call).await.or_error(OP)
    }
}
