//! The watchdog's decisions, without threads, clocks or I/O: `step(event, now) → actions`.
//!
//! Every held lease is an entry, and every entry has exactly one timer, kept sorted in its group
//! (one group per client). The timer is the earliest of: the next renewal, the warning, the look for progress, the
//! end. A
//! due renewal takes along what else of its group is due within a quarter interval, so that ten
//! thousand leases are renewed in a few calls. Jitter is drawn for each anchor, not for each lease: leases that one
//! call renewed, or that the store keeps alive by one shared thing (an etcd lease, a session), have one anchor, and
//! stay together in the next call. A renewal in flight leaves the timer at the end of
//! the lease: a call that hangs delays nobody's loss, its own included.

use std::collections::BTreeSet;
use std::sync::Arc as StdArc;
use std::time::Duration;

use super::io::Lanes;
use crate::engine::cell::{Extended, LeaseCell};
use crate::engine::measured::Measured;
use crate::kit::backoff::Backoff;
use crate::types::rng::SharedJitter;
use crate::types::sync::Arc;
use crate::{BootTime, EndReason, LeaseBackend, LeaseState, LostCause, OwnerId};

/// Most leases that one step ends or renews: the lock is free again after so many. No fewer than the largest batch that a
/// store on a server takes (PostgreSQL), or no batch would ever be full.
pub(crate) const LEASES_PER_STEP_MAX: usize = 1_000;
/// First pause after a failed renewal; it doubles up to a quarter of the interval.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
/// Jitter of renewals, in percent of the interval: only ever earlier.
const RENEW_JITTER_PERCENT: u32 = 10;
/// A clock thread that comes so late was paused: scheduling alone does not take so long.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(250);

/// Names an entry; the generation tells a reused slot apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    index: u32,
    generation: u32,
}

/// What happens to the watchdog.
pub(crate) enum Event {
    /// Time has passed.
    Tick,
    /// The store renewed.
    Renewed { key: Key, from: BootTime, anchor: BootTime, granted: Duration },
    /// The store says that the grant is gone.
    Gone { key: Key, cause: LostCause },
    /// No answer, or an unknown one.
    Failed { key: Key },
    /// The holder changed ttl and deadline.
    Replan { key: Key },
}

/// What the watchdog's shell is to do.
pub(crate) enum Action {
    /// Tell everybody that the lease is over.
    End { cell: Arc<LeaseCell>, state: LeaseState },
    /// End the lease because its time is over.
    EndDue { cell: Arc<LeaseCell>, paused: Option<Duration> },
    /// Warn, or take the warning back.
    Risk { cell: Arc<LeaseCell>, risk: Option<(BootTime, Duration)> },
    /// Announce the limit of the lease.
    NearLimit { cell: Arc<LeaseCell> },
    /// Renew these, in one call.
    Renew(Batch),
}

/// Renewals of one call.
pub(crate) struct Batch {
    pub(crate) backend: StdArc<dyn LeaseBackend>,
    pub(crate) lanes: StdArc<Lanes>,
    pub(crate) items: Vec<(Key, Arc<LeaseCell>)>,
}

struct Entry {
    cell: Arc<LeaseCell>,
    group: u32,
    generation: u32,
    /// This entry's one timer, as it stands in its group.
    timer: BootTime,
    /// When the next renewal is due; MAX while one is in flight and for a fixed lease.
    due: BootTime,
    /// When to warn if no renewal succeeded; MAX once warned.
    warn: BootTime,
    /// When to look whether the work went on; MAX where nobody asks.
    progress: BootTime,
    /// When to announce the limit of the lease; MAX without one, and afterwards.
    announce: BootTime,
    first_failure: Option<BootTime>,
    failures: u32,
}

impl Entry {
    /// Whether no progress was reported for too long; otherwise plans the next look. Time in which nothing ran is
    /// nobody's fault.
    fn hangs(&mut self, now: BootTime, paused: Option<Duration>) -> bool {
        let due = self.cell.progress_due();
        self.progress = if due > now { due } else { due + paused.unwrap_or_default() };
        self.progress <= now
    }
}

/// The leases of one client.
pub(crate) struct Group {
    backend: StdArc<dyn LeaseBackend>,
    lanes: StdArc<Lanes>,
    /// Read once, outside the lock: a backend's code is not run under it.
    batch_max: usize,
    timers: BTreeSet<(BootTime, u32)>,
}

/// The leases of one watchdog.
pub(crate) struct State {
    /// How late steps are.
    lag: StdArc<Measured>,
    entries: Vec<Option<Entry>>,
    free: Vec<(u32, u32)>,
    groups: Vec<Option<Group>>,
    free_groups: Vec<u32>,
    /// The earliest timer of each group that has one.
    heads: BTreeSet<(BootTime, u32)>,
    jitter: SharedJitter,
    held: usize,
    /// Counts the ticks, so that each due group comes first in turn.
    ticks: usize,
    pub(crate) renewals_sent: u64,
    pub(crate) batches_sent: u64,
}

impl Group {
    pub(crate) fn new(backend: StdArc<dyn LeaseBackend>, lanes: StdArc<Lanes>) -> Self {
        let batch_max = backend.profile().batch_max.max(1);
        Group { backend, lanes, batch_max, timers: BTreeSet::new() }
    }
}

impl State {
    pub(crate) fn new(jitter: SharedJitter, lag: StdArc<Measured>) -> Self {
        State {
            lag,
            entries: Vec::new(),
            free: Vec::new(),
            groups: Vec::new(),
            free_groups: Vec::new(),
            heads: BTreeSet::new(),
            jitter,
            held: 0,
            ticks: 0,
            renewals_sent: 0,
            batches_sent: 0,
        }
    }

