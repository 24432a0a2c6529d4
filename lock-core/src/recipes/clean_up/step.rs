//! One bounded step of garbage collection, which clients [take by themselves](crate::engine::clean_up).
//!
//! It reads the shared position, continues the walk over leasehold's own records and the walk over free names, and stores
//! the position. It takes no turn: every removal is safe beside other clients and other steps.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::collect::Collection;
use crate::contract::sweep::{Sweep, SweepRequest, SweepScope};
use crate::engine::clean_up::Occasion;
use crate::engine::clean_up::position::{Pace, Position, Walk};
use crate::kit::events;
use crate::kit::kinds::{RecordKind, Removal};
use crate::recipes::periodic::clock::OwnClock;
use crate::{
    BackendError, BootTime, Effect, ErrorKind, FencedStore, LeaseBackend, LeaseClient, LeaseName, Token,
};

const OP: &str = "collect";
/// An exit gives up on a store that takes longer to answer its first request.
const ANSWER_WITHIN: Duration = Duration::from_millis(200);
/// For how long an exit starts work on records, and then on names.
const EXIT_TIMES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(100));
/// The same for a timed step, which nobody waits for.
const TIMER_TIMES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(2));
/// An exit abandons the records that are unfinished by then, so that it can still store its position.
const EXIT_RECORDS_LIMIT: Duration = Duration::from_millis(700);
/// The requests that remove a limit. An abandoned removal would hold up the semaphore's next caller.
const ROUND_TRIPS_PER_RECORD: u32 = 20;
/// The longest round trip with which they fit into an exit.
const NEAR: Duration = Duration::from_millis(25);
/// Few, so that the user's calls find a connection.
const RECORDS_AT_ONCE: usize = 4;
/// The records that a step examines.
const RECORDS_MAX: usize = 512;
/// The pages that a step reads in each walk.
const PAGES_MAX: usize = 8;
/// A store with no more pages and records than this needs no stored position.
const SMALL: usize = 16;
/// Between two steps of a pass. A step that has removed something is followed sooner, to keep up with a busy fleet.
const PAUSE: Duration = Duration::from_secs(2);
const SHORT_PAUSE: Duration = Duration::from_millis(50);
/// A timer leaves a pass to another client that has stepped within this time.
const TURN: Duration = Duration::from_secs(10);

/// Whether a store's names may be held in another store too.
type IsMigrating = for<'a> fn(&'a dyn LeaseBackend) -> BoxFuture<'a, Result<bool, BackendError>>;

/// Returns the time until the next step.
pub(crate) async fn step(
    client: &LeaseClient,
    position: &mut Position,
    pace: Pace,
    occasion: Occasion,
    is_migrating: IsMigrating,
) -> Duration {
    let Some(sweep) = client.backend().facets().sweep else { return pace.rest_min };
    let step = Step {
        client,
        sweep,
        pace,
        occasion,
        is_migrating,
        began: client.now(),
        unix_ms: client.0.watchdog.context().clock().unix_micros() / 1_000,
        round_trip: Duration::MAX,
        visited: 0,
        removed: 0,
        must_save: false,
    };
    step.take(position).await
}

/// Where the position is stored. Its key is the backend's name, because PostgreSQL's modes have separate tables.
pub(super) fn place_of_position(client: &LeaseClient) -> Option<(&dyn FencedStore, LeaseName, &'static str)> {
    let facets = client.backend().facets();
    let values = facets.fenced.filter(|_| facets.sweep.is_some_and(|sweep| sweep.scope().is_complete()))?;
    let name = LeaseName::new([LeaseName::RESERVED, RecordKind::CleanUp.prefix()].concat()).ok()?;
    Some((values, name, client.profile().name))
}

struct Step<'a> {
    client: &'a LeaseClient,
    sweep: &'a dyn Sweep,
    pace: Pace,
    occasion: Occasion,
    is_migrating: IsMigrating,
    began: BootTime,
    unix_ms: u64,
    /// Of the fastest request so far.
    round_trip: Duration,
    /// Pages and records.
    visited: usize,
    removed: u64,
    must_save: bool,
}

