//! The coordinator: moves the record of a migration, one safe step at a time.
//!
//! Everything that it knows is in the stores. So it may die at any point, be started anew, by somebody else, or run
//! twice at once: each step reads the record, looks at clients and names, and writes by compare-and-set.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{try_join, try_join3};
use futures_util::{StreamExt, TryStreamExt};

use super::admin::names;
use super::decide::{self, Goal, Move, Phase, Side, Situation, Stage};
use super::movable::Movable;
use super::plan::{Loss, Property};
use super::presence::{place, presence_prefix, unsupported};
use super::record::{Change, MigrationRecord, Part, Place, RESERVED, is_exchanged};
use super::values;
use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, Declared, Effect, ErrorKind, FencedStore,
    Inspection, LeaseAdmin, LeaseBackend, LeaseName, OwnerId, Page, ReleaseRequest, Token, TokenSource,
};

/// A client that locks both stores has a name in the source alone for a moment, before it has the target's and after it
/// has given that back. So whoever looks like a stranger is looked at again, after each of these pauses: most are gone
/// at once, and at [`Stage::Sealed`] everybody waits for this.
const LOOKS_AFTER: [Duration; 3] = [Duration::ZERO, Duration::from_millis(10), Duration::from_millis(40)];
/// Time to live of the leases by which a store is tried out.
const TRIAL_TTL: Duration = Duration::from_secs(5);
/// Names that a report tells one by one.
const TOLD_MAX: usize = 20;
/// Names that are looked at more closely together; so many are kept in mind at most.
const SUSPECTS_MAX: usize = 1_000;
/// Calls at the same time.
const CALLS_AT_ONCE: usize = 32;
/// How far the clocks of two stores may be apart. A store that has lost its data begins again at its own: that must not lie
/// far behind what the fleet had before.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(60);

/// Moves a fleet of [`MigratingBackend`](super::MigratingBackend) clients from one store to another.
#[derive(Clone, Debug)]
pub struct Migration {
    source: Option<Arc<dyn LeaseBackend>>,
    target: Option<Arc<dyn LeaseBackend>>,
    context: BackendContext,
    accepted: Vec<Property>,
}

/// Why a step was not taken. Nothing was changed, unless the error says otherwise.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum MigrationError {
    /// Both URLs lead to one store.
    #[error("source and target are the same store, maybe under two names: there is nothing to move")]
    SameStore,
    /// Somebody uses the target already.
    #[error(
        "{count} names are taken in the target, {first:?} among them: somebody uses it already, and would not be excluded. Stop them, or wait until the names are free"
    )]
    TargetInUse {
        /// How many names.
        count: usize,
        /// One of them.
        first: LeaseName,
    },
    /// The target has fenced data of somebody else.
    #[error(
        "the target has fenced values or marks of its own, under {first:?} for one. A migration would delete such values, and such marks could refuse the fleet's tokens. Use an empty store or namespace"
    )]
    TargetHasValues {
        /// One of the names.
        first: LeaseName,
    },
    /// One of the stores is part of another migration.
    #[error(
        "one of these stores is part of another migration, or was and still says so: finish that one, or abort it, with the stores that it was started with. If the new store has lost its data, abort, or migrate back where that is too late; if the old one has, see the page on migration"
    )]
    AnotherMigration,
    /// A migration between these stores is under way in the other direction.
    #[error("the migration between these two stores runs in the other direction: exchange source and target")]
    Exchanged,
    /// An abort named the target of an earlier start. That store was released, and the present migration was not touched.
    #[error(
        "the old store's fleet has been moved towards another store since, and that migration was not aborted. This new store is free for other migrations now"
    )]
    FormerTarget,
    /// The fleet would lose promises that nobody has accepted the loss of.
    #[error(
        "the new store does not promise all that the old one does ({}): accept each loss by its name, or choose another store",
        .lost.iter().map(Loss::to_string).collect::<Vec<_>>().join("; ")
    )]
    NotAccepted {
        /// Which ones.
        lost: Vec<Loss>,
    },
    /// The clocks of the stores disagree.
    #[error(
        "the clocks of the two stores are {apart:?} apart, as their tokens tell: set them, since a store that loses its data begins again at its clock"
    )]
    ClocksApart {
        /// How far.
        apart: Duration,
    },
    /// The fleet is on the target, wholly or in part.
    #[error(
        "it is too late for that: clients may hold names in the new store alone. Finish if you have not, and start a migration back instead"
    )]
    TooLate,
    /// The target knows of no fleet that locks both stores.
    #[error(
        "the target knows of no migration under way; nothing was changed. If the old store is there, migrate in order. If it is lost, stop its clients, wait for their longest ttl, raise the new store's epoch above their tokens (leasehold epoch raise), and only then point them at it"
    )]
    NotBegun,
    /// The source was not left out.
    #[error("the old store is there: finish the migration in order, or abort it")]
    SourceThere,
    /// The source has no record of the migration, and clients hold names there.
    #[error(
        "the store that was given as the old one has no record of this migration, and {count} names are taken there, {first:?} among them; the fleet was not switched, and that store {}. Check that it is the right store. If it is, and has lost its data, stop those clients or wait until the names are free",
        if *.is_sealed { "is sealed now" } else { "was not changed" }
    )]
    SourceInUse {
        /// How many names.
        count: usize,
        /// One of them.
        first: LeaseName,
        /// This call has sealed it.
        is_sealed: bool,
    },
    /// The step needs a store that was left out.
    #[error("this needs both stores")]
    StoreMissing,
    /// A store did not answer, or refused.
    #[error(transparent)]
    Store(#[from] BackendError),
}