    pub(crate) fn held(&self) -> usize {
        self.held
    }

    /// How the held leases stand, by the kind of their stores. Marks the `elections` that one of them leads.
    #[cfg(feature = "metrics")]
    pub(crate) fn standing(
        &self,
        now: BootTime,
        elections: &mut std::collections::BTreeMap<crate::LeaseName, bool>,
    ) -> std::collections::BTreeMap<&'static str, crate::metrics::Standing> {
        let mut all = std::collections::BTreeMap::<_, crate::metrics::Standing>::new();
        for entry in self.entries.iter().flatten().filter(|entry| !entry.cell.name.is_reserved()) {
            let Some(deadline) = entry.cell.deadline() else { continue };
            let standing = all.entry(entry.cell.backend).or_default();
            let left = deadline.since(now);
            if let Some(is_led) = elections.get_mut(&entry.cell.name.given()) {
                *is_led |= !left.is_zero();
            }
            standing.held += 1;
            standing.failures = standing.failures.max(entry.failures);
            standing.least_remaining = Some(standing.least_remaining.map_or(left, |least| least.min(left)));
        }
        all
    }

    pub(crate) fn holds(&self, group: u32, name: &crate::LeaseName) -> bool {
        let mut own = self.entries.iter().flatten().filter(|entry| entry.group == group);
        own.any(|entry| entry.cell.name == *name && entry.cell.deadline().is_some())
    }

    pub(crate) fn add_group(&mut self, group: Group) -> u32 {
        let index = self.free_groups.pop().unwrap_or_else(|| {
            self.groups.push(None);
            self.groups.len() as u32 - 1
        });
        self.groups[index as usize] = Some(group);
        index
    }

    #[must_use = "dropped outside the lock"]
    pub(crate) fn remove_group(&mut self, group: u32) -> Option<Group> {
        debug_assert!(self.groups[group as usize].as_ref().is_some_and(|g| g.timers.is_empty()));
        let removed = self.groups[group as usize].take()?;
        self.free_groups.push(group);
        Some(removed)
    }

    /// Takes over a fresh grant whose anchor is `anchor`.
    pub(crate) fn add(&mut self, group: u32, cell: Arc<LeaseCell>, anchor: BootTime) -> Key {
        let (index, generation) = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            (self.entries.len() as u32 - 1, 0)
        });
        let (progress, announce) = (cell.progress_due(), cell.announced_at());
        let mut entry = Entry {
            cell,
            group,
            generation,
            timer: BootTime::MAX,
            due: BootTime::MAX,
            warn: BootTime::MAX,
            progress,
            announce,
            first_failure: None,
            failures: 0,
        };
        let measured = self.measured(group);
        plan_next(&mut entry, anchor, &self.jitter, measured);
        let key = Key { index, generation };
        if let Some(timer) = timer_of(&entry) {
            entry.timer = timer;
        }
        self.set_timer(group, index, BootTime::MAX, entry.timer);
        self.entries[index as usize] = Some(entry);
        self.held += 1;
        key
    }

    /// Forgets an entry; none when it was forgotten before.
    #[must_use = "dropped outside the lock"]
    pub(crate) fn remove(&mut self, key: Key) -> Option<Arc<LeaseCell>> {
        let slot = self.entries.get_mut(key.index as usize)?;
        let entry = slot.take_if(|entry| entry.generation == key.generation)?;
        self.set_timer(entry.group, key.index, entry.timer, BootTime::MAX);
        self.free.push((key.index, key.generation.wrapping_add(1)));
        self.held -= 1;
        Some(entry.cell)
    }

    /// Has the lease of this owner renewed in the next step, unless a renewal is under way or none is to be made.
    pub(crate) fn renew_soon(&mut self, owner: OwnerId, now: BootTime) {
        // Asked once a lease, when it seems to be gone: no index is kept for that.
        let is_its = |entry: &Option<Entry>| entry.as_ref().is_some_and(|entry| entry.cell.owner == owner);
        let Some(index) = self.entries.iter().position(is_its) else { return };
        let due =
            self.entries[index].as_mut().map(|entry| &mut entry.due).filter(|due| **due != BootTime::MAX);
        if let Some(due) = due {
            *due = now.min(*due);
            self.rearm(index as u32);
        }
    }

    /// When the next step is due. However many clients there are, it is one look.
    pub(crate) fn next_wake(&self) -> BootTime {
        self.heads.first().map_or(BootTime::MAX, |(at, _)| *at)
    }

    /// Every entry that is not over has its one timer, no group has another, and each group's earliest one
    /// is where the next wake is looked up.
    pub(crate) fn check_timers(&self) {
        let timers: usize = self.groups.iter().flatten().map(|g| g.timers.len()).sum();
        let live = self.entries.iter().flatten().filter(|e| e.timer != BootTime::MAX).count();
        assert_eq!(timers, live, "every held entry has exactly one timer");
        let heads = (0..).zip(&self.groups).filter_map(|(g, group)| head(group.as_ref(), g));
        let known =
            heads.inspect(|head| assert!(self.heads.contains(head), "a client's earliest timer is lost"));
        assert_eq!(known.count(), self.heads.len(), "every client with a timer has one earliest");
        for (index, entry) in self.entries.iter().enumerate() {
            let Some(entry) = entry else { continue };
            let group = self.groups[entry.group as usize].as_ref();
            let set = entry.timer == BootTime::MAX
                || group.is_some_and(|g| g.timers.contains(&(entry.timer, index as u32)));
            assert!(set, "the timer of {:?} is lost", entry.cell);
        }
    }

    /// One decision, after nothing had run for `late`.
    /// Adds what is to be done to `actions`, for after the lock: signals wake code of the user.
    pub(crate) fn step(&mut self, event: Event, now: BootTime, late: Duration, actions: &mut Vec<Action>) {
        let paused = (late >= PAUSE_MIN).then_some(late);
        match event {
            Event::Tick => self.tick(now, paused, actions),
            Event::Renewed { key, from, anchor, granted } => {
                // A backend that anchors a grant in the future is not believed (I3).
                let anchor = anchor.min(now);
                let Some(entry) = find(&mut self.entries, key) else { return };
                let cell = Arc::clone(&entry.cell);
                match cell.extend(from, anchor, granted, now) {
                    Extended::Yes => self.renewed(key, anchor, cell, actions),
                    Extended::Superseded => self.renew_again(key, now),
                    Extended::Due => {
                        self.rest(key.index);
                        actions.push(Action::EndDue { cell, paused });
                    }
                    Extended::Over => self.rest(key.index),
                }
            }
            Event::Gone { key, cause } => {
                if let Some(entry) = find(&mut self.entries, key) {
                    let cell = Arc::clone(&entry.cell);
                    self.rest(key.index);
                    // After the deadline, the grant is gone because the time ran out. The cause must not depend on
                    // which thread runs first after a pause.
                    actions.push(if cell.deadline().is_some_and(|deadline| now >= deadline) {
                        Action::EndDue { cell, paused }
                    } else {
                        Action::End { cell, state: LeaseState::Lost(cause) }
                    });
                }
            }
            Event::Failed { key } => self.failed(key, now, actions),
            Event::Replan { key } => {
                let group = find(&mut self.entries, key).map(|entry| entry.group);
                let measured = group.map(|group| self.measured(group)).unwrap_or_default();
                if let Some(entry) = find(&mut self.entries, key) {
                    // A `max_hold` may have started.
                    entry.cell.shorten(entry.cell.hard_end());
                    if now < entry.cell.announced_at() {
                        entry.announce = entry.cell.announced_at();
                    }
                    plan_next(entry, now, &self.jitter, measured);
                    self.rearm(key.index);
                }
            }
        }
    }

    /// Moves the timer of an entry within its group; MAX is none.
    fn set_timer(&mut self, group: u32, index: u32, old: BootTime, new: BootTime) {
        if old == new {
            return;
        }
        let before = head(self.groups[group as usize].as_ref(), group);
        // A client removes its group when its last guard is gone.
        let timers = &mut self.groups[group as usize].as_mut().expect("a group outlives its entries").timers;
        timers.remove(&(old, index));
        if new != BootTime::MAX {
            timers.insert((new, index));
        }
        let after = head(self.groups[group as usize].as_ref(), group);
        if before != after {
            if let Some(before) = before {
                self.heads.remove(&before);
            }
            self.heads.extend(after);
        }
    }

    /// Gives the entry the timer that its fields ask for.
    fn rearm(&mut self, index: u32) {
        let Some(entry) = self.entries[index as usize].as_mut() else { return };
        let (group, old, new) = (entry.group, entry.timer, timer_of(entry).unwrap_or(BootTime::MAX));
        entry.timer = new;
        self.set_timer(group, index, old, new);
    }

    /// Takes the timer of an entry that is over; the entry itself waits for its guard.
    fn rest(&mut self, index: u32) {
        let Some(entry) = self.entries[index as usize].as_mut() else { return };
        let (group, old) = (entry.group, entry.timer);
        entry.timer = BootTime::MAX;
        entry.due = BootTime::MAX;
        entry.warn = BootTime::MAX;
        entry.progress = BootTime::MAX;
        entry.announce = BootTime::MAX;
        self.set_timer(group, index, old, BootTime::MAX);
    }

    fn tick(&mut self, now: BootTime, paused: Option<Duration>, actions: &mut Vec<Action>) {
        let mut budget = LEASES_PER_STEP_MAX;
        // Each due group comes first in turn: one with many leases must not use up every step.
        self.ticks = self.ticks.wrapping_add(1);
        let mut due_groups: Vec<u32> =
            self.heads.range(..=(now, u32::MAX)).take(budget).map(|&(_, group)| group).collect();
        if !due_groups.is_empty() {
            let first = self.ticks % due_groups.len();
            due_groups.rotate_left(first);
        }
        for g in due_groups {
            let mut due: Vec<u32> = Vec::new();
            while budget > 0 {
                let Some(group) = &self.groups[g as usize] else { break };
                let Some(&(at, index)) = group.timers.first() else { break };
                if at > now {
                    break;
                }
                budget -= 1;
                let Some(entry) = self.entries[index as usize].as_mut() else { break };
                let cell = Arc::clone(&entry.cell);
                match cell.deadline() {
                    // Released, or ended by a check, and about to be removed.
                    None => self.rest(index),
                    Some(deadline) if now >= deadline => {
                        self.rest(index);
                        actions.push(Action::EndDue { cell, paused });
                    }
                    Some(_) if now >= entry.progress && entry.hangs(now, paused) => {
                        self.rest(index);
                        let state = LeaseState::Ended(EndReason::NoProgress);
                        actions.push(Action::End { cell, state });
                    }
                    Some(deadline) => {
                        if now >= entry.warn {
                            entry.warn = BootTime::MAX;
                            let (cell, risk) = (Arc::clone(&cell), Some((deadline, deadline.since(now))));
                            actions.push(Action::Risk { cell, risk });
                        }
                        if now >= entry.announce {
                            entry.announce = BootTime::MAX;
                            actions.push(Action::NearLimit { cell });
                        }
                        if now >= entry.due {
                            entry.due = BootTime::MAX;
                            due.push(index);
                        }
                        self.rearm(index);
                    }
                }
            }
            if let Some(&first) = due.first() {
                let early = self.take_along(g, first, now, budget);
                budget -= early.len();
                due.extend(early);
                self.batch(g, due, actions);
            }
        }
    }

    /// What else of the group is to be renewed within a quarter interval. What is due at one moment, and so has one
    /// anchor, is taken as a whole where it fits.
    fn take_along(&mut self, g: u32, first: u32, now: BootTime, budget: usize) -> Vec<u32> {
        let (Some(entry), Some(group)) = (&self.entries[first as usize], &self.groups[g as usize]) else {
            return Vec::new();
        };
        let horizon = now + entry.cell.plan.interval(entry.cell.believed()) / 4;
        let due_of = |index: u32| self.entries[index as usize].as_ref().map_or(BootTime::MAX, |e| e.due);
        let mut early: Vec<u32> = group
            .timers
            .range(..=(horizon, u32::MAX))
            .map(|&(_, index)| index)
            .filter(|&index| due_of(index) <= horizon)
            .take(budget + 1)
            .collect();
        if early.len() > budget {
            let cut = early.pop().map(due_of);
            let whole = early.iter().rposition(|&index| Some(due_of(index)) != cut);
            early.truncate(whole.map_or(budget, |last| last + 1));
        }
        for &index in &early {
            if let Some(entry) = self.entries[index as usize].as_mut() {
                entry.due = BootTime::MAX;
            }
            self.rearm(index);
        }
        early
    }

    fn batch(&mut self, g: u32, due: Vec<u32>, actions: &mut Vec<Action>) {
        let Some(group) = &self.groups[g as usize] else { return };
        let (backend, lanes) = (StdArc::clone(&group.backend), StdArc::clone(&group.lanes));
        for part in due.chunks(group.batch_max) {
            let items = part
                .iter()
                .filter_map(|&index| {
                    let entry = self.entries[index as usize].as_ref()?;
                    Some((Key { index, generation: entry.generation }, Arc::clone(&entry.cell)))
                })
                .collect::<Vec<_>>();
            self.renewals_sent += items.len() as u64;
            self.batches_sent += 1;
            actions.push(Action::Renew(Batch {
                backend: StdArc::clone(&backend),
                lanes: StdArc::clone(&lanes),
                items,
            }));
        }
    }

    fn renewed(&mut self, key: Key, anchor: BootTime, cell: Arc<LeaseCell>, actions: &mut Vec<Action>) {
        let Some(group) = find(&mut self.entries, key).map(|entry| entry.group) else { return };
        let measured = self.measured(group);
        let Some(entry) = find(&mut self.entries, key) else { return };
        entry.failures = 0;
        entry.first_failure = None;
        plan_next(entry, anchor, &self.jitter, measured);
        self.rearm(key.index);
        actions.push(Action::Risk { cell, risk: None });
    }

    /// What calls of this client take, and how late steps are.
    fn measured(&self, group: u32) -> (Duration, Duration) {
        let trips = |group: &Group| group.lanes.trips.p99();
        (self.groups[group as usize].as_ref().map(trips).unwrap_or_default(), self.lag.p99())
    }

    /// The reply says nothing about the deadline as it is now: asks again at once.
    fn renew_again(&mut self, key: Key, now: BootTime) {
        let Some(entry) = find(&mut self.entries, key) else { return };
        if is_renewable(&entry.cell) {
            entry.due = now;
        }
        self.rearm(key.index);
    }

    fn failed(&mut self, key: Key, now: BootTime, actions: &mut Vec<Action>) {
        let Some(entry) = find(&mut self.entries, key) else { return };
        let cell = Arc::clone(&entry.cell);
        let Some(deadline) = cell.deadline() else { return self.rest(key.index) };
        let first = *entry.first_failure.get_or_insert(now);
        let pause_max = cell.plan.interval(cell.believed()) / 4;
        let pause = Backoff::new(RETRY_PAUSE_MIN, pause_max).after(entry.failures.min(16));
        entry.failures = entry.failures.saturating_add(1);
        // One call that failed is tried again as one.
        let retry = now + self.jitter.shorten(pause, 50, now);
        // The last try is made when the budget is over: there is a second one, however short it is.
        let last = first + cell.plan.retry_budget();
        entry.due = if now < last { retry.min(last) } else { BootTime::MAX };
        entry.warn = BootTime::MAX;
        self.rearm(key.index);
        actions.push(Action::Risk { cell, risk: Some((deadline, deadline.since(now))) });
    }
}

