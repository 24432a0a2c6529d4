//! The latest grants of a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_core::backend::{LastGrant, LastGrants, LeaseBackend, async_trait};
use leasehold_core::{BackendError, LeaseName};

use crate::backend::QuorumBackend;
use crate::decide::majority;

#[async_trait]
impl LastGrants for QuorumBackend {
    /// A name's version is the one that a majority has reached, because fewer votes are no grant. A node's token is not the
    /// holder's.
    async fn last_grants(&self, prefix: &str) -> Result<Vec<LastGrant>, BackendError> {
        const OP: &str = "list";
        self.refuse_closed(OP)?;
        let prefix: Arc<str> = prefix.into();
        let ask = |store: Arc<dyn LeaseBackend>| {
            let prefix = Arc::clone(&prefix);
            async move {
                let Some(grants) = store.facets().last_grants else { return Ok(Vec::new()) };
                grants.last_grants(&prefix).await
            }
        };
        let responses = self.nodes.broadcast(1, ask).await;
        let mut versions: BTreeMap<LeaseName, Vec<u64>> = BTreeMap::new();
        for grant in self.nodes.require_read_majority(OP, responses)?.into_iter().flatten() {
            versions.entry(grant.name).or_default().push(grant.version);
        }
        let agreed = versions.into_iter().filter_map(|(name, mut versions)| {
            versions.sort_unstable();
            let version = *versions.iter().nth_back(majority(self.nodes.stores.len()) - 1)?;
            Some(LastGrant { name, version, token: None })
        });
        Ok(agreed.collect())
    }
}
