//! How detached leases get from the source to the target.
//!
//! They are copied by the step that switches, when the sealed source grants no new one. A holder may release the original at
//! any time, and perhaps not through the migration. So a copy belongs to the step that made it:
//!
//! 1. A step removes the copies of earlier steps. So does an abort.
//! 2. It makes its own, and takes one back if the original has gone meanwhile.
//! 3. It takes all back if a later step has begun, which may have missed them.
//!
//! After the switch, the originals are removed.

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold_core::backend::guard::Change;
use leasehold_core::backend::{AcquireRequest, Attempt, Claim, OwnerId, ReleaseRequest};
use leasehold_core::{HolderView, Inspection, LeaseName};

use super::census::{CALLS_AT_ONCE, Walk};
use super::{Migration, MigrationError, Waiting};
use crate::decide::Side;
use crate::detached::{copied_info, original_of, remove};

impl Migration {
    /// The request that copies a name's holder in the source. None unless that is a detached lease which the target can keep.
    pub(super) fn copy_request(
        &self,
        here: &Inspection,
        owner: OwnerId,
    ) -> Result<Option<AcquireRequest>, MigrationError> {
        let (from, to) = (self.at(Side::Source)?.profile(), self.at(Side::Target)?.profile());
        let request = |holder: &HolderView| {
            let duration = holder.info.detached_for()?;
            let left = holder.remaining.or(here.free_in).unwrap_or(duration);
            // The copy must not end first, however the stores round.
            let ttl = (left + from.ttl_granularity + to.ttl_granularity).max(to.ttl_min);
            let mut request = AcquireRequest::new(here.name.clone(), owner, ttl, self.context.now());
            (request.holder_info, request.is_joint) = (copied_info(holder, ttl)?, true);
            (to.keeps_detached_leases() && ttl <= to.ttl_max).then_some(request)
        };
        Ok(here.holder().and_then(request))
    }

    pub(super) fn is_copyable(&self, here: &Inspection) -> Result<bool, MigrationError> {
        Ok(self.copy_request(here, OwnerId::from_bytes([0; 16]))?.is_some())
    }

    /// Gives the target a copy of each of these detached leases and of no other, unless something has to end first.
    pub(super) async fn copy_detached(
        &self,
        change: &Change,
        names: Vec<LeaseName>,
    ) -> Result<Option<Waiting>, MigrationError> {
        self.remove_copies(change).await?;
        if names.is_empty() {
            return Ok(None);
        }
        let claims: Vec<_> =
            names.into_iter().map(|name| Claim::new(name, OwnerId::random(), None)).collect();
        let mut tried = 0;
        let outcome = async {
            for chunk in claims.chunks(CALLS_AT_ONCE) {
                tried += chunk.len();
                // Each to its end, so that none arrives after it was taken back.
                for (claim, copied) in chunk.iter().zip(join_all(chunk.iter().map(|it| self.copy(it))).await)
                {
                    if !copied? {
                        return Ok(Some(Waiting::Strangers { count: 1, names: vec![claim.name.clone()] }));
                    }
                }
            }
            self.place(Side::Source)?.confirm(change).await?;
            Ok(None)
        };
        let outcome = outcome.await;
        if !matches!(outcome, Ok(None)) {
            let taking_back = stream::iter(claims).take(tried).map(|claim| self.take_back(claim));
            // What stays is removed by the next step.
            let _ = taking_back.buffer_unordered(CALLS_AT_ONCE).try_collect::<()>().await;
        }
        outcome
    }

    /// Whether the target keeps the name taken for as long as the source does.
    async fn copy(&self, claim: &Claim) -> Result<bool, MigrationError> {
        let (source, target) = (self.at(Side::Source)?, self.at(Side::Target)?);
        let mut here = source.inspect(&claim.name).await?;
        if let Some(request) = self.copy_request(&here, claim.owner)? {
            let Attempt::Granted(_) = target.acquire(&request).await? else { return Ok(false) };
            let original = here.holder().map(|holder| holder.token);
            here = source.inspect(&claim.name).await?;
            if here.holder().map(|holder| holder.token) == original {
                return Ok(true);
            }
            self.take_back(claim.clone()).await?;
        }
        // A forced release can have left the name taken.
        Ok(here.free_in.is_none() || self.keep_there(&here).await?)
    }

    async fn take_back(&self, claim: Claim) -> Result<(), MigrationError> {
        self.at(Side::Target)?.release(&ReleaseRequest::new(claim, self.context.now())).await?;
        Ok(())
    }

    pub(super) async fn remove_copies(&self, change: &Change) -> Result<(), MigrationError> {
        self.remove_all(change, Side::Target, |holder| original_of(holder).is_some()).await
    }

    /// They would keep a migration back from starting, and pass a `check` in the source after their release.
    pub(super) async fn remove_originals(&self, change: &Change) -> Result<(), MigrationError> {
        self.remove_all(change, Side::Source, |holder| holder.info.is_detached()).await
    }

    async fn remove_all(
        &self,
        change: &Change,
        side: Side,
        is_meant: fn(&HolderView) -> bool,
    ) -> Result<(), MigrationError> {
        let (store, mut found) = (self.admin(side)?, Vec::new());
        let mut walk = Walk::new(store);
        while let Some(Inspection { name, holders, .. }) = walk.next().await? {
            found.extend(holders.into_iter().find(is_meant).map(|holder| (name, holder)));
        }
        if found.is_empty() {
            return Ok(());
        }
        // So none of them is the work of a later step, or of a later migration.
        self.place(Side::Source)?.confirm(change).await?;
        let removing = stream::iter(found).map(|(name, holder)| async move {
            remove(store, &name, &holder, self.context.now()).await.map(drop)
        });
        Ok(removing.buffer_unordered(CALLS_AT_ONCE).try_collect().await?)
    }
}
