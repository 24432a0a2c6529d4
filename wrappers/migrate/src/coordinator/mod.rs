//! The coordinator: moves the record of a migration, one safe step at a time.
//!
//! All its state is in the stores, so it may be killed at any point, restarted, or run twice at once. Each step reads the
//! record, checks clients and names, and writes by compare-and-set.

mod abort;
mod census;
mod checks;
mod detached;
mod epochs;
mod error;
mod finish;
mod marker;
mod pairing;
mod plan;
mod seal;
mod start;
mod status;
mod values;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join3;
use leasehold_core::backend::guard::{Change, MigrationRecord, Place};
use leasehold_core::backend::{BackendContext, FencedStore, LeaseAdmin, LeaseBackend, Movable, OwnerId};
use leasehold_core::{BackendError, LeaseName};

use super::decide::{self, Goal, Move, Phase, Side, Situation, Stage};
use super::store::SideStore;
use census::Strangers;
use epochs::{floor, seal};
pub use error::MigrationError;
pub use plan::{DryRun, Loss, Property, Unavailable};
pub use status::{MigrationStatus, PresentClient};

/// Moves [`MigratingBackend`](super::MigratingBackend) clients from one store to another.
#[derive(Clone, Debug)]
pub struct Migration {
    source: Option<SideStore>,
    target: Option<SideStore>,
    context: BackendContext,
    accepted: Vec<Property>,
    id: Option<String>,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moved {
    /// The record has this stage now.
    To(Stage),
    /// Something has to end first.
    Waiting(Waiting),
    /// Nothing is left to do.
    Done,
}

/// What has to end before the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Waiting {
    /// Clients are still in a phase that is not adjacent to the next one. They follow with their next renewal, or their
    /// registration expires.
    Clients {
        /// The number of such clients.
        count: usize,
    },
    /// Unmigrated clients hold names in the source, or detached leases that the target cannot keep do.
    Strangers {
        /// The number of such names.
        count: usize,
        /// Some of them.
        names: Vec<LeaseName>,
    },
    /// A coordinator was interrupted while it copied the fenced values of a lease that is still held. Its write may yet
    /// arrive, and cannot be fenced out until that lease ends.
    InterruptedCopy {
        /// The lease.
        name: LeaseName,
    },
}

impl Migration {
    /// A migration from `source` to `target`. Sends no request.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`](leasehold_core::ErrorKind::Unsupported) if a store cannot take part.
    pub fn new(
        source: Arc<dyn LeaseBackend>,
        target: Arc<dyn LeaseBackend>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        Self::of(Some(source), Some(target), context)
    }

    /// A migration whose target is unavailable. It can only be aborted.
    ///
    /// # Errors
    /// As [`Migration::new`].
    pub fn without_target(
        source: Arc<dyn LeaseBackend>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        Self::of(Some(source), None, context)
    }

    /// A migration whose source is lost. [`Migration::finish_without_source`] ends it.
    ///
    /// # Errors
    /// As [`Migration::new`].
    pub fn without_source(
        target: Arc<dyn LeaseBackend>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        Self::of(None, Some(target), context)
    }

    fn of(
        source: Option<Arc<dyn LeaseBackend>>,
        target: Option<Arc<dyn LeaseBackend>>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        let store = |side, store: Option<_>| {
            store.map(|store| SideStore::connected(side, store, &context)).transpose()
        };
        let (source, target) = (store(Side::Source, source)?, store(Side::Target, target)?);
        Ok(Migration { source, target, context, accepted: Vec::new(), id: None })
    }

    /// Accepts the loss of these guarantees.
    #[must_use]
    pub fn accepting(mut self, properties: impl IntoIterator<Item = Property>) -> Self {
        self.accepted.extend(properties);
        self
    }

    /// Refuses stores that lack this id, which [`Migration::prepare`] returned.
    #[must_use]
    pub fn with_id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    fn at(&self, side: Side) -> Result<&dyn LeaseBackend, MigrationError> {
        Ok(self.store(side)?)
    }