/// The earliest timer of a group.
fn head(group: Option<&Group>, index: u32) -> Option<(BootTime, u32)> {
    group?.timers.first().map(|&(at, _)| (at, index))
}

fn find(entries: &mut [Option<Entry>], key: Key) -> Option<&mut Entry> {
    entries.get_mut(key.index as usize)?.as_mut().filter(|e| e.generation == key.generation)
}

/// Plans the next renewal after an acknowledged one: an interval after its anchor, a little early.
fn plan_next(
    entry: &mut Entry,
    anchor: BootTime,
    jitter: &SharedJitter,
    (round_trip, lag): (Duration, Duration),
) {
    let cell = &entry.cell;
    let deadline = cell.deadline().unwrap_or(BootTime::ZERO);
    let interval = cell.plan.derive(cell.believed(), round_trip, lag).interval;
    let renewable = is_renewable(cell);
    entry.due = if renewable {
        anchor + jitter.shorten(interval, RENEW_JITTER_PERCENT, anchor)
    } else {
        BootTime::MAX
    };
    entry.warn = if renewable { deadline.before(cell.believed() / 4).max(anchor) } else { BootTime::MAX };
}

/// Whether the watchdog renews it: not a fixed one, and not beyond its business end.
fn is_renewable(cell: &LeaseCell) -> bool {
    cell.plan.auto_renew && cell.deadline().is_some_and(|deadline| deadline < cell.hard_end())
}