impl<'a> Step<'a> {
    async fn take(mut self, position: &mut Position) -> Duration {
        let (pace, unix_ms) = (self.pace, self.unix_ms);
        if !self.load(position).await {
            return pace.rest_min;
        }
        let loaded = position.clone();
        let until_ms = if pace == Pace::NORMAL { position.plausible_until_ms(unix_ms) } else { u64::MAX };
        let (for_records, for_names) = if self.occasion == Occasion::Exit { EXIT_TIMES } else { TIMER_TIMES };
        let Position { records, names, .. } = position;
        if self.can_remove_records(records).await && self.resume(records) {
            let collection = Collection::new(pace.age, OwnClock::NeedsWitness, until_ms);
            let walked = self.walk_records(records, names, &collection, self.began + for_records).await;
            self.conclude(records, walked);
            // Only a stored reading lets a later process believe this clock.
            self.must_save |= until_ms < unix_ms && collection.time.initialized();
        }
        if self.resume(names) {
            let walked = self.walk_names(names, self.client.now() + for_names).await;
            self.conclude(names, walked);
        }
        let rest = records.rest_left(unix_ms, pace).min(names.rest_left(unix_ms, pace));
        if *position != loaded && (self.must_save || self.visited > SMALL) {
            self.save(position).await;
        }
        rest.max(if self.removed > 0 { SHORT_PAUSE } else { PAUSE })
    }

    fn place(&self) -> Option<(&'a dyn FencedStore, LeaseName, &'static str)> {
        place_of_position(self.client).filter(|_| self.pace == Pace::NORMAL)
    }

    /// Adopts the stored position. False if the store does not answer, or another client is at work.
    async fn load(&mut self, position: &mut Position) -> bool {
        let Some((values, name, key)) = self.place() else { return true };
        let (client, until) = (self.client, self.at_exit(ANSWER_WITHIN));
        let found = match client.by(until, self.ask(values.get(&name, key))).await {
            Some(Ok(found)) => found,
            // A login with permissions for leases only still removes free names.
            Some(Err(error)) if !error.is_retryable() => None,
            _ => return false,
        };
        self.must_save = found.is_some();
        let stored = found.and_then(|found| serde_json::from_slice::<Position>(&found.value).ok());
        let Some(stored) = stored.filter(|stored| !position.is_unsaved && stored != position) else {
            return true;
        };
        *position = stored;
        let is_under_way = |walk: &Walk| !walk.is_resting && walk.since_step(self.unix_ms) < TURN;
        self.occasion != Occasion::Timer
            || !(is_under_way(&position.records) || is_under_way(&position.names))
    }

    async fn save(&mut self, position: &mut Position) {
        let (Some((values, name, key)), Ok(text)) = (self.place(), serde_json::to_vec(position)) else {
            return;
        };
        let saved = self.ask(values.put(&name, key, &text, Token::FIRST)).await;
        position.is_unsaved = !saved.is_ok_and(|fenced| fenced.accepted().is_ok());
    }

    /// False at an exit whose store is too far away to finish a removal.
    async fn can_remove_records(&mut self, walk: &Walk) -> bool {
        let Some((values, name, key)) = self.place().filter(|_| self.occasion == Occasion::Exit) else {
            return true;
        };
        if self.round_trip > NEAR && walk.rest_left(self.unix_ms, self.pace).is_zero() {
            // The first request may have included a login or the preparation of a statement.
            let _ = self.ask(values.get(&name, key)).await;
        }
        self.round_trip <= NEAR
    }

    /// Whether `walk` is due.
    fn resume(&self, walk: &mut Walk) -> bool {
        if self.occasion == Occasion::Busy {
            walk.shorten_rest(self.pace);
        }
        let is_due = walk.rest_left(self.unix_ms, self.pace).is_zero();
        if is_due {
            (walk.is_resting, walk.unix_ms) = (false, self.unix_ms);
        }
        is_due
    }

    fn conclude(&mut self, walk: &mut Walk, walked: Result<(), BackendError>) {
        // Also after an error, so that the next process does not repeat it.
        self.must_save |= !walk.is_resting;
        let Err(error) = walked else { return };
        events::clean_up_failed(self.client.profile().name, &error);
        if error.is_retryable() || error.kind() == ErrorKind::PermissionDenied {
            walk.rest(self.pace);
        } else {
            // The cursor may be the cause.
            walk.turn_page(None, self.pace);
        }
    }

