//! Pairing: one id in both stores, which clients and coordinators compare with the id in their URL.

use leasehold_core::backend::OwnerId;
use leasehold_core::backend::guard::{Change, MigrationRecord};

use super::marker::update_marker;
use super::{Migration, MigrationError};
use crate::decide::{Side, Stage};

impl Migration {
    /// Pairs the stores, and returns the migration's id for [`Migration::with_id`] and
    /// [`MigratingBackend::connect`](crate::MigratingBackend::connect). Clients keep using the source alone. From now on,
    /// clients that connect to the target alone are refused until the migration is finished or aborted.
    ///
    /// Idempotent. For a migration that has started, it only returns the id. With an id, it restores the record of one store
    /// that lost it before the start.
    ///
    /// # Errors
    /// As [`Migration::plan`]; [`MigrationError::SourceUnused`] unless `allow_unused_source`; [`MigrationError::SameStore`];
    /// [`MigrationError::ClocksApart`]; a missing permission.
    ///
    /// # Cancel safety
    /// If the future is dropped, the target may be reserved: repeat the call, or abort.
    pub async fn prepare(&self, allow_unused_source: bool) -> Result<String, MigrationError> {
        let (here, there) =
            (self.place(Side::Source)?.read().await?, self.place(Side::Target)?.read().await?);
        let is_paired = here.as_ref().zip(there.as_ref()).is_some_and(|(here, there)| here.is_pair_of(there));
        if let Some(here) = here.as_ref().filter(|here| here.stage != Stage::Source) {
            self.refuse_wrong_id(Side::Source, Some(here))?;
            return if is_paired { Ok(here.migration_id()) } else { Err(MigrationError::AnotherMigration) };
        }
        // The record that survived, if one store has lost its own.
        let survivor = match (&here, &there) {
            (Some(record), None) | (None, Some(record))
                if self.is_named(record) && record.stage == Stage::Source =>
            {
                Some(record.clone())
            }
            _ => None,
        };
        if survivor.is_none() {
            self.refuse_wrong_id(Side::Source, here.as_ref())?;
            self.refuse_wrong_id(Side::Target, there.as_ref())?;
            if let Some(here) = &here {
                self.refuse_other_move(here, true).await?;
            }
        }
        let source_id = survivor.as_ref().or(here.as_ref()).map_or("", |record| &record.id);
        if self.refuse_taken_target(source_id).await?.is_some_and(|there| there.stage == Stage::Draining) {
            return Err(MigrationError::TooLate);
        }
        self.refuse_unfinished().await?;
        // Before the trial leases, which would be a sign of use.
        if !allow_unused_source && !is_paired && !self.is_source_used().await? {
            return Err(MigrationError::SourceUnused);
        }
        self.refuse_used_target().await?;
        self.refuse_large_values().await?;
        self.refuse_missing_rights().await?;
        self.tell_apart().await?;

        if let (None, Some(survivor)) = (&here, &survivor) {
            let place = self.place(Side::Source)?;
            let change = place.begin().await?;
            if change.record.is_none() {
                place.commit(change, &survivor.at(Stage::Source, survivor.epoch)).await?;
            }
        }
        let (change, now) = self.begin(true).await?;
        // Another coordinator may have acted since the checks.
        if here.is_some_and(|here| here != now) || now.stage != Stage::Source {
            return Err(MigrationError::AnotherMigration);
        }
        let there = self.refuse_taken_target(&now.id).await?.or(survivor);
        let record = MigrationRecord { is_prepared: true, ..paired(&now, there) };
        self.tell_target(&change, &record).await?;
        self.place(Side::Source)?.commit(change, &record).await?;
        Ok(record.migration_id())
    }

    /// The record of one store; none also if that store was left out.
    pub(super) async fn record(&self, side: Side) -> Result<Option<MigrationRecord>, MigrationError> {
        match self.place(side) {
            Ok(place) => Ok(place.read().await?),
            Err(_) => Ok(None),
        }
    }

    /// Whether this coordinator was given the id of that record.
    pub(super) fn is_named(&self, record: &MigrationRecord) -> bool {
        self.id.as_ref().is_some_and(|id| *id == record.migration_id())
    }

    pub(super) fn refuse_wrong_id(
        &self,
        side: Side,
        record: Option<&MigrationRecord>,
    ) -> Result<(), MigrationError> {
        if self.id.is_none() || record.is_some_and(|record| self.is_named(record)) {
            return Ok(());
        }
        Err(MigrationError::WrongId { store: crate::store::word(side) })
    }

    /// Writes the target's record, unless `change` was overtaken in the source. Whoever overtakes it after the
    /// confirmation also begins later in the target, and wins there.
    pub(super) async fn tell_target(
        &self,
        change: &Change,
        record: &MigrationRecord,
    ) -> Result<(), MigrationError> {
        let place = self.place(Side::Target)?;
        let there = place.begin().await?;
        self.place(Side::Source)?.confirm(change).await?;
        place.commit(there, record).await?;
        self.update_marker().await
    }

    /// Makes the target's marker agree with its record.
    pub(super) async fn update_marker(&self) -> Result<(), MigrationError> {
        Ok(update_marker(self.at(Side::Target)?, &self.context).await?)
    }
}

/// The source's record with the target's identity, which a target keeps for ever.
pub(super) fn paired(now: &MigrationRecord, there: Option<MigrationRecord>) -> MigrationRecord {
    let known = there.map(|there| there.target).filter(|target| !target.is_empty());
    MigrationRecord { target: known.unwrap_or_else(|| OwnerId::random().to_hex()), ..now.clone() }
}
