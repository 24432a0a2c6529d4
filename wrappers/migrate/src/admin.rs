//! Operations for people on a fleet that moves: in the store that counts, or in both.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join;
use leasehold_core::backend::guard::RESERVED;
use leasehold_core::backend::{
    Declared, ForceRelease, LeaseAdmin, Page, Sweep, SweepPage, SweepRequest, SweepScope, async_trait,
    forget_all_ended, remove_free_names,
};
use leasehold_core::{BackendError, ErrorKind, HolderView, Inspection, LeaseName, Released, Token};

use super::backend::{MigratingBackend, granted_token, one_view, released, unmarked};
use super::decide::{self, Phase, Side};
use super::sharing::is_read_locked;

impl MigratingBackend {
    fn admin(&self, side: Side) -> &dyn LeaseAdmin {
        self.desk.stores.at(side)
    }

    /// A forced release in one store, without `keep_for` for a reader beside others if that store cannot honour it.
    async fn force_in(&self, side: Side, request: &ForceRelease) -> Result<Released, BackendError> {
        let mut request = request.clone();
        if request.fingerprint.is_some()
            && !request.keep_for.is_zero()
            && self.desk.stores.at(side).connect().await?.profile().reader_keep_for == Declared::No
        {
            let seen = self.at(side).inspect(&request.name).await?;
            let one = request.fingerprint.as_ref();
            if seen.holders.iter().any(|other| other.is_shared && Some(&other.fingerprint) != one) {
                request.keep_for = Duration::ZERO;
            }
        }
        self.admin(side).force_release(&request).await
    }

    /// The stores that a phase locks, the source first.
    async fn locked(&self) -> Result<impl Iterator<Item = Side>, BackendError> {
        let phase = self.desk.phase().await?;
        Ok(sides(phase))
    }

    /// The stores that grant from now on. A floor must not lift a source that drains, and would not bind it otherwise: so
    /// its seal is completed first.
    async fn granting(&self) -> Result<impl Iterator<Item = Side>, BackendError> {
        let told = self.desk.told().await?;
        let lifted = told.lifted.filter(|_| told.is_draining());
        let Some(seal) = lifted.and_then(decide::seal_below) else { return Ok(sides(told.phase)) };
        self.admin(Side::Source).raise_floor(None, seal).await?;
        Ok(sides(Phase::Target))
    }
}

fn sides(phase: Phase) -> impl Iterator<Item = Side> {
    [Side::Source, Side::Target].into_iter().filter(move |side| phase.locks(*side))
}

/// Names that are taken, without those that migrations keep for themselves. Fewer than the page may have: no more are
/// left.
pub(super) async fn names(
    admin: &dyn LeaseAdmin,
    prefix: &str,
    page: &Page,
) -> Result<Vec<Inspection>, BackendError> {
    let limit = page.limit.min(Page::LIMIT_MAX);
    let (mut found, mut next) = (Vec::new(), page.clone());
    while found.len() < limit {
        let piece = admin.list(prefix, &next).await?;
        // A short piece need not be the last one: a store may leave out what has ended while it was made. Whoever
        // stopped there would switch the fleet while somebody still holds a name.
        let Some(last) = piece.last() else { break };
        next.after = Some(last.name.clone());
        found.extend(piece.into_iter().filter(|i| !i.name.as_str().starts_with(RESERVED)));
    }
    found.truncate(limit);
    Ok(found)
}

#[async_trait]
impl Sweep for MigratingBackend {
    async fn remove_free_names(&self, request: &SweepRequest) -> Result<SweepPage<u64>, BackendError> {
        let parts: Vec<_> = self.locked().await?.map(|side| self.at(side)).collect();
        remove_free_names(&parts, request).await
    }

    fn scope(&self) -> SweepScope {
        SweepScope::Composite
    }
}