crate::debug_as_display!(MigrationError);

/// What a step has come to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moved {
    /// The record says this now.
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
    /// Clients are still in a phase that is no neighbour of the next one. They follow by themselves, or their
    /// presence runs out.
    Clients {
        /// How many.
        count: usize,
    },
    /// Names are taken in the source by clients that know of no migration.
    Strangers {
        /// How many.
        count: usize,
        /// Some of them.
        names: Vec<LeaseName>,
    },
}

/// A client as the coordinator sees it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PresentClient {
    /// Where it acts.
    pub phase: Phase,
    /// What its holders say of themselves.
    pub label: String,
    /// How long its presence lasts unless it renews it.
    pub remaining: Option<Duration>,
}

/// How far a migration is.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MigrationStatus {
    /// As the record in the source has it.
    pub stage: Stage,
    /// The target has been told that it is final.
    pub is_final: bool,
    /// The target knows that the source was sealed, and the source does not: it restarted from older data, or came back
    /// after it was given up. It grants the same names again; finish once more. A seal that is lost together with the
    /// whole record is not seen.
    pub is_seal_lost: bool,
    /// Clients that are present.
    pub clients: Vec<PresentClient>,
    /// Names that are taken in the source.
    pub source_names: usize,
    /// Names that are taken in the target; none where it was left out.
    pub target_names: Option<usize>,
}

impl Migration {
    /// A migration from `source` to `target`. Nothing is asked of either.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] when one of them cannot take part.
    pub fn new(
        source: Arc<dyn LeaseBackend>,
        target: Arc<dyn LeaseBackend>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        Self::of(Some(source), Some(target), context)
    }

    /// The same while the target does not answer: it can be taken back, and nothing else.
    ///
    /// # Errors
    /// As [`Migration::new`].
    pub fn without_target(
        source: Arc<dyn LeaseBackend>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        Self::of(Some(source), None, context)
    }