fn timer_of(entry: &Entry) -> Option<BootTime> {
    Some(entry.cell.deadline()?.min(entry.due).min(entry.warn).min(entry.progress).min(entry.announce))
}

#[cfg(test)]
pub(crate) mod testing {
    use crate::{
        AcquireRequest, Attempt, BackendError, Facets, Inspection, LeaseBackend, LeaseName, Profile,
        ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
    };

    /// Only its profile is looked at: the step itself never calls a backend.
    #[derive(Debug)]
    pub(crate) struct ProfileOnly(Profile);

    impl ProfileOnly {
        pub(crate) fn new() -> Self {
            ProfileOnly(Profile::new("test"))
        }
    }

    #[async_trait]
    impl LeaseBackend for ProfileOnly {
        fn profile(&self) -> &Profile {
            &self.0
        }
        async fn acquire(&self, _: &AcquireRequest) -> Result<Attempt, BackendError> {
            unreachable!("the step makes no calls")
        }
        async fn renew(&self, _: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
            unreachable!("the step makes no calls")
        }
        async fn release(&self, _: &ReleaseRequest) -> Result<Released, BackendError> {
            unreachable!("the step makes no calls")
        }
        async fn inspect(&self, _: &LeaseName) -> Result<Inspection, BackendError> {
            unreachable!("the step makes no calls")
        }
        async fn waiter(&self, _: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
            unreachable!("the step makes no calls")
        }
        fn facets(&self) -> Facets<'_> {
            Facets::default()
        }
        async fn close(&self) {}
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::testing::ProfileOnly;
    use super::*;
    use crate::engine::cell::Due;
    use crate::engine::settings::Settings;
    use crate::{Claim, EndReason, LeaseName, OwnerId, Token, deadline};

