//! From `source` to `both`.

use leasehold_core::backend::guard::{Change, MigrationRecord, Part, Place, is_sealed};

use super::epochs::seal;
use super::pairing::paired;
use super::{Migration, MigrationError};
use crate::decide::{Side, Stage};

impl Migration {
    /// Before the first client locks the target. Returns the target's record, which names both stores.
    pub(super) async fn make_ready(
        &self,
        change: &Change,
        now: &MigrationRecord,
    ) -> Result<MigrationRecord, MigrationError> {
        let there = self.refuse_taken_target(&now.id).await?;
        let is_stranded = self.refuse_unfinished().await?;
        let mut lost = self.losses()?;
        lost.retain(|loss| !self.accepted.contains(&loss.property));
        if !lost.is_empty() {
            return Err(MigrationError::NotAccepted { lost });
        }
        self.refuse_large_values().await?;
        self.refuse_missing_rights().await?;
        self.refuse_used_target().await?;
        if is_stranded {
            self.end_stranded_drain().await?;
        }
        let was_sealed = self.tell_apart().await?;
        // The source's epoch stays: after an abort and a data loss, its tokens would restart below it.
        let (source, target) = self.epochs().await?;
        // A target that an earlier migration has left is reopened, in an epoch that no late seal reaches.
        let was_left = was_sealed || is_sealed(self.at(Side::Target)?).await?;
        let epoch = source.max(target + u64::from(was_left));
        self.place(Side::Source)?.confirm(change).await?;
        self.raise(Side::Target, epoch).await?;
        // Only a grant shows its clock.
        if was_sealed && let Err(refused) = self.tell_apart().await {
            self.reseal_target(change).await?;
            return Err(refused);
        }
        let is_prepared = now.is_prepared || self.id.is_some();
        let record = MigrationRecord { is_prepared, ..paired(now, there).at(Stage::Both, epoch) };
        // Before the source says so: a client compares the two.
        self.tell_target(change, &record).await?;
        Ok(record)
    }

    /// Leaves the target as the end of its drain would have. No name is taken there.
    async fn end_stranded_drain(&self) -> Result<(), MigrationError> {
        let place = Place { part: Part::Out, ..self.place(Side::Target)? };
        let change = place.begin().await?;
        let Some(found) = change.record.clone().filter(|found| found.stage == Stage::Draining) else {
            return Ok(());
        };
        self.admin(Side::Target)?.raise_floor(None, seal(found.epoch)?).await?;
        self.refuse_used_target().await?;
        Ok(place.commit(change, &found.at(Stage::Target, found.epoch + 1)).await?)
    }
}
