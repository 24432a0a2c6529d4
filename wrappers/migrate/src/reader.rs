//! How a client reads the record, and verifies that its two stores belong together.

use std::time::Duration;

use leasehold_core::backend::BootTime;
use leasehold_core::backend::guard::MigrationRecord;
use leasehold_core::{BackendError, ErrorKind, Token};
use parking_lot::Mutex;

use super::decide::{Found, Phase, Side, Stage, Verdict, verdict};
use super::presence::Stores;
use super::record::{finding, is_exchanged};
use super::store::word;

/// How long a client waits for a target that it does not need yet.
pub(super) const OPTIONAL_WITHIN: Duration = Duration::from_secs(1);
/// How long such a target is left alone after a failure.
const OPTIONAL_BACKOFF: Duration = Duration::from_secs(10);
/// How old the answer of such a target may be, for a client that is about to register.
pub(super) const FOR_GRANTS: Duration = Duration::from_secs(1);
/// The same for a look at names. Observers look every second, and each new answer costs the target a login.
pub(super) const FOR_LOOKS: Duration = Duration::from_secs(10);

const OTHER: &str = "the two stores of this URL are not paired, or one of them has lost its data; nothing was granted. Use the URL that `leasehold migrate prepare` printed";
const WRONG_ID: &str = "the source store has no record of this migration id; nothing was granted. Use the URL that `leasehold migrate prepare` printed, unchanged. If the store has lost its data, see the migration guide";
const MOVED_ON: &str = "a later migration has left the target of this URL too; nothing was granted. Use the URL of the current store";
const ROLLED_BACK: &str =
    "the source store has lost recent data; nothing was granted. Repeat `leasehold migrate finish`";

/// What the record permits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Told {
    pub(super) phase: Phase,
    /// The target says so too.
    pub(super) is_final: bool,
    pub(super) lifted: Option<Token>,
}

impl Told {
    const SOURCE: Told = Told { phase: Phase::Source, is_final: false, lifted: None };

    pub(super) fn is_draining(&self) -> bool {
        self.phase == Phase::Both && self.lifted.is_some()
    }
}

#[derive(Debug, Default)]
struct Known {
    /// A record of the source, as soon as it has one: it names both stores.
    pair: Option<MigrationRecord>,
    /// The target was seen to belong to the move of that source.
    is_joined: bool,
    /// The last epoch that the source's record had while clients lock both stores.
    shared_epoch: u64,
    last: Option<Told>,
    /// Why an optional read of the target failed, and when to try again.
    target_failure: Option<(BackendError, BootTime)>,
}

#[derive(Debug)]
pub(super) struct Reader {
    /// The migration id of the URL; none for stores that were not paired by `prepare`.
    id: Option<String>,
    known: Mutex<Known>,
}

/// The stage is unknown, because a store did not respond.
pub(super) fn closed(side: Side, error: Option<BackendError>) -> BackendError {
    let why = error.map_or_else(|| format!("the {} store did not respond", word(side)), |e| e.to_string());
    let message = format!("the stage of the migration cannot be read, so nothing was granted ({why})");
    // why: records were read only.
    BackendError::refusal(ErrorKind::Unavailable, "migrate", "phase", message)
}

fn refused(message: &'static str) -> BackendError {
    // why: records were read only.
    BackendError::refusal(ErrorKind::ConfigInvalid, "migrate", "phase", message)
}

/// Why the two parts of the record permit nothing, if they do not fit each other.
fn mismatch(
    source: &Found<MigrationRecord>,
    target: &Found<MigrationRecord>,
    id: &str,
) -> Option<&'static str> {
    match (source, target) {
        (Found::Is(_), Found::Missing) => Some(OTHER),
        (Found::Is(here), Found::Is(there)) if !here.is_pair_of(there) => Some(OTHER),
        (Found::Is(here), Found::Is(there)) => {
            (here.stage == Stage::Target && *there == here.at(Stage::Source, here.epoch)).then_some(MOVED_ON)
        }
        (Found::Missing, Found::Is(there)) => {
            let is_final = there.stage == Stage::Target && there.id == id;
            ((there.stage != Stage::Source || there.is_prepared) && !is_final).then_some(OTHER)
        }
        _ => None,
    }
}