    const TTL: Duration = Duration::from_secs(30);
    const START: BootTime = BootTime::from_nanos(1_000_000_000_000);

    struct World {
        state: State,
        group: u32,
        now: BootTime,
        actions: Vec<Action>,
        steps: u64,
    }

    impl World {
        fn new(seed: u64) -> Self {
            let state = State::new(SharedJitter::with_seed(seed), StdArc::default());
            let mut world = World { state, group: 0, now: START, actions: Vec::new(), steps: 0 };
            world.group = world.add_group();
            world
        }

        /// Another client.
        fn add_group(&mut self) -> u32 {
            let lanes = StdArc::new(Lanes::new(Duration::from_secs(5)));
            self.state.add_group(Group::new(StdArc::new(ProfileOnly::new()), lanes))
        }

        fn hold(&mut self, settings: &Settings) -> (Key, Arc<LeaseCell>) {
            self.hold_since(self.now, settings)
        }

        /// A grant whose countdown began at `anchor`.
        fn hold_since(&mut self, anchor: BootTime, settings: &Settings) -> (Key, Arc<LeaseCell>) {
            let name: LeaseName = "n".parse().expect("legal");
            let token = Token::new(1).expect("legal");
            let until = deadline::valid_until(anchor, settings.ttl, settings.ttl, Duration::from_millis(1));
            let hard = settings.max_hold.map_or(BootTime::MAX, |d| self.now + d);
            let cell = Arc::new(LeaseCell::new(
                Claim::new(name, OwnerId::random(), Some(token)),
                token,
                settings.plan(),
                ("model", Duration::from_millis(1)),
                settings.ttl,
                self.now,
                (hard, EndReason::MaxHold),
                until,
            ));
            (self.state.add(self.group, Arc::clone(&cell), anchor), cell)
        }

        /// Goes to the next wake and makes the step; returns the keys to renew.
        fn wake(&mut self) -> Vec<(Key, BootTime)> {
            self.now = self.now.max(self.state.next_wake());
            self.tick(Duration::ZERO)
        }

        fn tick(&mut self, late: Duration) -> Vec<(Key, BootTime)> {
            self.state.step(Event::Tick, self.now, late, &mut self.actions);
            self.check();
            let mut renew = Vec::new();
            for action in std::mem::take(&mut self.actions) {
                match action {
                    Action::Renew(batch) => renew
                        .extend(batch.items.iter().filter_map(|(key, cell)| Some((*key, cell.deadline()?)))),
                    Action::EndDue { cell, paused } => {
                        assert_ne!(cell.end_if_due(self.now, paused), Due::NotYet)
                    }
                    Action::End { cell, state } => assert!(cell.end(state)),
                    Action::Risk { cell, risk } => _ = cell.set_at_risk(risk),
                    Action::NearLimit { cell } => assert!(cell.announce_limit().is_some()),
                }
            }
            renew
        }

        fn answer(&mut self, event: Event) {
            self.state.step(event, self.now, Duration::ZERO, &mut self.actions);
            for action in std::mem::take(&mut self.actions) {
                match action {
                    Action::EndDue { cell, paused } => {
                        assert_ne!(cell.end_if_due(self.now, paused), Due::NotYet)
                    }
                    Action::End { cell, state } => assert!(cell.end(state)),
                    Action::Risk { cell, risk } => _ = cell.set_at_risk(risk),
                    _ => unreachable!("an answer orders no renewal by itself"),
                }
            }
            self.check();
        }

        /// Looks at every entry: for many of them, only now and then.
        fn check(&mut self) {
            self.steps += 1;
            if self.steps.is_multiple_of(self.state.held().max(1) as u64) {
                self.state.check_timers();
            }
        }
    }

