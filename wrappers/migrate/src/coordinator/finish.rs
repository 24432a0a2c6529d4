//! The end of a migration, also after the source has lost its data.

use std::time::Duration;

use leasehold_core::backend::guard::{Change, MigrationRecord, Part, Place};

use super::census::Strangers;
use super::epochs::{floor, last_of};
use super::{Migration, MigrationError, Moved, Waiting, values};
use crate::decide::{self, Side, Stage};

impl Migration {
    /// Tells the target that it is final, and clears what an earlier migration the other way has left.
    pub(super) async fn finalise(&self, now: &MigrationRecord) -> Result<Moved, MigrationError> {
        let (source, target) = (self.place(Side::Source)?, self.place(Side::Target)?);
        if target.read().await?.is_some_and(|record| record.stage == Stage::Target) {
            self.update_marker().await?;
            return Ok(Moved::Done);
        }
        self.close_values(now).await?;
        // In this order: a client of the earlier one would otherwise take the store that was left for final again.
        for earlier in [Place { part: Part::Out, ..target }, Place { part: Part::In, ..source }] {
            let change = earlier.begin().await?;
            // By its epoch: a coordinator that was frozen here may find a later migration.
            if let Some(found) = change.record.clone()
                && found.stage == Stage::Target
                && found.epoch < now.epoch
            {
                earlier.commit(change, &found.at(Stage::Source, found.epoch)).await?;
            }
        }
        let change = target.begin().await?;
        if change.record.as_ref().is_some_and(|there| there.epoch >= now.epoch) {
            // Somebody else has written it meanwhile.
            return Ok(Moved::Done);
        }
        target.commit(change, now).await?;
        self.update_marker().await?;
        Ok(Moved::To(Stage::Target))
    }

    /// Seals a source again that has restarted from older data after the migration was final. Its fenced values are out of
    /// date, so none is copied.
    pub(super) async fn restore_seal(
        &self,
        change: Change,
        there: &MigrationRecord,
    ) -> Result<Moved, MigrationError> {
        let epoch = self.movable(Side::Source)?.epoch().await?.max(there.epoch);
        self.place(Side::Source)?.confirm(&change).await?;
        self.admin(Side::Source)?.raise_floor(None, last_of(epoch)?).await?;
        self.refuse_open_source(Some(&change)).await?;
        let Strangers { count, names, .. } = self.strangers(false).await?;
        if count > 0 {
            return Ok(Moved::Waiting(Waiting::Strangers { count, names }));
        }
        self.close_values(there).await?;
        self.place(Side::Source)?.commit(change, there).await?;
        Ok(Moved::To(Stage::Target))
    }

    /// Makes the source reject late writes.
    async fn close_values(&self, record: &MigrationRecord) -> Result<(), MigrationError> {
        let names = values::moving(self.movable(Side::Source)?);
        Ok(values::close(self.values(Side::Source)?, names, floor(record.epoch)?).await?)
    }

    /// Ends a started migration whose source is permanently lost: clients continue with the target alone. The
    /// caller must ensure that the source never comes back. Waits for `longest_ttl`, the longest TTL of any
    /// client, so that leases held in the source alone have expired. Idempotent.
    ///
    /// Only for a [`Migration::without_source`], or a source that responds but has lost the migration's record, which is then
    /// sealed. A source that is in use may be the wrong store, and is sealed only with `over_strangers`. Clients are not
    /// switched while names are held there.
    ///
    /// # Errors
    /// [`MigrationError::NotBegun`], [`MigrationError::SourceThere`], [`MigrationError::SourceInUse`],
    /// [`MigrationError::SourceNotEmpty`], [`MigrationError::IdRequired`], [`MigrationError::WrongId`],
    /// [`MigrationError::SealIgnored`], [`MigrationError::AnotherMigration`] if the source is the target of one, and a store's error.
    ///
    /// # Cancel safety
    /// If the future is dropped, clients may or may not have been switched. Repeat the call, which waits
    /// again.
    pub async fn finish_without_source(
        &self,
        longest_ttl: Duration,
        over_strangers: bool,
    ) -> Result<(), MigrationError> {
        if self.source.is_some() {
            let source = self.place(Side::Source)?;
            if source.read().await?.is_some() {
                return Err(MigrationError::SourceThere);
            }
            // An emptied store has neither record. This may be the target itself.
            if (Place { part: Part::In, ..source }).read().await?.is_some() {
                return Err(MigrationError::AnotherMigration);
            }
        }
        let place = self.place(Side::Target)?;
        let begun = |record: Option<MigrationRecord>| {
            record.filter(|record| record.stage != Stage::Source).ok_or(MigrationError::NotBegun)
        };
        let mut record = begun(place.read().await?)?;
        self.refuse_wrong_id(Side::Target, Some(&record))?;
        if record.is_prepared && self.id.is_none() {
            return Err(MigrationError::IdRequired);
        }
        // It came back empty, and grants to clients of its plain URL.
        let mut emptied = None;
        if self.source.is_some() {
            if !over_strangers {
                self.refuse_used_source(false).await?;
                // An interrupted call has sealed it, which is no sign of use.
                if !self.refuses_grants(Side::Source).await? && self.is_source_used().await? {
                    return Err(MigrationError::SourceNotEmpty);
                }
            }
            let epoch = self.movable(Side::Source)?.epoch().await?;
            self.admin(Side::Source)?.raise_floor(None, last_of(epoch)?).await?;
            self.refuse_open_source(None).await?;
            emptied = Some(epoch);
        }
        if record.stage != Stage::Target {
            let over = self.context.now() + longest_ttl + leasehold_core::deadline::drift(longest_ttl);
            self.context.sleep_until(over).await;
            if emptied.is_some() {
                // The seal stops no renewal, and the target knows nothing of those holders.
                self.refuse_used_source(true).await?;
            }
            let change = place.begin().await?;
            let found = begun(change.record.clone())?;
            let highest = self.movable(Side::Target)?.epoch().await?.max(emptied.unwrap_or(0));
            record = found.at(Stage::Target, decide::epoch_without_source(highest + 1));
            self.admin(Side::Target)?.raise_floor(None, floor(record.epoch)?).await?;
            place.commit(change, &record).await?;
        }
        if emptied.is_some() {
            let source = self.place(Side::Source)?;
            source.commit(source.begin().await?, &record).await?;
        }
        self.update_marker().await?;
        Ok(self.admin(Side::Target)?.persist_epoch().await?)
    }

    /// Whether a store's floor is a seal. False where the store does not show its floor.
    async fn refuses_grants(&self, side: Side) -> Result<bool, MigrationError> {
        let floor = self.at(side)?.inspect(&Place::name()).await?.token_floor;
        Ok(floor.is_some_and(leasehold_core::Token::is_seal))
    }

    async fn refuse_used_source(&self, is_sealed: bool) -> Result<(), MigrationError> {
        match self.taken(Side::Source).await? {
            Some((first, count)) => Err(MigrationError::SourceInUse { count, first, is_sealed }),
            None => Ok(()),
        }
    }
}