impl Reader {
    pub(super) fn new(id: Option<String>) -> Self {
        Reader { id, known: Mutex::default() }
    }

    pub(super) fn is_paired(&self) -> bool {
        self.id.is_some()
    }

    /// See [`next_step_in`](super::decide::next_step_in).
    pub(super) fn shared_epoch(&self) -> u64 {
        self.known.lock().shared_epoch
    }

    /// The result of the last read, however old.
    pub(super) fn last(&self) -> Option<Told> {
        self.known.lock().last
    }

    pub(super) fn target_failure(&self) -> Option<BackendError> {
        self.known.lock().target_failure.as_ref().map(|(error, _)| error.clone())
    }

    /// `ask_target` is how old the target's answer may be, if it is asked although the source does not call for that.
    pub(super) async fn read(
        &self,
        stores: &Stores,
        ask_target: Option<Duration>,
    ) -> Result<Told, BackendError> {
        let told = self.read_both(stores, ask_target).await?;
        self.known.lock().last = Some(told);
        Ok(told)
    }

    /// What the target permits by itself: it has this URL's id, and is final.
    pub(super) async fn read_final(&self, stores: &Stores) -> Option<Told> {
        let id = self.id.as_ref()?;
        let there = stores.target.peek(FOR_GRANTS).await.ok()??;
        (there.stage == Stage::Target && there.migration_id() == *id).then(|| self.finished(&there))
    }

    fn finished(&self, there: &MigrationRecord) -> Told {
        *self.known.lock().last.insert(Told { phase: Phase::Target, is_final: true, lifted: there.floor() })
    }

    /// That the target is final counts only where it is known to belong to this source: it may have been the target of
    /// another one.
    async fn read_both(&self, stores: &Stores, ask_target: Option<Duration>) -> Result<Told, BackendError> {
        let looked = finding(stores.place(Side::Source).read().await);
        if let Some(id) = &self.id {
            let failure = match &looked {
                Ok((Found::Is(here), _)) if here.stage == Stage::Source && here.has_source_of(id) => {
                    return self.before_start(stores, here, ask_target).await;
                }
                Ok((Found::Is(here), _)) if here.migration_id() == *id => None,
                Ok((Found::Nothing, error)) => Some(closed(Side::Source, error.clone())),
                Ok(_) => Some(refused(WRONG_ID)),
                Err(e) => Some(e.clone()),
            };
            if let Some(failure) = failure {
                return self.read_final(stores).await.ok_or(failure);
            }
        }
        let (source, error) = looked?;
        let stage = source.map(|record| record.stage);
        let (id, is_joined) = {
            let mut known = self.known.lock();
            if let Found::Is(record) = &source {
                if known.pair.as_ref().is_none_or(|pair| !pair.is_pair_of(record)) {
                    (known.pair, known.is_joined) = (Some(record.clone()), false);
                }
                if record.stage.phase() == Phase::Both {
                    known.shared_epoch = record.epoch;
                }
            }
            (known.pair.as_ref().map(|pair| pair.id.clone()).unwrap_or_default(), known.is_joined)
        };
        let has_forgotten = stage == Found::Missing && !id.is_empty();
        let floor = |found: &Found<MigrationRecord>| match found {
            Found::Is(record) => record.floor(),
            Found::Nothing | Found::Missing => None,
        };
        let first =
            verdict(stage, if ask_target.is_some() || has_forgotten { None } else { Some(Found::Missing) });
        match first {
            Verdict::Act(phase) if phase == Phase::Source || (phase == Phase::Both && is_joined) => {
                return Ok(Told { phase, is_final: false, lifted: floor(&source) });
            }
            _ => {}
        }
        let (target, trouble) = match stage {
            Found::Missing if !has_forgotten => {
                (self.read_optional_target(stores, ask_target.unwrap_or(FOR_GRANTS)).await, None)
            }
            _ => finding(stores.target.peek(Duration::ZERO).await)?,
        };
        let is_ours = |record: &MigrationRecord| !id.is_empty() && record.id == id;
        if let Some(message) = mismatch(&source, &target, &id) {
            // The parts are read one after the other: a coordinator may have written both in between.
            if finding(stores.place(Side::Source).read().await)?.0 != source {
                return Box::pin(self.read_both(stores, ask_target)).await;
            }
            return Err(refused(message));
        }
        let final_there = target.map(|record| record.stage == Stage::Target && is_ours(record));
        let lifted = floor(&source).max(floor(&target).filter(|_| final_there == Found::Is(true)));
        match verdict(stage, Some(final_there)) {
            // Whether the target belongs to it could not be seen.
            Verdict::Act(Phase::Both) if final_there == Found::Nothing => Err(closed(Side::Target, trouble)),
            Verdict::Act(_) if has_forgotten && final_there == Found::Nothing => {
                Err(closed(Side::Target, trouble))
            }
            Verdict::Act(phase) => {
                let mut known = self.known.lock();
                if let (Some(pair), Found::Is(there)) = (&known.pair, &target) {
                    known.is_joined |= pair.is_pair_of(there);
                }
                Ok(Told { phase, is_final: final_there == Found::Is(true), lifted })
            }
            _ => Err(closed(Side::Source, error)),
        }
    }

