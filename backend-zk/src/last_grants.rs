//! The latest grants. A name's directory outlives its holders for up to a minute, and counts the nodes that were in it.

use futures_util::future::try_join_all;
use leasehold_core::backend::{LastGrant, LastGrants};
use leasehold_core::{BackendError, LeaseName, async_trait};

use crate::backend::ZkBackend;
use crate::conn::reads::Read;
use crate::error::OrError;

/// Reads that share a round trip and a timeout.
const READS_AT_ONCE: usize = 256;

#[async_trait]
impl LastGrants for ZkBackend {
    async fn last_grants(&self, prefix: &str) -> Result<Vec<LastGrant>, BackendError> {
        const OP: &str = "list";
        let (link, keys) = (&self.store.link, &self.store.keys);
        link.refuse_closed(OP)?;
        let call = link.begin(OP);
        let session = self.store.pool.control(link, call).await?;
        let client = session.client().or_error(OP)?;
        let dirs = link.children(&client, &keys.leases(), Read::Synced, call).await.or_error(OP)?;
        let names = dirs.iter().filter_map(|dir| LeaseName::from_percent_encoded(dir).ok());
        let names: Vec<LeaseName> = names.filter(|name| name.as_str().starts_with(prefix)).collect();
        let mut grants = Vec::new();
        for names in names.chunks(READS_AT_ONCE) {
            let (call, dirs) = (link.begin(OP), Vec::from_iter(names.iter().map(|name| keys.dir(name))));
            let reads = Vec::from_iter(dirs.iter().map(|dir| link.data(&client, dir, Read::Local, call)));
            for (name, dir) in names.iter().zip(try_join_all(reads).await.or_error(OP)?) {
                let Some((_, stat)) = dir else { continue };
                // `cversion` counts creations and deletions. With `czxid`, the sum also grows if the directory is recreated.
                let created = i64::midpoint(stat.cversion.into(), stat.num_children.into());
                let version = (stat.czxid + created).unsigned_abs();
                grants.push(LastGrant { name: name.clone(), version, token: None });
            }
        }
        Ok(grants)
    }
}
