//! How far a migration is.

use std::time::Duration;

use leasehold_core::backend::guard::MigrationRecord;

use super::{Migration, MigrationError};
use crate::decide::{Phase, Side, Stage};

/// A registered client.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PresentClient {
    /// The stores that it locks.
    pub phase: Phase,
    /// The label of its holders.
    pub label: String,
    /// How long its registration lasts without a renewal.
    pub remaining: Option<Duration>,
}

/// The progress of a migration.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MigrationStatus {
    /// The stage recorded in the source, or in the target if the source has lost it.
    pub stage: Stage,
    /// The target records that the migration is finished.
    pub is_final: bool,
    /// The target records that the source was sealed, and the source does not: it lost data, or came back after it was
    /// declared lost. It grants the same names again.
    pub is_seal_lost: bool,
    /// Registered clients.
    pub clients: Vec<PresentClient>,
    /// Names that are held in the source; 0 if it was left out.
    pub source_names: usize,
    /// Names that are held in the target; none if it was left out.
    pub target_names: Option<usize>,
    /// The `min_epoch` for the plain URL of the store that clients use alone. None while they lock both, and in epoch 0.
    pub min_epoch: Option<u64>,
    /// The target could not make its epoch durable, and refuses new clients without that `min_epoch`.
    pub needs_min_epoch: bool,
}

impl Migration {
    /// Reads the stage and the registered clients. Changes nothing.
    ///
    /// # Errors
    /// A store's error; [`MigrationError::AnotherMigration`] if either store is paired with a third one;
    /// [`MigrationError::WrongId`]; [`MigrationError::Exchanged`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn status(&self) -> Result<MigrationStatus, MigrationError> {
        let mut status = MigrationStatus {
            stage: Stage::Source,
            is_final: false,
            is_seal_lost: false,
            clients: Vec::new(),
            source_names: 0,
            target_names: None,
            min_epoch: None,
            needs_min_epoch: false,
        };
        // The source first: a coordinator writes a pairing to the source last, and the end of a migration to the target last.
        let (here, there) = (self.record(Side::Source).await?, self.record(Side::Target).await?);
        let finished = there.clone().filter(|there| {
            there.stage == Stage::Target
                && (self.is_named(there) || (self.id.is_none() && self.source.is_none()))
        });
        match (&here, &there, finished) {
            (None, _, Some(there)) => {
                (status.stage, status.is_final, status.min_epoch) = (Stage::Target, true, Some(there.epoch));
                status.is_seal_lost = self.source.is_some();
            }
            _ if self.source.is_none() => return Err(MigrationError::StoreMissing),
            (Some(here), Some(there), _) if here.is_pair_of(there) => {
                self.refuse_wrong_id(Side::Source, Some(here))?;
                if here.stage == Stage::Source {
                    self.refuse_exchanged().await?;
                }
                status.is_final = there.stage == Stage::Target && here.is_before(there);
                status.is_seal_lost = here.is_before(there) && self.is_seal_lost(there).await?;
                status.stage = here.stage;
                status.min_epoch = status.is_final.then_some(there.epoch);
            }
            _ => {
                self.refuse_wrong_id(Side::Source, here.as_ref())?;
                if self.target.is_some() {
                    self.refuse_unpaired(here.as_ref(), there.as_ref()).await?;
                }
                status.stage = here.map_or(Stage::Source, |here| here.stage);
            }
        }
        if self.target.is_some() {
            status.target_names = Some(self.count_names(Side::Target).await?);
            status.needs_min_epoch = status.is_final && self.admin(Side::Target)?.volatile_epoch() > 0;
        }
        if self.source.is_some() {
            status.clients = self.clients().await?;
            status.source_names = self.count_names(Side::Source).await?;
            if status.stage == Stage::Source && !status.is_final {
                status.min_epoch =
                    Some(self.movable(Side::Source)?.epoch().await?).filter(|epoch| *epoch > 0);
            }
        }
        Ok(status)
    }

    /// Stores whose records do not match are in order only while neither takes part in a migration.
    async fn refuse_unpaired(
        &self,
        here: Option<&MigrationRecord>,
        there: Option<&MigrationRecord>,
    ) -> Result<(), MigrationError> {
        self.refuse_wrong_id(Side::Target, there)?;
        if here.is_some_and(|here| here.stage != Stage::Source || here.is_prepared) {
            return Err(MigrationError::AnotherMigration);
        }
        self.refuse_exchanged().await?;
        // Read again: a start may have given the source its id meanwhile.
        if let Some(there) = there.filter(|there| there.is_unfinished())
            && self.record(Side::Source).await?.is_none_or(|here| here.id != there.id)
        {
            return Err(MigrationError::AnotherMigration);
        }
        Ok(())
    }

    /// Asked after the target's record was read: a coordinator tells the target last.
    async fn is_seal_lost(&self, there: &MigrationRecord) -> Result<bool, MigrationError> {
        if !matches!(there.stage, Stage::Draining | Stage::Target) {
            return Ok(false);
        }
        Ok(match self.place(Side::Source)?.read().await?.map(|here| here.stage) {
            Some(Stage::Sealed | Stage::Target) => false,
            Some(Stage::Draining) => {
                there.stage == Stage::Target || self.movable(Side::Source)?.epoch().await? <= there.epoch
            }
            _ => true,
        })
    }
}
