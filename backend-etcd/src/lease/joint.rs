//! Grants that several clients renew, as the readers of earlier releases do.
//!
//! Such a key is never on an etcd lease that is kept alive and never in the table, so no client's sweeper or janitor deletes it. Each
//! renewal reads the key, creates a new etcd lease, and moves the key there unless it was written meanwhile. Each lease is
//! therefore younger than the one before it, and no renewal shortens the grant. No keep-alive is involved, so a change of
//! the leader needs no handling.

use std::time::Duration;

use etcd_client::{PutOptions, TxnOp};
use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, BootTime, Claim};

use crate::core::{Found, Store};
use crate::lease::adopt::Adopted;
use crate::lease::chunk::grant;
use crate::lease::release::Ended;

/// After two lost races, the second winner has read a revision that was written during this call. Its etcd lease was
/// created after this call began, which is all that a renewal needs.
const RACES_MAX: usize = 2;

impl Store {
    /// The etcd lease for a new joint grant or group, and its anchor, which is at most `reuse_for` old.
    pub(crate) async fn joint_lease(
        &self,
        ttl_s: u64,
        reuse_for: Duration,
        call: Call<'_>,
    ) -> Result<(i64, BootTime), BackendError> {
        let anchor = self.link.now();
        if let Some(recent) = self.recent.get(ttl_s, reuse_for, anchor) {
            return Ok(recent);
        }
        let (lease, _) = grant(&self.link, ttl_s, call).await?;
        self.recent.keep(lease, ttl_s, anchor);
        Ok((lease, anchor))
    }

    pub(crate) async fn renew_joint(&self, claim: &Claim, call: Call<'_>) -> Result<Adopted, BackendError> {
        let (anchor, key) = (self.link.now(), self.keys.lease(&claim.name));
        let mut seen = self.read(&claim.name, call).await?;
        let mut races = 0;
        while let Some(found) = seen.as_ref().filter(|found| found.record.owner == Some(claim.owner)) {
            let ttl_s = found.record.ttl_s;
            let kept = Adopted::Kept { token: found.token, anchor, ttl: Duration::from_secs(ttl_s) };
            if races == RACES_MAX {
                return Ok(kept);
            }
            let (lease, _) = grant(&self.link, ttl_s, call).await?;
            let put = TxnOp::put(key.as_str(), &*found.value, Some(PutOptions::new().with_lease(lease)));
            match self.replace(&key, found.is_same(&key), [put], call).await? {
                Ended::Done => return Ok(kept),
                Ended::Instead(other) | Ended::Unclear(other) => (seen, races) = (other, races + 1),
            }
        }
        let other = seen.as_ref().and_then(Found::view);
        Ok(Adopted::Lost(self.cause(&claim.name, claim.token, other, call).await))
    }
}
