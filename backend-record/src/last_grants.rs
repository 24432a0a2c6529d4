//! The latest grants. A record keeps its token after the release.

use leasehold_core::backend::{LastGrant, LastGrants};
use leasehold_core::{BackendError, async_trait};

use crate::call::Client;
use crate::format::{Data, Lease};
use crate::scan::Scan;

#[async_trait]
impl LastGrants for Client {
    async fn last_grants(&self, prefix: &str) -> Result<Vec<LastGrant>, BackendError> {
        let (mut call, mut scan) = (self.call("list", None), Scan::of::<Lease>(prefix, None));
        let mut grants = Vec::new();
        while let names @ [_, ..] = &call.next_names(&mut scan).await?[..] {
            for (name, raw) in names.iter().zip(call.read_many(names.iter().map(Lease::key).collect()).await?)
            {
                let token = call.judge(name, Some(raw)).ok().and_then(|seen| seen.slot.data.token);
                grants.extend(token.map(|token| LastGrant::new(name.clone(), token.0)));
            }
        }
        Ok(grants)
    }
}