    async fn walk_names(&mut self, walk: &mut Walk, until: BootTime) -> Result<(), BackendError> {
        // A quorum works without one of its nodes, and no earlier request has shown that they all answer.
        let limit = if self.sweep.scope() == SweepScope::Composite {
            self.at_exit(ANSWER_WITHIN)
        } else {
            BootTime::MAX
        };
        for _ in 0..PAGES_MAX {
            let request =
                SweepRequest { cursor: walk.cursor.clone(), age: self.pace.age, until, is_node: false };
            let Some(page) = self.client.by(limit, self.ask(self.sweep.remove_free_names(&request))).await
            else {
                break;
            };
            let page = page?;
            self.count(walk, page.found);
            walk.turn_page(page.next, self.pace);
            if walk.is_resting || self.client.now() >= until {
                break;
            }
        }
        Ok(())
    }

    async fn walk_records(
        &mut self,
        walk: &mut Walk,
        names: &mut Walk,
        collection: &Collection,
        until: BootTime,
    ) -> Result<(), BackendError> {
        let can_go = |record: &LeaseName| {
            RecordKind::of(record)
                .is_some_and(|kind| !matches!(kind.removal(), Removal::AsLease | Removal::Never))
        };
        for _ in 0..PAGES_MAX {
            let mut page = self.ask(self.sweep.reserved_names(&walk.cursor)).await?;
            self.count(walk, 0);
            page.found.retain(|record| can_go(record) && record.as_str() > walk.after.as_str());
            page.found.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
            // One store of a migration cannot tell whether a name is free.
            if !page.found.is_empty() && self.ask((self.is_migrating)(&**self.client.backend())).await? {
                walk.rest(self.pace);
                break;
            }
            if !self.examine(page.found, walk, collection, until).await? {
                break;
            }
            // Removals leave the free names of their own leases.
            names.is_resting &= !(page.next.is_none() && walk.has_removed);
            walk.turn_page(page.next, self.pace);
            if walk.is_resting || self.client.now() >= until {
                break;
            }
        }
        Ok(())
    }

    /// Removes those of the sorted `records` that are unused. Returns whether it had the time for all.
    async fn examine(
        &mut self,
        records: Vec<LeaseName>,
        walk: &mut Walk,
        collection: &Collection,
        until: BootTime,
    ) -> Result<bool, BackendError> {
        let (client, limit) = (self.client, self.at_exit(EXIT_RECORDS_LIMIT));
        let (mut records, mut running, mut failure) = (records.into_iter(), FuturesUnordered::new(), None);
        // The first ones start however long the listing took, so that every step makes progress.
        let mut has_time = true;
        loop {
            while has_time
                && running.len() < RECORDS_AT_ONCE
                && limit.since(client.now()) / ROUND_TRIPS_PER_RECORD > self.round_trip
                && let Some(record) = records.next()
            {
                // Also if it fails, so that no record stops the walk for good.
                record.as_str().clone_into(&mut walk.after);
                running.push(client.by(limit, client.collect_record(record, collection)).boxed());
            }
            match running.next().await {
                Some(Some(Ok(removed))) => self.count(walk, removed),
                Some(Some(Err(error)))
                    if error.is_retryable() || error.kind() == ErrorKind::PermissionDenied =>
                {
                    failure = Some(error)
                }
                Some(_) => self.count(walk, 0),
                None => return failure.map_or(Ok(records.len() == 0), Err),
            }
            has_time = failure.is_none() && client.now() < until && self.visited < RECORDS_MAX;
        }
    }

    fn count(&mut self, walk: &mut Walk, removed: u64) {
        (self.visited, self.removed) = (self.visited + 1, self.removed + removed);
        walk.has_removed |= removed > 0;
    }

    /// A deadline that only a step at an exit has.
    fn at_exit(&self, limit: Duration) -> BootTime {
        if self.occasion == Occasion::Exit { self.began + limit } else { BootTime::MAX }
    }

    async fn ask<T>(&mut self, request: BoxFuture<'_, Result<T, BackendError>>) -> Result<T, BackendError> {
        let sent_at = self.client.now();
        let answer = self.client.bounded(OP, Effect::Unknown, request).await;
        self.round_trip = self.round_trip.min(self.client.now().since(sent_at));
        answer
    }
}
