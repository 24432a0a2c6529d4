//! What a migration asks of a server's namespace.

use futures_util::{TryStreamExt, stream};
use leasehold_core::backend::{Movable, NameStream};
use leasehold_core::{BackendError, Token, async_trait};

use super::scan::Scan;
use crate::backend::RedisBackend;
use crate::keys::What;

#[async_trait]
impl Movable for RedisBackend {
    /// In a cluster the first copy of the namespace's floor is raised first, so it stands for all.
    async fn epoch(&self) -> Result<u64, BackendError> {
        Ok(self.highest("epoch").await?.map_or(0, Token::epoch))
    }

    fn fenced_names(&self) -> NameStream<'_> {
        let pages = stream::try_unfold(Scan::new(self, "", What::Mark), |mut scan| async move {
            let names = scan.next("fenced_names").await?;
            Ok::<_, BackendError>(names.map(|names| (stream::iter(names.into_iter().map(Ok)), scan)))
        });
        Box::pin(pages.try_flatten())
    }
}