    /// The right source says that the migration has not started. It may have restarted from a snapshot, which only the
    /// target can show.
    async fn before_start(
        &self,
        stores: &Stores,
        here: &MigrationRecord,
        ask_target: Option<Duration>,
    ) -> Result<Told, BackendError> {
        let there = match ask_target {
            Some(age) => self.read_optional_target(stores, age).await,
            None => Found::Nothing,
        };
        match there {
            Found::Is(there) if here.is_pair_of(&there) && here.is_before(&there) => match there.stage {
                Stage::Target => Ok(self.finished(&there)),
                // Unless a coordinator got that far between the two reads.
                Stage::Draining if stores.place(Side::Source).read().await?.as_ref() == Some(here) => {
                    Err(refused(ROLLED_BACK))
                }
                _ => Ok(Told::SOURCE),
            },
            _ => Ok(Told::SOURCE),
        }
    }

    /// The target's record, at a stage where clients must work without the target.
    async fn read_optional_target(&self, stores: &Stores, age: Duration) -> Found<MigrationRecord> {
        let now = stores.context.now();
        if self.known.lock().target_failure.as_ref().is_some_and(|(_, retry_at)| now < *retry_at) {
            return Found::Nothing;
        }
        let (found, error) =
            match stores.context.timeout_at(now + OPTIONAL_WITHIN, stores.target.peek(age)).await {
                Some(Ok(record)) => (record.map_or(Found::Missing, Found::Is), None),
                Some(Err(e)) => (Found::Nothing, Some(e.without_source())),
                None => {
                    let message = format!("target store: no response within {OPTIONAL_WITHIN:?}");
                    // why: a read changes nothing.
                    let error = BackendError::refusal(ErrorKind::Timeout, "migrate", "phase", message);
                    (Found::Nothing, Some(error))
                }
            };
        self.known.lock().target_failure = error.map(|error| (error, now + OPTIONAL_BACKOFF));
        found
    }

    /// With source and target swapped, a client would lock the real target alone, which does not exclude the source's
    /// clients. An id rules that out without another read.
    pub(super) async fn refuse_exchanged(&self, stores: &Stores) -> Result<(), BackendError> {
        if self.is_paired() || !is_exchanged(stores.place(Side::Source), stores.place(Side::Target)).await? {
            return Ok(());
        }
        Err(refused(
            "the migration between these two stores runs in the other direction; nothing was granted. Exchange `from` and `to` in the URL",
        ))
    }
}