#[async_trait]
impl LeaseAdmin for MigratingBackend {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        let phase = self.desk.phase().await?;
        let listed = async |side| match phase.locks(side) {
            true => names(self.admin(side), prefix, page).await,
            false => Ok(Vec::new()),
        };
        let (here, there) = try_join(listed(Side::Source), listed(Side::Target)).await?;
        let mut found: BTreeMap<_, _> =
            here.into_iter().map(|here| (here.name.clone(), unmarked(here))).collect();
        for there in there {
            let seen = match found.remove(&there.name) {
                Some(here) => one_view(here, there),
                None => unmarked(there),
            };
            found.insert(seen.name.clone(), seen);
        }
        // Whatever is on the first page of both is on the first page of each.
        Ok(found.into_values().take(page.limit.min(Page::LIMIT_MAX)).collect())
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        let told = self.desk.told().await?;
        let (mut phase, mut source, mut forced) = (told.phase, None, None);
        let is_meant = |holder: &HolderView| {
            let is_named = request.fingerprint.as_ref().is_none_or(|one| *one == holder.fingerprint);
            granted_token(holder) == request.token && (is_named || !holder.is_shared)
        };
        let mut ends_all = request.fingerprint.is_none();
        let mut in_source = request.clone();
        if phase.locks(Side::Source) {
            let here = self.at(Side::Source).inspect(&request.name).await?;
            let meant = here.holders.iter().find(|holder| is_meant(holder));
            // An earlier migration may have brought it there.
            in_source.token = meant.map_or(request.token, |holder| holder.token);
            forced = meant.or(here.holder()).cloned();
            ends_all |= here.holders.len() == 1 && !told.is_draining();
            if told.is_draining() && here.free_in.is_none() {
                phase = Phase::Target;
            }
            // A reader of the target alone can be beside others in the source, or outlast them while it keeps their name.
            let has_readers =
                is_read_locked(&here) || (here.holders.is_empty() && request.fingerprint.is_some());
            if told.is_draining() && has_readers && !here.holders.iter().any(is_meant) {
                (phase, forced) = (Phase::Target, None);
            }
        }
        if phase.locks(Side::Source) {
            source = Some(self.force_in(Side::Source, &in_source).await?);
        }
        if phase == Phase::Source
            && forced.as_ref().is_none_or(|holder| holder.info.is_detached())
            && self.may_have_copies().await.map_err(BackendError::with_unknown_effect)?
        {
            phase = Phase::Both;
        }
        if !phase.locks(Side::Target) || matches!(source, Some(Released::NotHeld { .. })) {
            return Ok(source.unwrap_or(Released::AlreadyReleased));
        }
        // The target may have numbered the same holder otherwise.
        let there = self.at(Side::Target).inspect(&request.name).await?;
        let is_same = |holder: &&HolderView| match &forced {
            Some(forced) if forced.is_shared && !ends_all => holder.fingerprint == forced.fingerprint,
            Some(forced) => {
                holder.fingerprint == forced.fingerprint
                    || [request.token, granted_token(forced)].contains(&granted_token(holder))
            }
            None => is_meant(holder),
        };
        let own = |holder: &HolderView| {
            let mut own = request.clone();
            own.token = holder.token;
            own.fingerprint = holder.is_shared.then(|| holder.fingerprint.clone());
            own
        };
        let mut owns: Vec<ForceRelease> = there.holders.iter().filter(is_same).map(own).collect();
        let last = owns.pop().unwrap_or_else(|| request.clone());
        for own in &owns {
            self.force_in(Side::Target, own).await?;
        }
        let target = self.force_in(Side::Target, &last).await?;
        Ok(match source {
            Some(source) => released(phase, source, target),
            None => target,
        })
    }

    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        for side in self.granting().await? {
            self.admin(side).raise_floor(name, token).await?;
        }
        Ok(())
    }

    async fn persist_epoch(&self) -> Result<(), BackendError> {
        for side in self.granting().await? {
            self.admin(side).persist_epoch().await?;
        }
        Ok(())
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        let sides: Vec<Side> = self.granting().await?.collect();
        for &side in &sides {
            if leasehold_core::backend::guard::is_sealed(self.at(side)).await? {
                let message = "a migration has sealed one of the stores, and a new epoch would reopen it; nothing was changed. Finish the migration first";
                // why: records were read only.
                return Err(BackendError::refusal(
                    ErrorKind::ConfigInvalid,
                    "migrate",
                    "raise_epoch",
                    message,
                ));
            }
        }
        let mut epoch = 0;
        for side in sides {
            epoch = epoch.max(self.admin(side).raise_epoch().await?);
        }
        if let Ok(floor) = Token::from_parts(epoch, 0) {
            // One epoch for both, or the later one's tokens would look like a regression.
            self.raise_floor(None, floor).await?;
        }
        Ok(epoch)
    }

    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        let mut removed = 0;
        for side in self.locked().await? {
            removed += self.admin(side).collect_garbage().await?;
            removed += match forget_all_ended(self.desk.stores.at(side), self).await {
                Err(e) if e.kind() == ErrorKind::PermissionDenied => 0,
                forgotten => forgotten?,
            };
        }
        Ok(removed)
    }

    async fn count_names(&self, enough: u64) -> Result<Option<u64>, BackendError> {
        let mut most = None;
        for side in self.locked().await? {
            most = most.max(self.admin(side).count_names(enough).await?);
        }
        Ok(most)
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        self.admin(Side::Source).prepare().await?;
        self.admin(Side::Target).prepare().await
    }

    async fn probe(&self) -> Result<(), BackendError> {
        for side in self.locked().await? {
            self.admin(side).probe().await?;
        }
        Ok(())
    }
}