    #[test]
    #[ignore = "a minute of CPU time: `cargo xtask test long`"]
    fn a_year_of_renewals_loses_nothing_and_renews_three_times_a_ttl() {
        let mut world = World::new(7);
        let (_, cell) = world.hold(&Settings::new());
        let year = START + Duration::from_secs(365 * 24 * 3600);
        let mut renewals = 0u64;
        while world.now < year {
            for (key, from) in world.wake() {
                assert!(world.now < from, "renewed before the deadline");
                renewals += 1;
                let (anchor, granted) = (world.now, TTL);
                world.now = world.now + Duration::from_millis(3);
                world.answer(Event::Renewed { key, from, anchor, granted });
            }
        }
        assert_eq!(cell.state(world.now), LeaseState::Held);
        let per_ttl = renewals as f64 * 30.0 / (365.0 * 24.0 * 3600.0);
        assert!((3.0..3.5).contains(&per_ttl), "{per_ttl} renewals a ttl");
    }

    #[test]
    fn without_answers_the_lease_warns_and_then_ends_exactly_at_its_deadline() {
        let mut world = World::new(1);
        let (_, cell) = world.hold(&Settings::new());
        let deadline = cell.deadline().expect("held");
        let mut warned = None;
        while cell.deadline().is_some() {
            world.wake(); // the renewal is sent and nobody ever answers
            if matches!(cell.state(world.now), LeaseState::AtRisk { .. }) {
                warned.get_or_insert(world.now);
            }
        }
        assert_eq!(world.now, deadline);
        assert_eq!(cell.state(world.now), LeaseState::Lost(LostCause::Expired));
        assert_eq!(warned, Some(deadline.before(TTL / 4)));
        assert_eq!(world.state.next_wake(), BootTime::MAX);
    }

    #[test]
    fn failures_are_tried_again_until_the_deadline_and_one_success_heals() {
        let mut world = World::new(2);
        let (_, cell) = world.hold(&Settings::new());
        let mut tries = 0;
        while world.now < START + Duration::from_secs(25) {
            for (key, _) in world.wake() {
                tries += 1;
                world.answer(Event::Failed { key });
                assert!(matches!(cell.state(world.now), LeaseState::AtRisk { .. }));
            }
        }
        assert!((6..60).contains(&tries), "{tries} tries in 15 s: neither given up nor a tight loop");
        let due = loop {
            let due = world.wake();
            if !due.is_empty() {
                break due;
            }
        };
        for (key, from) in due {
            let anchor = world.now;
            world.answer(Event::Renewed { key, from, anchor, granted: TTL });
        }
        assert_eq!(cell.state(world.now), LeaseState::Held);
        assert!(cell.deadline().expect("held") > world.now + TTL * 9 / 10);
    }

    #[test]
    fn a_lease_that_may_be_gone_is_renewed_at_once_and_once() {
        let mut world = World::new(8);
        let (fixed, _) = world.hold(&Settings::new().fixed());
        let (key, cell) = world.hold(&Settings::new());
        world.hold(&Settings::new());
        assert!(world.tick(Duration::ZERO).is_empty(), "nothing is due");
        for owner in
            [OwnerId::random(), world.state.entries[fixed.index as usize].as_ref().expect("held").cell.owner]
        {
            world.state.renew_soon(owner, world.now);
            assert!(world.tick(Duration::ZERO).is_empty(), "nobody's, or renewed by hand");
        }
        world.state.renew_soon(cell.owner, world.now);
        assert_eq!(world.state.next_wake(), world.now);
        let due = world.tick(Duration::ZERO);
        assert_eq!(due.iter().map(|(key, _)| *key).collect::<Vec<_>>(), [key]);
        world.state.renew_soon(cell.owner, world.now);
        assert!(world.tick(Duration::ZERO).is_empty(), "it is under way");
        world.answer(Event::Gone { key, cause: LostCause::SessionEnded });
        assert_eq!(cell.state(world.now), LeaseState::Lost(LostCause::SessionEnded));
        world.state.renew_soon(cell.owner, world.now);
        assert!(world.tick(Duration::ZERO).is_empty(), "it is over");
    }

    #[test]
    fn a_spent_retry_budget_lets_the_lease_run_out() {
        let mut world = World::new(3);
        let (_, cell) = world.hold(&Settings::new().retry_budget(Duration::from_secs(2)));
        let mut last = world.now;
        while cell.deadline().is_some() {
            for (key, _) in world.wake() {
                last = world.now;
                world.answer(Event::Failed { key });
            }
        }
        assert!(last < START + Duration::from_secs(13), "tried until {last:?}");
        assert_eq!(cell.state(world.now), LeaseState::Lost(LostCause::Expired));
    }

    /// Shorter than the first pause.
    #[test]
    fn the_shortest_retry_budget_has_a_second_try() {
        let mut world = World::new(18);
        let budget = Duration::from_millis(1);
        let (_, cell) = world.hold(&Settings::new().retry_budget(budget));
        let mut tries = Vec::new();
        while cell.deadline().is_some() {
            for (key, _) in world.wake() {
                tries.push(world.now);
                world.answer(Event::Failed { key });
            }
        }
        assert_eq!(tries, [tries[0], tries[0] + budget]);
    }

    #[test]
    fn a_reply_after_the_deadline_resurrects_nothing() {
        let mut world = World::new(4);
        let (_, cell) = world.hold(&Settings::new());
        let due = world.wake();
        let anchor = world.now;
        world.now = cell.deadline().expect("held");
        for (key, from) in due {
            world.answer(Event::Renewed { key, from, anchor, granted: TTL });
        }
        assert_eq!(cell.deadline(), None);
        assert_eq!(cell.state(world.now), LeaseState::Lost(LostCause::Expired));
        assert_eq!(
            cell.look(START, |_| None),
            Due::Before,
            "a failing check is final, even for an older reading"
        );
    }

