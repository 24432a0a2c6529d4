//! Back to the source.

use leasehold_core::ErrorKind;
use leasehold_core::backend::guard::{Change, MigrationRecord, is_sealed};

use super::epochs::last_of;
use super::{Migration, MigrationError};
use crate::decide::{Side, Stage};

impl Migration {
    /// Aborts by the target alone, if it has this id and the source does not: the source has lost its record before the
    /// start, or was paired with another store since. Returns whether that was the case.
    pub(super) async fn release_orphan(
        &self,
        here: Option<&MigrationRecord>,
    ) -> Result<bool, MigrationError> {
        if self.target.is_none() || here.is_some_and(|here| self.is_named(here)) {
            return Ok(false);
        }
        let is_orphan = |there: &MigrationRecord| {
            self.is_named(there)
                && here.map_or(there.stage == Stage::Source, |here| {
                    here.id == there.id && there.floor().is_none()
                })
        };
        let place = self.place(Side::Target)?;
        if !place.read().await?.as_ref().is_some_and(is_orphan) {
            return Ok(false);
        }
        let change = place.begin().await?;
        let Some(there) = change.record.clone().filter(is_orphan) else { return Ok(false) };
        // A start writes the target's record first.
        if self.record(Side::Source).await?.is_some_and(|here| self.is_named(&here)) {
            return Ok(false);
        }
        place.commit(change, &there.at(Stage::Source, there.epoch)).await?;
        self.update_marker().await?;
        Ok(true)
    }

    /// Refuses an abort that would report success and leave the fleet as it is. A former target that the earlier abort did
    /// not reach is released on the way: nothing else would, and it refuses every other migration.
    pub(super) async fn refuse_wrong_abort(
        &self,
        change: &Change,
        now: &MigrationRecord,
    ) -> Result<(), MigrationError> {
        let Ok(target) = self.place(Side::Target) else { return Ok(()) };
        if now.stage == Stage::Source {
            return self.refuse_exchanged().await;
        }
        match target.read().await {
            Ok(Some(there)) if there.id == now.id && !there.is_pair_of(now) && there.stage == Stage::Both => {
                self.tell_target(change, &there.at(Stage::Source, there.epoch)).await?;
                Err(MigrationError::FormerTarget)
            }
            _ => Ok(()),
        }
    }

    /// The last step of an abort: releases the target, and ends the pairing.
    pub(super) async fn end_abort(
        &self,
        change: Change,
        now: &MigrationRecord,
    ) -> Result<(), MigrationError> {
        self.withdraw(&change, now).await;
        match self.reseal_target(&change).await {
            // The source is enough for an abort.
            Err(MigrationError::StoreMissing) => {}
            Err(MigrationError::Store(e)) if e.is_retryable() || e.kind() == ErrorKind::Corrupt => {}
            resealed => resealed?,
        }
        if now.is_prepared {
            self.place(Side::Source)?.commit(change, &now.at(Stage::Source, now.epoch)).await?;
        }
        Ok(())
    }

    /// Tells the target that it is not one any more. It may not answer: then it goes on to refuse other migrations until
    /// it is told.
    pub(super) async fn withdraw(&self, change: &Change, now: &MigrationRecord) {
        let withdrawing = async {
            let place = self.place(Side::Target)?;
            match place.read().await?.filter(|there| there.id == now.id) {
                Some(there) if there.is_unfinished() && there.floor().is_none() => {
                    self.remove_copies(change).await?;
                    self.tell_target(change, &there.at(Stage::Source, now.epoch)).await
                }
                Some(_) => self.update_marker().await,
                None => Ok(()),
            }
        };
        let _ = withdrawing.await;
    }

    /// Seals a target again that an earlier migration had left, and a start has reopened. A later start lifts it into a
    /// later epoch, so this does no harm when it arrives late.
    pub(super) async fn reseal_target(&self, change: &Change) -> Result<(), MigrationError> {
        let is_unused =
            self.place(Side::Target)?.read().await?.is_none_or(|there| there.stage == Stage::Source);
        if is_unused && is_sealed(self.at(Side::Target)?).await? {
            let epoch = self.movable(Side::Target)?.epoch().await?;
            self.place(Side::Source)?.confirm(change).await?;
            self.admin(Side::Target)?.raise_floor(None, last_of(epoch)?).await?;
        }
        Ok(())
    }
}
