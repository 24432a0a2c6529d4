//! The latest grants. A name's floor is its latest token.

use leasehold_core::backend::{LastGrant, LastGrants};
use leasehold_core::{BackendError, Token, async_trait};

use super::scan::{NAMES_AT_ONCE, Scan, all_of};
use crate::backend::RedisBackend;
use crate::keys::What;

#[async_trait]
impl LastGrants for RedisBackend {
    async fn last_grants(&self, prefix: &str) -> Result<Vec<LastGrant>, BackendError> {
        const OP: &str = "list";
        // A new epoch and a seal raise floors too, to the two ends of an epoch.
        let is_granted = |floor: &Token| !matches!(floor.native(), 0 | Token::NATIVE_MAX);
        let (mut scan, mut grants) = (Scan::new(self, prefix, What::Floor), Vec::new());
        while let Some(names) = scan.next(OP).await? {
            let batches = self.batches(&names, NAMES_AT_ONCE);
            let calls = batches.iter().map(|names| self.look(OP, names)).collect();
            let looks = all_of(calls).await?;
            for (names, (_, seen)) in batches.into_iter().zip(looks) {
                for (name, seen) in names.into_iter().zip(seen) {
                    let floor = seen.ok().and_then(|seen| seen.floor).filter(is_granted);
                    grants.extend(floor.map(|token| LastGrant::new(name.clone(), token)));
                }
            }
        }
        Ok(grants)
    }
}