    #[test]
    fn a_late_reply_ends_the_lease_after_the_step_and_says_for_how_long_nothing_ran() {
        let mut world = World::new(11);
        let (_, cell) = world.hold(&Settings::new());
        let due = world.wake();
        let (anchor, paused) = (world.now, Duration::from_secs(70));
        world.now = cell.deadline().expect("held") + paused;
        let (key, from) = due[0];
        let (now, mut actions) = (world.now, Vec::new());
        world.state.step(Event::Renewed { key, from, anchor, granted: TTL }, now, paused, &mut actions);
        assert!(cell.deadline().is_some(), "ended inside the step, where the lock is held");
        for action in actions {
            let Action::EndDue { cell, paused } = action else { panic!("another action") };
            assert_ne!(cell.end_if_due(now, paused), Due::NotYet);
        }
        assert_eq!(cell.state(now), LeaseState::Lost(LostCause::Paused { paused }));
        assert_eq!(world.state.next_wake(), BootTime::MAX);
    }

    /// The clock thread ran first and has planned its next wake, so that the reply's own step is on time.
    #[test]
    fn a_late_reply_right_behind_the_clock_thread_does_not_hide_the_pause() {
        let mut world = World::new(17);
        let (_, cell) = world.hold(&Settings::new());
        let due = world.wake();
        let (anchor, paused) = (world.now, Duration::from_secs(70));
        world.now = cell.deadline().expect("held") + paused;
        let (key, from) = due[0];
        world.answer(Event::Renewed { key, from, anchor, granted: TTL });
        assert_eq!(cell.state(world.now), LeaseState::Lost(LostCause::Paused { paused }));
    }

    #[test]
    fn a_reply_to_a_renewal_from_before_a_shorter_ttl_does_not_lengthen_it() {
        let mut world = World::new(5);
        let (key, cell) = world.hold(&Settings::new());
        let due = world.wake();
        let anchor = world.now;
        cell.set_ttl(Duration::from_secs(2));
        cell.shorten(world.now + Duration::from_secs(2));
        world.answer(Event::Replan { key });
        for (key, from) in due {
            world.answer(Event::Renewed { key, from, anchor, granted: TTL });
        }
        assert_eq!(cell.deadline(), Some(anchor + Duration::from_secs(2)));
        assert!(!world.wake().is_empty(), "it is renewed again at once");
    }

    #[test]
    fn max_hold_ends_the_lease_and_stops_its_renewals() {
        let mut world = World::new(6);
        let (_, cell) = world.hold(&Settings::new().max_hold(Duration::from_secs(100)));
        let mut announced = None;
        while cell.deadline().is_some() {
            for (key, from) in world.wake() {
                let anchor = world.now;
                world.answer(Event::Renewed { key, from, anchor, granted: TTL });
            }
            if matches!(cell.state(world.now), LeaseState::NearLimit { .. }) {
                announced.get_or_insert(world.now);
            }
        }
        assert_eq!(announced, Some(START + Duration::from_secs(80)));
        assert_eq!(world.now, START + Duration::from_secs(100));
        assert_eq!(cell.state(world.now), LeaseState::Ended(EndReason::MaxHold));
    }

    #[test]
    fn without_progress_the_lease_ends_and_a_pause_is_no_lack_of_it() {
        let mut world = World::new(16);
        let every = Duration::from_secs(50);
        let (_, cell) = world.hold(&Settings::new().progress_every(every));
        let renew = |world: &mut World| {
            for (key, from) in world.wake() {
                let anchor = world.now;
                world.answer(Event::Renewed { key, from, anchor, granted: TTL });
            }
        };
        while world.now < START + every * 4 {
            renew(&mut world);
            cell.progressed(world.now);
        }
        assert_eq!(cell.state(world.now), LeaseState::Held);
        // Paused beyond the next sign of progress, and not beyond the deadline.
        let last = world.now;
        while world.now < last + every.saturating_sub(TTL / 3) {
            renew(&mut world);
        }
        let paused = TTL / 2;
        world.now = world.now + paused;
        assert!(world.now > cell.progress_due(), "the pause is no danger");
        world.tick(paused);
        assert_eq!(cell.state(world.now), LeaseState::Held);
        while cell.deadline().is_some() {
            renew(&mut world);
        }
        assert_eq!(cell.state(world.now), LeaseState::Ended(EndReason::NoProgress));
        assert_eq!(world.now, last + every + paused);
        assert_eq!(world.state.next_wake(), BootTime::MAX);
    }

    #[test]
    fn a_late_tick_says_for_how_long_nothing_ran() {
        let mut world = World::new(8);
        let (_, cell) = world.hold(&Settings::new());
        world.now = world.now + Duration::from_secs(90);
        assert!(world.tick(Duration::from_secs(80)).is_empty(), "what is over is not renewed");
        let paused = Duration::from_secs(80);
        assert_eq!(cell.state(world.now), LeaseState::Lost(LostCause::Paused { paused }));
    }

    #[test]
    fn ten_thousand_leases_are_renewed_in_full_batches_and_none_is_forgotten() {
        let mut world = World::new(9);
        let held: Vec<_> = (0..10_000).map(|_| world.hold(&Settings::new())).collect();
        let end = START + TTL * 3;
        while world.now < end {
            let anchor = world.now;
            for (key, from) in world.wake() {
                let anchor = anchor.max(world.now);
                world.answer(Event::Renewed { key, from, anchor, granted: TTL });
            }
        }
        for (key, cell) in held {
            assert_eq!(cell.state(world.now), LeaseState::Held);
            assert!(world.state.remove(key).is_some() && world.state.remove(key).is_none());
        }
        let periods = world.state.renewals_sent as f64 / 10_000.0;
        let per_period = world.state.batches_sent as f64 / periods;
        assert!(per_period <= 40.0, "{per_period} calls a period for 10,000 leases");
        assert_eq!((world.state.held(), world.state.next_wake()), (0, BootTime::MAX));
    }