    /// The same after the source was destroyed: [`Migration::finish_without_source`] ends it, and nothing else is
    /// possible.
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
        for store in [&source, &target].into_iter().flatten() {
            refuse_unfit(&**store)?;
        }
        Ok(Migration { source, target, context, accepted: Vec::new() })
    }

    /// The same, and the fleet may lose these promises.
    #[must_use]
    pub fn accepting(mut self, properties: impl IntoIterator<Item = Property>) -> Self {
        self.accepted.extend(properties);
        self
    }

    pub(super) fn at(&self, side: Side) -> Result<&dyn LeaseBackend, MigrationError> {
        let store = match side {
            Side::Source => &self.source,
            Side::Target => &self.target,
        };
        store.as_deref().ok_or(MigrationError::StoreMissing)
    }

    pub(super) fn admin(&self, side: Side) -> Result<&dyn LeaseAdmin, MigrationError> {
        Ok(facet(self.at(side)?, |store| store.facets().admin, NAMES)?)
    }

    pub(super) fn movable(&self, side: Side) -> Result<&dyn Movable, MigrationError> {
        Ok(facet(self.at(side)?, |store| store.facets().movable, MOVABLE)?)
    }

    fn values(&self, side: Side) -> Result<&dyn FencedStore, MigrationError> {
        Ok(facet(self.at(side)?, |store| store.facets().fenced, VALUES)?)
    }

    pub(super) fn place(&self, side: Side) -> Result<Place<'_>, MigrationError> {
        Ok(place(self.at(side)?, side)?)
    }

    /// Where the migration is, and who follows it. Changes nothing.
    ///
    /// # Errors
    /// What a store answers; [`MigrationError::AnotherMigration`] if the source's fleet moves to another target, or another
    /// fleet to this one; [`MigrationError::Exchanged`].
    ///
    /// # Cancel safety
    /// Dropped, nothing remains.
    pub async fn status(&self) -> Result<MigrationStatus, MigrationError> {
        let source = self.place(Side::Source)?.read().await?;
        let (mut is_final, mut is_seal_lost, mut target_names) = (false, false, None);
        if self.target.is_some() {
            let target = self.place(Side::Target)?.read().await?;
            if let Some(here) = source.as_ref().filter(|here| here.stage != Stage::Source) {
                let there = target.filter(|there| there.is_pair_of(here));
                let there = there.ok_or(MigrationError::AnotherMigration)?;
                is_final = there.stage == Stage::Target;
                is_seal_lost = self.is_seal_lost(&there).await?;
            } else {
                self.refuse_exchanged().await?;
                // Read again: a start may have given the source its id meanwhile.
                if let Some(there) = target.filter(|there| there.stage.phase() == Phase::Both)
                    && self.place(Side::Source)?.read().await?.is_none_or(|here| here.id != there.id)
                {
                    return Err(MigrationError::AnotherMigration);
                }
            }
            target_names = Some(self.count_names(Side::Target).await?);
        }
        Ok(MigrationStatus {
            stage: source.map_or(Stage::Source, |record| record.stage),
            is_final,
            is_seal_lost,
            clients: self.clients().await?,
            source_names: self.count_names(Side::Source).await?,
            target_names,
        })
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

    /// Takes the next step towards `goal` if that is safe now. Asking again is always safe, after an error too.
    ///
    /// # Errors
    /// [`MigrationError`].
    ///
    /// # Cancel safety
    /// A dropped future is a coordinator that died: ask again, for either goal.
    pub async fn step(&self, goal: Goal) -> Result<Moved, MigrationError> {
        let forward = goal != Goal::Abort;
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
                Stage::Both | Stage::Sealed | Stage::Draining if forward => self.strangers().await,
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
                (Stage::Both, epoch)
            }
            Move::BackToSource => {
                self.withdraw(&change, &now).await;
                (Stage::Source, epoch)
            }
            next @ (Move::Seal | Move::Drain) => {
                self.copy_values(&change).await?;
                let to = if next == Move::Seal { Stage::Sealed } else { Stage::Draining };
                // Fresh each time: in an attempt that was taken back the source has gone beyond the one before.
                (to, self.one_epoch(&change).await?)
            }
            Move::Switch => {
                // Once more: strangers have written to the source alone, as long as they held a name.
                self.copy_values(&change).await?;
                self.admin(Side::Target)?.raise_floor(None, floor(epoch + 1)?).await?;
                (Stage::Target, epoch + 1)
            }
            // The target may have been lifted already, and the source may have learned of it.
            Move::Open => (Stage::Opening, epoch + decide::OPENED_ABOVE),
            Move::Opened => {
                source.raise_floor(None, floor(epoch)?).await?;
                (Stage::Both, epoch)
            }
            Move::Final => return self.finalise(&now).await,
            Move::WaitForClients => {
                let to = if forward { Phase::Target } else { Phase::Source };
                let count = present.iter().filter(|phase| !phase.is_beside(to)).count();
                return Ok(Moved::Waiting(Waiting::Clients { count }));
            }
            Move::WaitForStrangers => {
                let Strangers { count, names } = strangers;
                return Ok(Moved::Waiting(Waiting::Strangers { count, names }));
            }
            Move::TooLate => return Err(MigrationError::TooLate),
            Move::Done => {
                self.withdraw(&change, &now).await;
                match self.reseal_target(&change).await {
                    // The source is enough for an abort.
                    Err(MigrationError::StoreMissing) => {}
                    Err(MigrationError::Store(e)) if e.is_retryable() || e.kind() == ErrorKind::Corrupt => {}
                    resealed => resealed?,
                }
                return Ok(Moved::Done);
            }
        };
        self.place(Side::Source)?.commit(change, &now.at(to, epoch)).await?;
        if to == Stage::Sealed {
            source.raise_floor(None, seal(epoch)?).await?;
        }
        Ok(Moved::To(to))
    }

    /// Ends a migration whose source is lost for good while clients lock both stores: they go on with the target alone.
    /// That it is lost, and does not come back, is the caller's word. `longest_ttl` is that of the fleet: leases that were
    /// held in the source alone are over after it. Idempotent.
    ///
    /// Only for a [`Migration::without_source`], or a source that answers but has lost the migration's record: that one is
    /// sealed. Any other source is left in order, by [`Migration::step`]. A source in which names are taken may be the wrong
    /// store, and is sealed only with `over_strangers`. Either way the fleet is not switched before those names are free.
    ///
    /// # Errors
    /// [`MigrationError::NotBegun`], [`MigrationError::SourceThere`], [`MigrationError::SourceInUse`],
    /// [`MigrationError::AnotherMigration`] if the source is the target of one, and what a store answers.
    ///
    /// # Cancel safety
    /// Dropped, the fleet may have been told, or not: ask again, which waits again.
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
        // It came back empty, and grants to clients of its plain URL.
        let mut emptied = None;
        if self.source.is_some() {
            if !over_strangers {
                self.refuse_used_source(false).await?;
            }
            let epoch = self.movable(Side::Source)?.epoch().await?;
            self.admin(Side::Source)?.raise_floor(None, last_of(epoch)?).await?;
            emptied = Some(epoch);
        }
        if record.stage != Stage::Target {
            let over = self.context.now() + longest_ttl + crate::deadline::drift(longest_ttl);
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
        Ok(())
    }

    async fn refuse_used_source(&self, is_sealed: bool) -> Result<(), MigrationError> {
        match self.taken(Side::Source).await? {
            Some((first, count)) => Err(MigrationError::SourceInUse { count, first, is_sealed }),
            None => Ok(()),
        }
    }

    /// The first name that is taken in a store, and how many are.
    async fn taken(&self, side: Side) -> Result<Option<(LeaseName, usize)>, MigrationError> {
        let mut walk = Walk::new(self.admin(side)?);
        let Some(first) = walk.next().await? else { return Ok(None) };
        Ok(Some((first.name, 1 + walk.count().await?)))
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
                    let target = self.refuse_taken_target("").await;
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

    async fn refuse_exchanged(&self) -> Result<(), MigrationError> {
        match is_exchanged(self.place(Side::Source)?, self.place(Side::Target)?).await? {
            true => Err(MigrationError::Exchanged),
            false => Ok(()),
        }
    }

    /// Refuses an abort that would report success and leave the fleet as it is. A former target that the earlier abort did
    /// not reach is released on the way: nothing else would, and it refuses every other migration.
    async fn refuse_wrong_abort(&self, change: &Change, now: &MigrationRecord) -> Result<(), MigrationError> {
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

    /// Refuses a target that is not this migration's. To take it back, the source is enough.
    pub(super) async fn refuse_other_move(
        &self,
        now: &MigrationRecord,
        forward: bool,
    ) -> Result<(), MigrationError> {
        if now.stage == Stage::Source || self.target.is_none() {
            return Ok(());
        }
        match self.place(Side::Target)?.read().await {
            // Final by an operator's word, though the source is there. Or the source has restarted from older data.
            Ok(Some(there)) if !forward && there.is_pair_of(now) && there.floor().is_some() => {
                Err(MigrationError::TooLate)
            }
            Ok(Some(there)) if there.is_pair_of(now) => Ok(()),
            // It has lost its data.
            Ok(None) if !forward => Ok(()),
            Ok(_) => Err(MigrationError::AnotherMigration),
            Err(e) if forward => Err(e.into()),
            Err(_) => Ok(()),
        }
    }

    /// Writes the target's record, unless `change` was overtaken in the source. Whoever overtakes it after the
    /// confirmation also begins later in the target, and wins there.
    async fn tell_target(&self, change: &Change, record: &MigrationRecord) -> Result<(), MigrationError> {
        let place = self.place(Side::Target)?;
        let there = place.begin().await?;
        self.place(Side::Source)?.confirm(change).await?;
        Ok(place.commit(there, record).await?)
    }

    /// Tells the target that it is not one any more. It may not answer: then it goes on to refuse other migrations until
    /// it is told.
    async fn withdraw(&self, change: &Change, now: &MigrationRecord) {
        let withdrawing = async {
            let place = self.place(Side::Target)?;
            if let Some(there) = place.read().await?
                && there.id == now.id
                && there.stage == Stage::Both
            {
                self.tell_target(change, &there.at(Stage::Source, now.epoch)).await?;
            }
            Ok::<_, MigrationError>(())
        };
        let _ = withdrawing.await;
    }

    /// Tells the target that it is final, and clears what an earlier migration the other way has left.
    async fn finalise(&self, now: &MigrationRecord) -> Result<Moved, MigrationError> {
        let (source, target) = (self.place(Side::Source)?, self.place(Side::Target)?);
        if target.read().await?.is_some_and(|record| record.stage == Stage::Target) {
            return Ok(Moved::Done);
        }
        // Whoever writes late to the source is refused there too.
        let names = values::moving(self.movable(Side::Source)?);
        values::close(self.values(Side::Source)?, names, floor(now.epoch)?).await?;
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
        Ok(Moved::To(Stage::Target))
    }

    /// Seals a target again that an earlier migration had left, and a start has reopened. A later start lifts it into a
    /// later epoch, so this does no harm when it arrives late.
    async fn reseal_target(&self, change: &Change) -> Result<(), MigrationError> {
        let is_unused =
            self.place(Side::Target)?.read().await?.is_none_or(|there| there.stage == Stage::Source);
        if is_unused && super::is_sealed(self.at(Side::Target)?).await? {
            let epoch = self.movable(Side::Target)?.epoch().await?;
            self.place(Side::Source)?.confirm(change).await?;
            self.admin(Side::Target)?.raise_floor(None, last_of(epoch)?).await?;
        }
        Ok(())
    }

    /// The target's record, unless a fleet lives there, or is on its way there from another source than `id`.
    pub(super) async fn refuse_taken_target(
        &self,
        id: &str,
    ) -> Result<Option<MigrationRecord>, MigrationError> {
        match self.place(Side::Target)?.read().await? {
            Some(there) if there.stage != Stage::Source && there.id != id => {
                Err(MigrationError::AnotherMigration)
            }
            Some(there) if there.stage == Stage::Target => Err(MigrationError::TooLate),
            there => Ok(there),
        }
    }

    /// Before the first client locks the target. Returns the target's record, which names both stores.
    async fn make_ready(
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
        self.refuse_missing_rights().await?;
        self.refuse_used_target().await?;
        if is_stranded {
            self.end_stranded_drain().await?;
        }
        let was_sealed = self.tell_apart().await?;
        // This also reopens a target that an earlier migration has left.
        let epoch = self.one_epoch(change).await?;
        // Only a grant shows its clock.
        if was_sealed && let Err(refused) = self.tell_apart().await {
            self.reseal_target(change).await?;
            return Err(refused);
        }
        let known = there.map(|there| there.target).filter(|target| !target.is_empty());
        let target = known.unwrap_or_else(|| OwnerId::random().to_hex());
        let record = MigrationRecord { target, ..now.at(Stage::Both, epoch) };
        // Before the source says so: a client compares the two.
        self.tell_target(change, &record).await?;
        Ok(record)
    }

    /// Refuses while a fleet is on its way into the source, or out of the target. A start raises both epochs, which would
    /// break that migration's seal.
    ///
    /// Returns whether the target drains into a store that has lost the record of it. That migration can be neither finished
    /// nor aborted, and this one is the way back.
    pub(super) async fn refuse_unfinished(&self) -> Result<bool, MigrationError> {
        let stage = async |side, part| {
            let record = Place { part, ..self.place(side)? }.read().await?;
            Ok::<_, MigrationError>(record.map(|record| record.stage))
        };
        match [stage(Side::Source, Part::In).await?, stage(Side::Target, Part::Out).await?] {
            [None, Some(Stage::Draining)] => Ok(true),
            stages if stages.into_iter().flatten().any(|stage| stage.phase() == Phase::Both) => {
                Err(MigrationError::AnotherMigration)
            }
            _ => Ok(false),
        }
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

    /// Lifts both stores to one epoch that neither has granted in. Tokens are the source's while clients lock both, and it
    /// must not be behind the target; and the target alone has to tell what the source may have granted, should that be
    /// lost.
    ///
    /// The epoch is chosen before any later coordinator begins, so that one chooses the same or a higher one. However late
    /// these raises arrive, they cannot lift the source into the epoch that the target gets at the switch.
    async fn one_epoch(&self, change: &Change) -> Result<u64, MigrationError> {
        let (source, target) = (self.admin(Side::Source)?, self.admin(Side::Target)?);
        let epochs =
            try_join(self.movable(Side::Source)?.epoch(), self.movable(Side::Target)?.epoch()).await?;
        let epoch = epochs.0.max(epochs.1) + 1;
        // No seal without an epoch to reopen the source in.
        floor(epoch + decide::OPENED_ABOVE)?;
        self.place(Side::Source)?.confirm(change).await?;
        source.raise_floor(None, floor(epoch)?).await?;
        target.raise_floor(None, floor(epoch)?).await?;
        Ok(epoch)
    }

    /// A request for a short lease under a name of the migration's own.
    fn trial(&self, store: &dyn LeaseBackend, mark: &str) -> AcquireRequest {
        let name = LeaseName::new(format!("{RESERVED}:trial:{mark}")).unwrap_or_else(|_| Place::name());
        let ttl = TRIAL_TTL.clamp(store.profile().ttl_min, store.profile().ttl_max);
        AcquireRequest::new(name, OwnerId::random(), ttl, self.context.now())
    }

    async fn copy_values(&self, change: &Change) -> Result<(), MigrationError> {
        let names = values::moving(self.movable(Side::Source)?);
        Ok(values::copy(self.place(Side::Source)?, change, self.values(Side::Target)?, names).await?)
    }

    /// Asks both stores for what a migration needs of them and leases do not, so that neither is changed where the
    /// other one refuses.
    pub(super) async fn refuse_missing_rights(&self) -> Result<(), MigrationError> {
        let trial = LeaseName::new(format!("{RESERVED}:trial:rights")).unwrap_or_else(|_| Place::name());
        for side in [Side::Source, Side::Target] {
            // Lower than every floor: only the right is asked for.
            self.admin(side)?.raise_floor(None, Token::FIRST).await?;
            // What the copy of fenced values does, long after the start.
            let values = self.values(side)?;
            let _ = values.put(&trial, "trial", b"", Token::FIRST).await?;
            values.list(&trial, "").await?;
            let _ = values.purge(&trial, Token::FIRST).await?;
            self.movable(side)?.fenced_names().try_next().await?;
        }
        Ok(())
    }

    pub(super) async fn refuse_used_target(&self) -> Result<(), MigrationError> {
        if let Some((first, count)) = self.taken(Side::Target).await? {
            return Err(MigrationError::TargetInUse { count, first });
        }
        let Some(first) = values::moving(self.movable(Side::Target)?).try_next().await? else {
            return Ok(());
        };
        // What an earlier migration has left is the fleet's own. Its record was written before any value.
        for part in [Part::In, Part::Out] {
            let place = Place { part, ..self.place(Side::Target)? };
            if place.read().await?.is_some() {
                return Ok(());
            }
        }
        Err(MigrationError::TargetHasValues { first })
    }

    /// Takes a lease of its own in each store, and looks whether the other one has it; then the same with a fenced value,
    /// since two stores may share what is kept beside leases. Returns whether the target is sealed.
    pub(super) async fn tell_apart(&self) -> Result<bool, MigrationError> {
        let mark = OwnerId::random().to_hex();
        let (mut clocks, mut is_sealed) = (Vec::new(), false);
        for (side, other) in [(Side::Source, Side::Target), (Side::Target, Side::Source)] {
            let store = self.at(side)?;
            let request = self.trial(store, &mark);
            let granted = store.acquire(&request).await;
            let seen = self.at(other)?.inspect(&request.name).await;
            store.release(&ReleaseRequest::new(request.claim(), self.context.now())).await?;
            let granted = match granted {
                Err(e) if e.kind() == ErrorKind::TokenRegression && side == Side::Target => {
                    is_sealed = true;
                    continue;
                }
                granted => granted?,
            };
            let Attempt::Granted(grant) = granted else { return Err(MigrationError::SameStore) };
            if seen?.holder().is_some_and(|h| h.fingerprint == request.owner.fingerprint()) {
                return Err(MigrationError::SameStore);
            }
            if store.profile().token == TokenSource::Value {
                clocks.push(grant.token.native());
            }
        }
        let trial = LeaseName::new(format!("{RESERVED}:trial")).unwrap_or_else(|_| Place::name());
        self.values(Side::Source)?.put(&trial, "trial", mark.as_bytes(), Token::FIRST).await?;
        let seen = self.values(Side::Target)?.get(&trial, "trial").await?;
        if seen.is_some_and(|seen| seen.value == mark.as_bytes()) {
            return Err(MigrationError::SameStore);
        }
        if let [one, other] = clocks[..] {
            let apart = Duration::from_micros(one.abs_diff(other));
            if apart > CLOCKS_APART_MAX {
                return Err(MigrationError::ClocksApart { apart });
            }
        }
        Ok(is_sealed)
    }

    async fn count_names(&self, side: Side) -> Result<usize, MigrationError> {
        Ok(Walk::new(self.admin(side)?).count().await?)
    }

    async fn clients(&self) -> Result<Vec<PresentClient>, MigrationError> {
        let (admin, mut page, mut clients) = (self.admin(Side::Source)?, Page::first(), Vec::new());
        loop {
            let piece = admin.list(&presence_prefix(None), &page).await?;
            for seen in &piece {
                let of = |phase: &Phase| seen.name.as_str().starts_with(&presence_prefix(Some(*phase)));
                // What nobody can read off is taken for the phase that stops every move.
                let phase = Phase::ALL.into_iter().find(of).unwrap_or(Phase::Source);
                let label = seen.holder().map_or_else(String::new, |h| h.info.label().to_owned());
                clients.push(PresentClient { phase, label, remaining: seen.free_in });
            }
            // Not a short one: it may lack what has ended meanwhile.
            let Some(last) = piece.last() else { return Ok(clients) };
            page.after = Some(last.name.clone());
        }
    }

    /// Names that are taken in the source and not by the same holder in the target.
    async fn strangers(&self) -> Result<Strangers, MigrationError> {
        let mut here = Walk::new(self.admin(Side::Source)?);
        let mut there = Walk::new(self.admin(Side::Target)?);
        let (mut found, mut suspects) = (Strangers::default(), Vec::new());
        loop {
            if here.ahead.is_empty() {
                // Both have nearly the same names: the pages are made at the same time.
                try_join(here.fetch(), there.fetch()).await?;
            }
            let Some(taken) = here.ahead.pop_front() else { break };
            if !there.find(&taken.name).await?.is_some_and(|beside| is_same(&taken, &beside)) {
                suspects.push(taken.name);
            }
            if suspects.len() == SUSPECTS_MAX {
                self.look_closer(std::mem::take(&mut suspects), &mut found).await?;
            }
        }
        self.look_closer(suspects, &mut found).await?;
        Ok(found)
    }

    /// Adds those of `suspects` who are still there after a client that locks both has come from one to the other.
    async fn look_closer(
        &self,
        mut suspects: Vec<LeaseName>,
        found: &mut Strangers,
    ) -> Result<(), MigrationError> {
        for pause in LOOKS_AFTER {
            if suspects.is_empty() {
                return Ok(());
            }
            self.context.sleep_until(self.context.now() + pause).await;
            let looks = futures_util::stream::iter(suspects).map(|name| self.is_stranger(name));
            let strangers: Vec<_> = looks.buffered(CALLS_AT_ONCE).try_collect().await?;
            suspects = strangers.into_iter().flatten().collect();
        }
        found.count += suspects.len();
        found.names.extend(suspects);
        found.names.truncate(TOLD_MAX);
        Ok(())
    }

    /// The name, if a stranger has it.
    async fn is_stranger(&self, name: LeaseName) -> Result<Option<LeaseName>, MigrationError> {
        let (source, target) = (self.at(Side::Source)?, self.at(Side::Target)?);
        let (here, there) = try_join(source.inspect(&name), target.inspect(&name)).await?;
        let is_over = here.free_in.is_none() || is_same(&here, &there);
        Ok((!is_over && !self.keep_there(&here).await?).then_some(name))
    }

    /// A min_hold or lock_delay that still runs goes on in the target. Whether it does.
    async fn keep_there(&self, here: &Inspection) -> Result<bool, MigrationError> {
        let (store, now) = (self.at(Side::Target)?, self.context.now());
        let profile = store.profile();
        let kept = here.free_in.filter(|left| here.holders.is_empty() && *left <= profile.ttl_max);
        let Some(left) = kept.filter(|_| profile.keep_for == Declared::Yes) else { return Ok(false) };
        let ttl = left.max(profile.ttl_min);
        let request = AcquireRequest::new(here.name.clone(), OwnerId::random(), ttl, now);
        let Attempt::Granted(_) = store.acquire(&request).await? else { return Ok(false) };
        let mut release = ReleaseRequest::new(request.claim(), now);
        release.keep_for = left;
        store.release(&release).await?;
        Ok(true)
    }
}

/// Its futures may be spawned.
const _: fn(&Migration) = |migration| {
    fn may_be_spawned(_: impl Send) {}
    may_be_spawned(migration.plan());
    may_be_spawned(migration.status());
    may_be_spawned(migration.step(Goal::Abort));
    may_be_spawned(migration.finish_without_source(Duration::ZERO, false));
};

/// Names of clients that know of no migration.
#[derive(Default)]
struct Strangers {
    count: usize,
    /// Some of them.
    names: Vec<LeaseName>,
}

/// Names that are taken, in order, a page at a time.
pub(super) struct Walk<'a> {
    admin: &'a dyn LeaseAdmin,
    page: Page,
    /// Less than two pages.
    ahead: VecDeque<Inspection>,
    is_last: bool,
}

impl<'a> Walk<'a> {
    pub(super) fn new(admin: &'a dyn LeaseAdmin) -> Self {
        Walk { admin, page: Page::first(), ahead: VecDeque::new(), is_last: false }
    }

    /// Asks for another page, unless one is there, or there is none.
    async fn fetch(&mut self) -> Result<(), BackendError> {
        if self.is_last || self.ahead.len() >= self.page.limit {
            return Ok(());
        }
        let piece = names(self.admin, "", &self.page).await?;
        self.is_last = piece.len() < self.page.limit;
        if let Some(last) = piece.last() {
            self.page.after = Some(last.name.clone());
        }
        self.ahead.extend(piece);
        Ok(())
    }

    pub(super) async fn next(&mut self) -> Result<Option<Inspection>, BackendError> {
        if self.ahead.is_empty() {
            self.fetch().await?;
        }
        Ok(self.ahead.pop_front())
    }

    /// The name, if it is taken. Names are looked for in their order.
    async fn find(&mut self, name: &LeaseName) -> Result<Option<Inspection>, BackendError> {
        loop {
            if self.ahead.is_empty() {
                self.fetch().await?;
            }
            match self.ahead.front().map(|next| next.name.cmp(name)) {
                Some(Ordering::Less) => _ = self.ahead.pop_front(),
                Some(Ordering::Equal) => return Ok(self.ahead.pop_front()),
                Some(Ordering::Greater) | None => return Ok(None),
            }
        }
    }

    /// How many are left.
    async fn count(mut self) -> Result<usize, BackendError> {
        let mut count = 0;
        while self.next().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}

const NAMES: &str = "list of its names";
const VALUES: &str = "fenced values, in which the record of a migration is kept";
const MOVABLE: &str = "way to be sealed";

/// Refuses a store that cannot take part in a migration.
pub(super) fn refuse_unfit(store: &dyn LeaseBackend) -> Result<(), BackendError> {
    facet(store, |store| store.facets().admin, NAMES)?;
    facet(store, |store| store.facets().fenced, VALUES)?;
    facet(store, |store| store.facets().movable, MOVABLE).map(drop)
}

fn facet<'a, T: ?Sized>(
    store: &'a dyn LeaseBackend,
    facet: impl FnOnce(&'a dyn LeaseBackend) -> Option<&'a T>,
    what: &str,
) -> Result<&'a T, BackendError> {
    facet(store).ok_or_else(|| unsupported(store.profile().name, what))
}

/// Whether a name is taken by one holder in both stores, or kept without one in both.
fn is_same(here: &Inspection, there: &Inspection) -> bool {
    match (here.holder(), there.holder()) {
        (Some(here), Some(there)) => here.fingerprint == there.fingerprint,
        // A lock delay or min_hold still runs: it has to run there too.
        (None, _) => there.free_in.is_some(),
        (Some(_), None) => false,
    }
}

fn floor(epoch: u64) -> Result<Token, BackendError> {
    Token::from_parts(epoch, 0).map_err(|_| no_epoch_left())
}

fn seal(epoch: u64) -> Result<Token, BackendError> {
    decide::seal(epoch).ok_or_else(no_epoch_left)
}

fn last_of(epoch: u64) -> Result<Token, BackendError> {
    Token::from_parts(epoch, Token::NATIVE_MAX).map_err(|_| no_epoch_left())
}

fn no_epoch_left() -> BackendError {
    let message = format!(
        "a migration needs unused epochs, and one of these stores is too near the last one ({}); this step was not taken",
        Token::EPOCH_MAX
    );
    // why: it was refused before anything was sent.
    BackendError::new(ErrorKind::TokenRegression, Effect::None, "migrate", "epoch", message)
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use crate::{ForceRelease, Released};

    /// So many names, of which every seventh ends while its page is made.
    #[derive(Debug)]
    struct Busy(usize);

    #[async_trait]
    impl LeaseAdmin for Busy {
        async fn list(&self, _prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
            let all = (0..self.0).map(|n| (n, LeaseName::new(format!("{n:06}")).expect("legal")));
            let rest = all.filter(|(_, name)| page.after.as_ref().is_none_or(|after| name > after));
            let left = rest.take(page.limit).filter(|(n, _)| n % 7 != 0);
            Ok(left.map(|(_, name)| Inspection::free(name)).collect())
        }
        async fn force_release(&self, _request: &ForceRelease) -> Result<Released, BackendError> {
            unreachable!("it is only listed")
        }
        async fn raise_floor(&self, _name: Option<&LeaseName>, _token: Token) -> Result<(), BackendError> {
            unreachable!("it is only listed")
        }
        async fn raise_epoch(&self) -> Result<u64, BackendError> {
            unreachable!("it is only listed")
        }
        async fn prepare(&self) -> Result<(), BackendError> {
            unreachable!("it is only listed")
        }
        async fn probe(&self) -> Result<(), BackendError> {
            unreachable!("it is only listed")
        }
    }

    /// A name that is missed here is one that a stranger still holds when the fleet leaves the store.
    #[tokio::test]
    async fn a_walk_misses_no_name_and_keeps_few_in_mind() {
        const NAMES: usize = 5_000;
        let store = Busy(NAMES);
        let (mut walk, mut beside, mut found) = (Walk::new(&store), Walk::new(&store), 0);
        while let Some(taken) = walk.next().await.expect("answered") {
            let same = beside.find(&taken.name).await.expect("answered");
            assert_eq!(same.map(|same| same.name), Some(taken.name));
            assert!(walk.ahead.len().max(beside.ahead.len()) < 2 * Page::LIMIT_MAX);
            found += 1;
        }
        assert_eq!(found, (0..NAMES).filter(|n| n % 7 != 0).count());
        let beyond = LeaseName::new("1").expect("legal");
        assert!(beside.find(&beyond).await.expect("answered").is_none());
    }
}
