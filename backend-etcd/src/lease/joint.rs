//! Joint grants, which outlive their client, as detached leases do.
//!
//! Such a key is never on an etcd lease that is kept alive and never in the table, so no client's sweeper or janitor deletes it. A
//! repeated acquire reads the key, creates a new etcd lease, and moves the key there unless it was written meanwhile. No
//! keep-alive is involved, so a change of the leader needs no handling.

use std::time::Duration;

use etcd_client::{PutOptions, TxnOp};
use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, Claim};

use crate::core::{Found, Store};
use crate::lease::adopt::Adopted;
use crate::lease::recent::RecentLease;
use crate::lease::release::Ended;
use crate::lease::shared_lease::grant;
use crate::wait::line::Sight;

/// After two lost races, the second winner has read a revision that was written during this call. Its etcd lease was
/// created after this call began, which is all that a renewal needs.
const RACES_MAX: usize = 2;

impl Store {
    /// The etcd lease for a new joint grant or reader, reused while its anchor is younger than `reuse_for`. With a `sight`, it has
    /// a revision that orders it among other readers' leases.
    pub(crate) async fn recent_lease(
        &self,
        ttl_s: u64,
        reuse_for: Duration,
        sight: Option<&Sight>,
        call: Call<'_>,
    ) -> Result<RecentLease, BackendError> {
        let is_ordered =
            |it: &RecentLease| sight.is_none_or(|sight| (1..=sight.revision).contains(&it.since));
        match self.recent.get(ttl_s, reuse_for, self.link.now()).filter(is_ordered) {
            Some(recent) => Ok(recent),
            None => self.new_recent_lease(ttl_s, sight, call).await,
        }
    }

    pub(crate) async fn new_recent_lease(
        &self,
        ttl_s: u64,
        sight: Option<&Sight>,
        call: Call<'_>,
    ) -> Result<RecentLease, BackendError> {
        let (anchor, since) = sight.map_or((self.link.now(), 0), |sight| (sight.asked_at, sight.revision));
        let lease = RecentLease { id: grant(&self.link, ttl_s, call).await?.0, ttl_s, since, anchor };
        self.recent.keep(lease);
        Ok(lease)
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
