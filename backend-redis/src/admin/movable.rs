//! What a migration asks of a server's namespace.

use std::collections::BTreeSet;

use leasehold_core::migrate::Movable;
use leasehold_core::{BackendError, LeaseName, Token, async_trait};

use super::Scan;
use crate::backend::RedisBackend;
use crate::keys::What;

#[async_trait]
impl Movable for RedisBackend {
    /// In a cluster the first copy of the namespace's floor is raised first, so it stands for all.
    async fn epoch(&self) -> Result<u64, BackendError> {
        Ok(self.highest("epoch").await?.map_or(0, Token::epoch))
    }

    async fn fenced_names(&self) -> Result<Vec<LeaseName>, BackendError> {
        // Some may come twice.
        let mut names = BTreeSet::new();
        let mut scan = Scan::new(self, "", What::Mark);
        while let Some(found) = scan.next("fenced_names").await? {
            names.extend(found);
        }
        Ok(names.into_iter().collect())
    }
}