    /// Names that share one etcd lease, or one session, are kept alive by one keep-alive, and have its anchor. Were
    /// they spread over many calls, each call would touch every shared lease.
    #[test]
    fn leases_on_shared_anchors_are_renewed_in_batches_that_keep_neighbours_together() {
        const SHARED: u32 = 100;
        const EACH: u32 = 100;
        let mut world = World::new(14);
        let anchor_of = |now: BootTime, shared: u32| now.before(Duration::from_millis(10) * shared);
        // In turn, so that neighbours do not lie beside each other by chance.
        let mut shared_by = std::collections::HashMap::new();
        for i in 0..SHARED * EACH {
            let (key, _) = world.hold_since(anchor_of(START, i % SHARED), &Settings::new());
            shared_by.insert(key, i % SHARED);
        }
        let (mut batches, mut touched, mut renewed) = (0, 0u32, 0);
        while world.now < START + TTL * 3 {
            world.now = world.now.max(world.state.next_wake());
            let mut actions = Vec::new();
            world.state.step(Event::Tick, world.now, Duration::ZERO, &mut actions);
            let mut answers = Vec::new();
            for action in actions {
                let Action::Renew(batch) = action else { continue };
                let of = |key: &Key| shared_by[key];
                batches += 1;
                renewed += batch.items.len();
                touched += batch.items.iter().map(|(key, _)| of(key)).collect::<BTreeSet<_>>().len() as u32;
                answers.extend(batch.items.iter().filter_map(|(key, cell)| {
                    let (from, anchor) = (cell.deadline()?, anchor_of(world.now, of(key)));
                    Some(Event::Renewed { key: *key, from, anchor, granted: TTL })
                }));
            }
            answers.into_iter().for_each(|answer| world.answer(answer));
        }
        let periods = renewed / (SHARED * EACH) as usize;
        assert!(periods >= 8, "{periods} renewals of each lease");
        // Each shared lease is in one call a period; the one with which a step is full is cut in two.
        let calls = f64::from(touched) * f64::from(EACH) / renewed as f64;
        let cut = f64::from(EACH) / LEASES_PER_STEP_MAX as f64;
        assert!(
            calls < 1.0 + cut + 0.05,
            "{calls} calls a period for each shared lease, in {batches} batches"
        );
    }

    #[test]
    fn leases_with_anchors_of_their_own_are_spread_over_the_whole_jitter() {
        let mut world = World::new(15);
        let interval = TTL / 3;
        let jitter = interval / 100 * RENEW_JITTER_PERCENT;
        let mut tenths = [0; 10];
        for i in 0..1_000 {
            let anchor = START.before(Duration::from_micros(i));
            let (key, _) = world.hold_since(anchor, &Settings::new());
            let due = find(&mut world.state.entries, key).expect("held").due;
            let early = (anchor + interval).since(due);
            tenths[(early.as_nanos() * 10 / jitter.as_nanos()) as usize] += 1;
        }
        assert!(tenths.iter().all(|&count| (50..200).contains(&count)), "{tenths:?}");
    }

    #[test]
    fn a_step_looks_at_due_clients_alone_however_many_there_are() {
        // Time for the same work beside 10,000 idle clients and beside none: the best of many short batches,
        // which a busy machine does not change. One walk over all clients is above the bound.
        let spent = |clients: usize| {
            let mut world = World::new(12);
            for _ in 0..clients {
                let other = world.add_group();
                let mine = std::mem::replace(&mut world.group, other);
                world.hold(&Settings::new().ttl(Duration::from_secs(360_000)));
                world.group = mine;
            }
            let batches = (0..100).map(|_| {
                let started = std::time::Instant::now();
                for _ in 0..20 {
                    let (key, _) = world.hold(&Settings::new());
                    world.state.step(Event::Tick, world.now, Duration::ZERO, &mut world.actions);
                    assert!(world.state.next_wake() < BootTime::MAX);
                    assert!(world.state.remove(key).is_some());
                    // Removed again, or the run without other clients would have thousands too.
                    let passing = world.add_group();
                    assert!(world.state.remove_group(passing).is_some());
                }
                started.elapsed()
            });
            batches.min().expect("some")
        };
        let (alone, beside) = (spent(0), spent(10_000));
        println!("20 rounds: {alone:?} alone, {beside:?} beside 10,000 clients");
        assert!(beside < alone * 5, "{alone:?} against {beside:?}");
    }

    #[test]
    fn a_client_with_many_due_leases_keeps_no_other_from_its_turn() {
        let mut world = World::new(13);
        let many: Vec<_> = (0..20 * LEASES_PER_STEP_MAX).map(|_| world.hold(&Settings::new())).collect();
        world.group = world.add_group();
        let (few, _) = world.hold(&Settings::new());
        world.now = START + TTL / 3;
        let steps = (0..).find(|_| world.tick(Duration::ZERO).iter().any(|(key, _)| *key == few));
        assert!(steps.is_some_and(|steps| steps <= 2), "{steps:?} steps beside {} due leases", many.len());
    }

    #[test]
    fn a_reused_slot_is_not_touched_by_answers_for_its_former_lease() {
        let mut world = World::new(10);
        let (old, _) = world.hold(&Settings::new());
        assert!(world.state.remove(old).is_some());
        let (new, cell) = world.hold(&Settings::new());
        assert_eq!(old.index, new.index);
        world.answer(Event::Gone { key: old, cause: LostCause::SessionEnded });
        assert_eq!(cell.state(world.now), LeaseState::Held);
        assert!(world.state.remove(old).is_none());
    }
}