    fn store(&self, side: Side) -> Result<&SideStore, MigrationError> {
        let store = match side {
            Side::Source => &self.source,
            Side::Target => &self.target,
        };
        store.as_ref().ok_or(MigrationError::StoreMissing)
    }

    fn admin(&self, side: Side) -> Result<&dyn LeaseAdmin, MigrationError> {
        Ok(self.store(side)?)
    }

    fn movable(&self, side: Side) -> Result<&dyn Movable, MigrationError> {
        Ok(self.store(side)?)
    }

    fn values(&self, side: Side) -> Result<&dyn FencedStore, MigrationError> {
        Ok(self.store(side)?)
    }

    fn place(&self, side: Side) -> Result<Place<'_>, MigrationError> {
        Ok(self.store(side)?.place())
    }

    /// Takes the next step towards `goal` if that is safe now. A retry is always safe, also after an error.
    ///
    /// # Errors
    /// [`MigrationError`].
    ///
    /// # Cancel safety
    /// Dropping the future is like killing the coordinator: repeat the call, with any goal.
    pub async fn step(&self, goal: Goal) -> Result<Moved, MigrationError> {
        let forward = goal != Goal::Abort;
        // By reads alone, so that a wrong store is not changed.
        if self.id.is_some() {
            let here = self.place(Side::Source)?.read().await?;
            if !forward && self.release_orphan(here.as_ref()).await? {
                return if here.is_some() { Err(MigrationError::FormerTarget) } else { Ok(Moved::Done) };
            }
            self.refuse_wrong_id(Side::Source, here.as_ref())?;
            if forward {
                self.refuse_wrong_id(Side::Target, self.place(Side::Target)?.read().await?.as_ref())?;
            }
        }
        // From here on nobody who began earlier can write: what is seen below holds until the record is written.
        let (change, mut now) = self.begin(forward).await?;
        if !forward {
            self.refuse_wrong_abort(&change, &now).await?;
        }
        self.refuse_other_move(&now, forward).await?;
        let (stage, epoch) = (now.stage, now.epoch);
        if goal == Goal::Start && stage != Stage::Source {
            return Ok(Moved::Done);
        }
        if forward
            && stage != Stage::Target
            && let Some(there) = self.record(Side::Target).await?
            && there.stage == Stage::Target
            && now.is_pair_of(&there)
            && now.is_before(&there)
        {
            return self.restore_seal(change, &there).await;
        }
        let source = self.admin(Side::Source)?;
        let is_sealed = forward && matches!(stage, Stage::Sealed | Stage::Draining);
        if is_sealed {
            // A drain seals here. At `Sealed`, whoever wrote the record may have died before it did.
            source.raise_floor(None, seal(epoch)?).await?;
        }
        if forward && stage == Stage::Draining {
            // So that a source which restarts from older data is noticed, and not returned to.
            let there = self.place(Side::Target)?.read().await?;
            if there.is_some_and(|there| there.stage != Stage::Target && there != now) {
                self.tell_target(&change, &now).await?;
            }
        }
        // Together: at `Sealed` nobody is granted a name.
        let is_seal_broken = async {
            Ok::<_, MigrationError>(
                is_sealed && self.movable(Side::Source)?.epoch().await? > seal(epoch)?.epoch(),
            )
        };
        let strangers = async {
            match stage {
                // At `Sealed`, every client would wait with it.
                Stage::Both | Stage::Sealed | Stage::Draining if forward => {
                    self.strangers(stage != Stage::Sealed).await
                }
                _ => Ok(Strangers::default()),
            }
        };
        let (is_seal_broken, strangers, clients) =
            try_join3(is_seal_broken, strangers, self.clients()).await?;
        let present: Vec<Phase> = clients.iter().map(|client| client.phase).collect();
        let seen = Situation { stage, present: &present, strangers: strangers.count, is_seal_broken };
        let (to, epoch) = match decide::next_move(goal, &seen) {
            Move::ToBoth => {
                // After an abort, clients keep their names in the target until they have followed.
                let count = present.iter().filter(|phase| **phase == Phase::Both).count();
                match self.make_ready(&change, &now).await {
                    Err(MigrationError::TargetInUse { .. }) if count > 0 => {
                        return Ok(Moved::Waiting(Waiting::Clients { count }));
                    }
                    ready => now = ready?,
                }
                (Stage::Both, now.epoch)
            }
            Move::BackToSource => {
                self.withdraw(&change, &now).await;
                (Stage::Source, epoch)
            }
            next @ (Move::Seal | Move::Drain) => {
                if let Some(waiting) = self.copy_values(&change).await? {
                    return Ok(Moved::Waiting(waiting));
                }
                let to = if next == Move::Seal { Stage::Sealed } else { Stage::Draining };
                // Fresh each time: in an attempt that was taken back the source has gone beyond the one before.
                (to, self.unused_epoch(&change, next == Move::Seal).await?)
            }
            Move::Switch => {
                self.refuse_open_source(Some(&change)).await?;
                // Once more: strangers have written to the source alone, as long as they held a name.
                if let Some(waiting) = self.copy_values(&change).await? {
                    return Ok(Moved::Waiting(waiting));
                }
                if let Some(waiting) = self.copy_detached(&change, strangers.detached).await? {
                    return Ok(Moved::Waiting(waiting));
                }
                self.admin(Side::Target)?.raise_floor(None, floor(epoch + 1)?).await?;
                (Stage::Target, epoch + 1)
            }
            // The target may have been lifted already, and the source may have learned of it.
            Move::Open => (Stage::Opening, epoch + decide::OPENED_ABOVE),
            Move::Opened => {
                source.raise_floor(None, floor(epoch)?).await?;
                source.persist_epoch().await?;
                (Stage::Both, epoch)
            }
            Move::Final => {
                self.remove_originals(&change).await?;
                let moved = self.finalise(&now).await?;
                // Last, so that the final record is saved with it.
                self.admin(Side::Target)?.persist_epoch().await?;
                return Ok(moved);
            }
            Move::WaitForClients => {
                let to = if forward { Phase::Target } else { Phase::Source };
                let count = present.iter().filter(|phase| !phase.is_beside(to)).count();
                return Ok(Moved::Waiting(Waiting::Clients { count }));
            }
            Move::WaitForStrangers => {
                let Strangers { count, names, .. } = strangers;
                return Ok(Moved::Waiting(Waiting::Strangers { count, names }));
            }
            Move::TooLate => return Err(MigrationError::TooLate),
            Move::Done => return self.end_abort(change, &now).await.map(|()| Moved::Done),
        };
        self.place(Side::Source)?.commit(change, &now.at(to, epoch)).await?;
        if to == Stage::Sealed {
            source.raise_floor(None, seal(epoch)?).await?;
        }
        Ok(Moved::To(to))
    }

    /// Shuts out whoever began earlier, and reads the record. A source that goes forward gets its id first.
    async fn begin(&self, forward: bool) -> Result<(Change, MigrationRecord), MigrationError> {
        let place = self.place(Side::Source)?;
        loop {
            let change = place.begin().await?;
            match change.record.clone() {
                Some(record) if !forward || !record.id.is_empty() => return Ok((change, record)),
                None if !forward => return Ok((change, MigrationRecord::new(Stage::Source, 0, ""))),
                found => {
                    // This may be a source that has lost its record: with a new one, its clients would go on alone.
                    let target = match self.refuse_taken_target("").await {
                        Ok(_) => self.refuse_unfinished().await.map(drop),
                        Err(e) => Err(e),
                    };
                    // Or another coordinator was faster.
                    place.confirm(&change).await?;
                    target?;
                    let (stage, epoch) =
                        found.map_or((Stage::Source, 0), |record| (record.stage, record.epoch));
                    let id = OwnerId::random().to_hex();
                    place.commit(change, &MigrationRecord::new(stage, epoch, &id)).await?;
                }
            }
        }
    }
}

/// Its futures may be spawned.
const _: fn(&Migration) = |migration| {
    fn may_be_spawned(_: impl Send) {}
    may_be_spawned(migration.plan());
    may_be_spawned(migration.prepare(false));
    may_be_spawned(migration.status());
    may_be_spawned(migration.step(Goal::Abort));
    may_be_spawned(migration.finish_without_source(Duration::ZERO, false));
};
