//! Operations for people on a fleet that moves: in the store that counts, or in both.

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt};

use super::backend::{MigratingBackend, one_view, released, unmarked};
use super::decide::{Phase, Side};
use super::record::RESERVED;
use crate::{BackendError, ForceRelease, Inspection, LeaseAdmin, LeaseName, Page, Released, Token};

/// Names that are looked up in the target at the same time.
const NAMES_AT_ONCE: usize = 32;

impl MigratingBackend {
    fn admin(&self, side: Side) -> Result<&dyn LeaseAdmin, BackendError> {
        // Looked for when the backend was made.
        let store = self.at(side);
        store
            .facets()
            .admin
            .ok_or_else(|| super::presence::unsupported(store.profile().name, "list of its names"))
    }

    /// The stores that a phase locks, the source first.
    async fn locked(&self) -> Result<impl Iterator<Item = Side>, BackendError> {
        let phase = self.desk.phase().await?;
        Ok([Side::Source, Side::Target].into_iter().filter(move |side| phase.locks(*side)))
    }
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
impl LeaseAdmin for MigratingBackend {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        let phase = self.desk.phase().await?;
        let side = if phase == Phase::Target { Side::Target } else { Side::Source };
        let mut found = names(self.admin(side)?, prefix, page).await?;
        if phase == Phase::Target {
            found = found.into_iter().map(unmarked).collect();
        }
        if phase == Phase::Both {
            let target = self.at(Side::Target);
            let beside = |here: Inspection| async move {
                let there = target.inspect(&here.name).await?;
                Ok::<_, BackendError>(one_view(here, there))
            };
            let both = futures_util::stream::iter(found).map(beside);
            found = both.buffered(NAMES_AT_ONCE).try_collect().await?;
        }
        Ok(found)
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        let phase = self.desk.phase().await?;
        let (mut source, mut fingerprint) = (None, None);
        if phase.locks(Side::Source) {
            if phase.locks(Side::Target) {
                let here = self.at(Side::Source).inspect(&request.name).await?;
                fingerprint = here.holder().map(|holder| holder.fingerprint.clone());
            }
            source = Some(self.admin(Side::Source)?.force_release(request).await?);
        }
        if !phase.locks(Side::Target) || matches!(source, Some(Released::NotHeld { .. })) {
            return Ok(source.unwrap_or(Released::AlreadyReleased));
        }
        // The target may have numbered the same holder otherwise.
        let there = self.at(Side::Target).inspect(&request.name).await?;
        let mut own = request.clone();
        if let Some(holder) = there.holder().cloned()
            && (Some(&holder.fingerprint) == fingerprint.as_ref()
                || unmarked(there).holder().is_some_and(|holder| holder.token == request.token))
        {
            own.token = holder.token;
        }
        let target = self.admin(Side::Target)?.force_release(&own).await?;
        Ok(match source {
            Some(source) => released(phase, source, target),
            None => target,
        })
    }

    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        for side in self.locked().await? {
            self.admin(side)?.raise_floor(name, token).await?;
        }
        Ok(())
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        for side in self.locked().await? {
            if super::is_sealed(self.at(side)).await? {
                let message = "a migration has sealed one of the stores, and a new epoch would reopen it; nothing was changed. Finish the migration, or abort it";
                // why: records were read only.
                return Err(BackendError::new(
                    crate::ErrorKind::ConfigInvalid,
                    crate::Effect::None,
                    "migrate",
                    "raise_epoch",
                    message,
                ));
            }
        }
        let mut epoch = 0;
        for side in self.locked().await? {
            epoch = epoch.max(self.admin(side)?.raise_epoch().await?);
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
            removed += self.admin(side)?.collect_garbage().await?;
        }
        Ok(removed)
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        self.admin(Side::Source)?.prepare().await?;
        self.admin(Side::Target)?.prepare().await
    }

    async fn probe(&self) -> Result<(), BackendError> {
        for side in self.locked().await? {
            self.admin(side)?.probe().await?;
        }
        Ok(())
    }
}
