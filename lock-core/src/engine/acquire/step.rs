//! The rules of waiting, as a state machine without I/O.
//!
//! [`WaitState::step`] takes the [`Event`] that ended the last [`Action`], and returns the next action.
//!
//! ```text
//! Start ─► Enter ─► Yield? ─► Subscribe? ─► Wait? ─► Attempt
//!
//! Attempt ─┬─ granted ─► Grant
//!          ├─ outdated ► Revise ─► Attempt
//!          ├─ refused ─► Subscribe | Wait | Leave ─► Attempt                       at the deadline: TimeOut
//!          ├─ permits ─► AwaitPermits ─► Attempt                                   at the deadline: TimeOut
//!          └─ failed ──► BackOff ─► Attempt                                        otherwise: Fail
//! ```
//!
//! 1. **Local queue.** Only the first of a client's tasks contends in the store. It [yields](super::handover) first if
//!    it has just released the name. A try skips the queue, and ends at the first refusal. A caller for permits enters it only
//!    after a refusal. Readers have a queue of their own, in which they wait only if many of them wait in the store.
//! 2. **Subscribe, then attempt, then wait**, so that no release is missed (I9). After a
//!    [recent wait](super::waited) for the name, the client subscribes before its first attempt. Then, and for a
//!    reader, a queue that reports the name as blocked replaces that attempt. An attempt also follows a subscription that
//!    has used up the wait, because the name may have become free meanwhile.
//! 3. **A stuck entry.** If a free name keeps refusing the first waiter, that waiter leaves the queue and rejoins.
//! 4. **Failures** are retried by [the common rule](Retry), until the deadline or the outage limit. Denials count as an outage
//!    once the caller has had to wait. A grant that arrives over or nearly over is retried too, a few times. The deadline limits
//!    the wait for other holders: a try, and a wait whose owner may have been granted the name, repeat a failed request within the
//!    operation timeout. Otherwise rivals would skip their work for a grant that nobody uses. A recovery delay is waited out until
//!    the deadline, outside the store's queue.
//! 5. **Limits.** A caller whose permits exceed a lowered limit waits outside both queues.
//! 6. **Other clients' steps** and lost races are no reason for a refusal, so they are waited out also after the deadline.
//! 7. **Permits.** A lock that [permits of its name](super::rivalry) refuse waits in their queue, and not in its own.
//!
//! One state can serve several acquires in turn, and the requests between them. They share the deadline and the backoff.

use std::time::Duration;

use crate::engine::modes::REFRESH;
use crate::kit::retry::{Retry, Setback};
use crate::types::rng::Jitter;
use crate::{BootTime, LeaseClient, PollWaiter, Wait};

/// How long a client that subscribed first waits for its turn before it asks who holds the name.
pub(crate) const FIRST_WAIT: Duration = Duration::from_millis(500);
/// How long a subscription may outlast the deadline. On a slow link it takes several times as long as an attempt, but
/// cancelling it at once could cost every short wait a connection.
const SUBSCRIBE_GRACE: Duration = Duration::from_secs(1);
/// How often a free name refuses the first waiter before it rejoins. A race explains one refusal, but hardly several.
const REFUSED_TURNS_MAX: u32 = 3;
/// How many late grants a wait retries. It then takes what is left of the next one, or learns that its TTL is too short.
const LATE_GRANTS_MAX: u32 = 6;
/// A long wait forgets them after this time without one. A refusal is no reason to: rivals on a slow link refuse each other with
/// the grants that they are about to give back.
const LATE_GRANTS_KEPT: Duration = Duration::from_secs(3_600);

/// What an acquire is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Role {
    /// An exclusive lock that the user asked for.
    #[default]
    Lock,
    Reader,
    Permit,
    /// A gate or a guard. The observer does not see its refusals.
    Internal,
}

/// What refused an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blocker {
    Holder,
    /// The name has no holder.
    Queue,
    /// Other clients are between two of their steps.
    Others,
    /// The semaphore's limit is too low for the caller.
    Limit,
    /// The caller wants the lock, and the name's permits are taken or waited for.
    Permits,
}

/// The attempt's owner in the store's queue, or among its subscribers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Subscription {
    #[default]
    None,
    Waiting,
    /// The store reported its turn.
    First,
}

/// What the last failed attempt may have left in the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Leftover {
    #[default]
    Nothing,
    /// A grant that the next attempt would take over.
    Grant,
    /// A grant of an abandoned owner, for which the next attempt would be refused.
    Obstacle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// An acquire begins.
    Start(Role),
    /// This task is the first in the local queue, and owes others a `pause`.
    AtHead {
        pause: Option<Duration>,
        has_just_waited: bool,
    },
    /// This task makes an attempt before it enters the local queue.
    Passed,
    /// This reader has not subscribed, because its client has enough readers in the store's queue.
    Crowded,
    /// The attempt assumed another limit than the stored one.
    Outdated,
    /// The wait cannot succeed.
    Hopeless,
    /// `is_blocked`: the name is held, or another waiter is first.
    Subscribed {
        is_blocked: bool,
    },
    /// `lag` is [`Waiter::lag`](crate::Waiter::lag).
    Woken {
        lag: Option<Duration>,
    },
    Granted,
    /// The grant had expired when it arrived, or was about to.
    Late,
    Refused {
        by: Blocker,
        subscription: Subscription,
    },
    /// A request failed, also one between two acquires. The time before `since` is not its fault.
    Failed {
        setback: Setback,
        since: BootTime,
    },
    /// The action's time has passed, or it has no result.
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Wait for the head of the local queue, at most until this time.
    Enter(BootTime),
    /// Sleep before the first attempt.
    Yield(BootTime),
    /// Create a waiter, at most until this time.
    Subscribe(BootTime),
    /// Wait for a notification, at most until this time.
    Wait(BootTime),
    Attempt,
    /// Leave the store's queue.
    Leave,
    /// Leave the store's queue, and wait until the name's permits are free, at most until this time.
    AwaitPermits(BootTime),
    /// Read the semaphore's limit. A caller that `is_arriving` first leaves the store's queue, which makes a limit look in use.
    Revise {
        is_arriving: bool,
    },
    /// Leave both queues, and sleep.
    StepAside(BootTime),
    /// Sleep before a retry.
    BackOff(BootTime),
    /// Return the lease. `lag` is how late the last wait may have ended. If `waited_until` is set, the next acquire of
    /// the name should subscribe first.
    Grant {
        lag: Option<Duration>,
        waited_until: Option<BootTime>,
    },
    /// Leave the store's queue, and return the last refusal.
    TimeOut,
    /// Return the last error.
    Fail,
    /// Report that other clients' steps have not ended.
    GiveUp,
}

#[derive(Debug)]
pub(super) struct WaitState {
    started: BootTime,
    /// `None` for a try.
    until: Option<BootTime>,
    retry: Retry,
    /// For how long denials are retried.
    pub(super) denial_limit: Duration,
    /// Whether a recovery delay ends the wait.
    pub(super) reports_recovery: bool,
    /// For how long after the deadline other clients' steps are waited out.
    pub(super) patience: Duration,
    /// The time within which a request that fails after the deadline is repeated: that of one attempt.
    pub(super) repeat_limit: Duration,
    /// The mean round trip of the last attempt on a slow link, and otherwise all its time.
    pub(super) round_trip: Duration,
    /// The store's last response, or the end of the last wait.
    answered: BootTime,
    pub(super) leftover: Leftover,
    /// When an attempt that is repeated after the deadline has to end.
    pub(super) repeats_until: BootTime,
    /// Whether the store has shown that the caller's permissions suffice for waiting.
    pub(super) has_waited: bool,
    /// Whether the caller has joined the store's queue, or held the name exclusively. A refusal does not prove that it may write.
    pub(super) may_subscribe: bool,
    late_grants: u32,
    last_late_grant: BootTime,
    /// The last action that was returned.
    action: Action,
    acquire: Progress,
}

/// The state of the current acquire.
#[derive(Debug, Default)]
struct Progress {
    role: Role,
    has_just_waited: bool,
    was_refused: bool,
    /// The next acquire must begin with an attempt: only a refusal shows the name's permits, or corrects a limit.
    needs_refusal: bool,
    /// It has to enter the local queue before it subscribes.
    is_outside: bool,
    /// Since when only other clients' steps have been in its way.
    hindered: Option<BootTime>,
    subscription: Subscription,
    refused_turns: u32,
    /// Of the wait before the current attempt.
    lag: Option<Duration>,
}

impl WaitState {
    /// `wait` is `None` for a try.
    pub(super) fn new(now: BootTime, wait: Option<Wait>, outage_limit: Option<Duration>) -> Self {
        let until = wait.map(|wait| match wait {
            Wait::AtMost(limit) if !mutant!(WaitNeverTimesOut) => now + limit,
            Wait::AtMost(_) | Wait::Forever => BootTime::MAX,
        });
        let mut retry = Retry::of_request(Duration::MAX);
        retry.outage_limit = outage_limit.unwrap_or(Duration::MAX);
        WaitState {
            started: now,
            until,
            denial_limit: retry.outage_limit.min(Retry::DOUBT_MAX),
            retry,
            reports_recovery: false,
            patience: LeaseClient::OPERATION_TIMEOUT,
            repeat_limit: LeaseClient::OPERATION_TIMEOUT,
            round_trip: Duration::ZERO,
            answered: now,
            leftover: Leftover::Nothing,
            repeats_until: BootTime::MAX,
            has_waited: false,
            may_subscribe: false,
            late_grants: 0,
            last_late_grant: now,
            action: Action::Fail,
            acquire: Progress::default(),
        }
    }

    pub(super) fn is_try(&self) -> bool {
        self.until.is_none()
    }

    /// Whether it is a try, or a wait of no time.
    pub(super) fn is_immediate(&self) -> bool {
        self.deadline() == self.started
    }

    pub(super) fn deadline(&self) -> BootTime {
        self.until.unwrap_or(self.started)
    }

    pub(super) fn waited(&self, now: BootTime) -> Duration {
        if self.is_try() { Duration::ZERO } else { now.since(self.started) }
    }

    pub(super) fn left(&self, now: BootTime) -> Wait {
        match self.deadline() {
            BootTime::MAX => Wait::Forever,
            until => Wait::AtMost(until.since(now)),
        }
    }

    /// Until when the next attempt would be repeated after a late grant. A gate or a guard is brief, and takes any valid one.
    pub(super) fn retries_late_grant_until(&self) -> BootTime {
        let may_retry = self.late_grants < LATE_GRANTS_MAX && self.acquire.role != Role::Internal;
        if may_retry && !self.is_immediate() { self.deadline() } else { BootTime::ZERO }
    }

    /// Ends the current outage.
    fn answered(&mut self, now: BootTime) {
        (self.answered, self.leftover, self.repeats_until) = (now, Leftover::Nothing, BootTime::MAX);
        self.retry.answered(now);
    }

    /// As [`WaitState::answered`], when the store has made the caller wait.
    fn kept_waiting(&mut self, now: BootTime) {
        self.answered(now);
        self.has_waited = true;
    }

    /// Ends the current acquire, whose future may have been dropped in any action.
    pub(super) fn end_acquire(&mut self) {
        self.action = Action::Fail;
    }

    pub(super) fn step(&mut self, event: Event, now: BootTime) -> Action {
        let is_first_round = !self.acquire.was_refused;
        self.may_subscribe |= matches!(event, Event::Subscribed { .. });
        if self.late_grants > 0 && now.since(self.last_late_grant) >= LATE_GRANTS_KEPT {
            self.late_grants = 0;
        }
        self.action = match (self.action, event) {
            (_, Event::Start(role)) => {
                self.acquire = Progress { role, ..Progress::default() };
                self.until.map_or(Action::Attempt, Action::Enter)
            }
            (_, Event::Passed) => {
                self.acquire.is_outside = true;
                self.first_request(now)
            }
            (_, Event::AtHead { .. }) if !is_first_round => {
                self.answered(now);
                // The reader that made room was most likely admitted.
                if self.acquire.role == Role::Reader { Action::Attempt } else { self.subscribe_or_poll(now) }
            }
            (_, Event::Crowded) if is_first_round => Action::Attempt,
            (_, Event::Crowded) => Action::Enter(self.deadline()),
            (_, Event::Hopeless) => Action::TimeOut,
            // Only the revision ends an outage: a store that refuses writes still reports an outdated limit.
            (_, Event::Outdated) => self.outdated(now),
            (Action::Revise { .. }, Event::Done) => {
                self.answered(now);
                Action::Attempt
            }
            (_, Event::AtHead { pause, has_just_waited }) => {
                self.acquire.has_just_waited = has_just_waited;
                match pause {
                    Some(pause) => Action::Yield((now + pause).min(self.deadline())),
                    None => self.first_request(now),
                }
            }
            (Action::Yield(_), Event::Done) if is_first_round => self.first_request(now),
            (_, Event::Subscribed { is_blocked: true })
                if self.trusts_queue() && now + FIRST_WAIT < self.deadline() =>
            {
                Action::Wait(now + FIRST_WAIT)
            }
            (action, Event::Failed { setback: Setback::Denied, since }) => {
                self.has_waited &= self.may_subscribe || !matches!(action, Action::Subscribe(_));
                self.retry.doubt_limit = if self.has_waited { self.denial_limit } else { Duration::ZERO };
                self.failed(Setback::Denied, since, now)
            }
            (_, Event::Failed { setback: Setback::Recovery(_), .. }) if self.reports_recovery => Action::Fail,
            (_, Event::Late) => {
                // The store responds, so late grants have a limit of their own.
                (self.answered, self.last_late_grant) = (now, now);
                self.retry.responded();
                self.late_grants += 1;
                let may_retry = self.late_grants <= LATE_GRANTS_MAX && now < self.deadline();
                self.failed(if may_retry { Setback::Outage } else { Setback::Permanent }, BootTime::ZERO, now)
            }
            // The attempt reports what is wrong.
            (Action::Subscribe(_), Event::Failed { since, .. }) if is_first_round => {
                self.retry.note_failure(self.answered.max(since));
                Action::Attempt
            }
            (_, Event::Woken { lag }) => self.after_wait(lag, now),
            // Nothing has refused this waiter yet.
            (Action::Wait(_), Event::Done) if self.acquire.subscription == Subscription::None => {
                self.after_wait(None, now)
            }
            (Action::Enter(_) | Action::Wait(_), Event::Done) if self.acquire.hindered.is_none() => {
                Action::TimeOut
            }
            (_, Event::Refused { by, subscription }) => self.refused(by, subscription, now),
            (Action::AwaitPermits(_), Event::Done) => {
                self.answered(now);
                Action::Attempt
            }
            (_, Event::Granted) => self.granted(now),
            (_, Event::Failed { setback, since }) => self.failed(setback, since, now),
            (_, Event::Subscribed { .. } | Event::Done) => Action::Attempt,
        };
        self.action
    }

    fn first_request(&mut self, now: BootTime) -> Action {
        self.answered(now);
        match self.acquire.has_just_waited && now < self.deadline() {
            true => Action::Subscribe(self.deadline()),
            false => Action::Attempt,
        }
    }

    /// Whether the queue's answer can replace the attempt after a subscription. Readers are often admitted at once, so
    /// their next acquire begins with a refusal even on a busy name.
    fn trusts_queue(&self) -> bool {
        let Progress { role, was_refused, needs_refusal, hindered, .. } = self.acquire;
        !was_refused || (role == Role::Reader && !needs_refusal && hindered.is_none())
    }

    fn after_wait(&mut self, lag: Option<Duration>, now: BootTime) -> Action {
        self.acquire.lag = Some(lag.unwrap_or(now.since(self.answered)));
        self.answered(now);
        Action::Attempt
    }

    fn refused(&mut self, by: Blocker, subscription: Subscription, now: BootTime) -> Action {
        self.kept_waiting(now);
        let acquire = &mut self.acquire;
        (acquire.was_refused, acquire.subscription, acquire.lag) = (true, subscription, None);
        let is_stuck = by == Blocker::Queue && subscription == Subscription::First;
        acquire.refused_turns = if is_stuck { acquire.refused_turns + 1 } else { 0 };
        acquire.hindered = acquire.hindered.filter(|_| by == Blocker::Others);
        match by {
            Blocker::Others => match self.hindered_for(now) {
                None => self.after_refusal(now),
                Some(waited) if waited >= self.patience => Action::GiveUp,
                Some(waited) => {
                    let pause = (waited / 2).clamp(PollWaiter::PAUSE_MIN, PollWaiter::PAUSE_MAX);
                    Action::Yield(now + Jitter::seeded().shorten(pause, 50))
                }
            },
            _ if now >= self.deadline() => Action::TimeOut,
            Blocker::Limit => {
                self.acquire.is_outside = true;
                Action::StepAside((now + REFRESH).min(self.deadline()))
            }
            Blocker::Permits => {
                self.acquire.needs_refusal = true;
                Action::AwaitPermits(self.deadline())
            }
            _ => self.after_refusal(now),
        }
    }

    /// For how long after the deadline other clients have held the caller up. None before the deadline.
    fn hindered_for(&mut self, now: BootTime) -> Option<Duration> {
        let since = self.deadline().max(*self.acquire.hindered.get_or_insert(now));
        (now >= since).then(|| now.since(since))
    }

    fn outdated(&mut self, now: BootTime) -> Action {
        self.acquire.needs_refusal = true;
        match self.hindered_for(now) {
            Some(waited) if waited >= self.patience => Action::GiveUp,
            _ => Action::Revise { is_arriving: !self.acquire.was_refused },
        }
    }

    fn after_refusal(&mut self, now: BootTime) -> Action {
        if std::mem::take(&mut self.acquire.is_outside) {
            return Action::Enter(self.deadline());
        }
        match self.acquire.subscription {
            Subscription::None => self.subscribe_or_poll(now),
            _ if self.acquire.refused_turns >= REFUSED_TURNS_MAX => Action::Leave,
            _ => Action::Wait(self.deadline()),
        }
    }

    /// Begins no subscription that cannot end in time: once it is cancelled, its entry may block the last attempt.
    fn subscribe_or_poll(&self, now: BootTime) -> Action {
        let until = self.deadline() + SUBSCRIBE_GRACE;
        // Most stores need two round trips or more. Attempts that are this slow need no pause between them.
        if now + self.round_trip * 2 > until { Action::Attempt } else { Action::Subscribe(until) }
    }

    fn granted(&mut self, now: BootTime) -> Action {
        let Progress { was_refused, needs_refusal, lag, .. } = self.acquire;
        let waited_until = ((was_refused || lag.is_some()) && !needs_refusal).then_some(self.answered);
        self.answered(now);
        Action::Grant { lag, waited_until }
    }

    /// `since` is zero for a failure that no request has timed.
    fn failed(&mut self, setback: Setback, since: BootTime, now: BootTime) -> Action {
        (self.acquire.lag, self.repeats_until) = (None, BootTime::MAX);
        let is_first = self.retry.failing_since().is_none();
        self.retry.note_failure(self.answered.max(since));
        if !setback.is_outage() {
            self.answered = now;
        }
        let sent_at = if since == BootTime::ZERO { now } else { since };
        let Some(next) = self.retry.next(setback, sent_at, now) else { return Action::Fail };
        if now < self.deadline() {
            return Action::BackOff(next.min(self.deadline()));
        }
        // One failure is most likely a broken connection, and the caller is in a hurry.
        let next = if is_first { now } else { next };
        // A gate or a guard is part of another attempt, which is repeated as a whole.
        let may_repeat = self.acquire.role != Role::Internal && self.leftover != Leftover::Obstacle;
        let is_repeated = may_repeat
            && match setback {
                Setback::Contention => self.hindered_for(now) < Some(self.patience),
                Setback::Outage | Setback::Full
                    if self.is_immediate() || self.leftover == Leftover::Grant =>
                {
                    let began = self.retry.failing_since().unwrap_or(now);
                    self.repeats_until = began + self.repeat_limit;
                    // A repeat that is cut short would turn a clear refusal of service into an unknown outcome.
                    let fits =
                        self.leftover == Leftover::Grant || next + now.since(sent_at) < self.repeats_until;
                    fits && next < began + Retry::of_try(self.repeat_limit).limit
                }
                _ => false,
            };
        if is_repeated { Action::BackOff(next) } else { Action::Fail }
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::Action::{
        Attempt, BackOff, Enter, Fail, GiveUp, Grant, Leave, Revise, StepAside, Subscribe, TimeOut, Yield,
    };
    use super::Event::{
        AtHead, Done, Failed, Granted, Hopeless, Late, Outdated, Passed, Start, Subscribed, Woken,
    };
    use super::*;

    const HEAD: Event = AtHead { pause: None, has_just_waited: false };
    const OUTAGE: Event = Failed { setback: Setback::Outage, since: BootTime::ZERO };
    const DENIED: Event = Failed { setback: Setback::Denied, since: BootTime::ZERO };
    const LOST_RACE: Event = Failed { setback: Setback::Contention, since: BootTime::ZERO };

    fn at(ms: u64) -> BootTime {
        BootTime::ZERO + Duration::from_millis(ms)
    }

    fn refused(by: Blocker, subscription: Subscription) -> Event {
        Event::Refused { by, subscription }
    }

    /// A wait of 10 s whose first attempt is under way.
    fn attempting(role: Role, outage_limit: Option<Duration>) -> WaitState {
        let mut state = WaitState::new(at(0), Some(Wait::AtMost(Duration::from_secs(10))), outage_limit);
        expect(&mut state, &[(0, Start(role), Enter(at(10_000))), (0, HEAD, Attempt)]);
        state
    }

    #[track_caller]
    fn expect(state: &mut WaitState, steps: &[(u64, Event, Action)]) {
        for (ms, event, action) in steps {
            assert_eq!(state.step(*event, at(*ms)), *action, "after {event:?} at {ms} ms");
        }
    }

    /// When the caller gives up, if every request from `from` on fails at once.
    fn gives_up_at(state: &mut WaitState, setback: Setback, from: u64) -> BootTime {
        let mut now = at(from);
        while let BackOff(until) = state.step(Failed { setback, since: now }, now) {
            now = until;
            assert_eq!(state.step(Done, now), Attempt);
        }
        assert_eq!(state.action, Fail);
        now
    }

    fn trying(role: Role, outage_limit: Option<Duration>) -> WaitState {
        let mut state = WaitState::new(at(0), None, outage_limit);
        expect(&mut state, &[(1_000, Start(role), Attempt)]);
        state
    }

    #[test]
    fn a_try_ends_at_the_first_refusal() {
        let steps = [(1_000, refused(Blocker::Holder, Subscription::None), TimeOut)];
        expect(&mut trying(Role::Lock, None), &steps);
    }

    #[test]
    fn a_try_repeats_a_failed_request_within_the_operation_timeout() {
        let mut state = trying(Role::Lock, None);
        let end = gives_up_at(&mut state, Setback::Outage, 1_000);
        assert!((at(4_250)..at(4_750)).contains(&end), "{end:?}");
        assert_eq!(state.repeats_until, at(6_000));
        let mut obstructed = WaitState { leftover: Leftover::Obstacle, ..trying(Role::Lock, None) };
        for state in [
            &mut obstructed,
            &mut trying(Role::Internal, None),
            &mut trying(Role::Lock, Some(Duration::ZERO)),
        ] {
            assert_eq!(gives_up_at(state, Setback::Outage, 1_000), at(1_000));
        }
        for setback in [Setback::Denied, Setback::Overload] {
            assert_eq!(gives_up_at(&mut trying(Role::Lock, None), setback, 1_000), at(1_000));
        }
    }

    #[test]
    fn a_wait_passes_its_deadline_only_for_a_grant_that_it_may_have() {
        assert_eq!(gives_up_at(&mut attempting(Role::Lock, None), Setback::Outage, 9_900), at(10_000));
        let mut unclear = WaitState { leftover: Leftover::Grant, ..attempting(Role::Lock, None) };
        let end = gives_up_at(&mut unclear, Setback::Outage, 9_900);
        assert!((at(13_150)..at(13_650)).contains(&end), "{end:?}");
    }

    #[test]
    fn a_lost_race_is_no_outage() {
        let mut state = attempting(Role::Reader, Some(Duration::from_secs(2)));
        let end = gives_up_at(&mut state, Setback::Contention, 1);
        assert!((at(15_000)..=at(15_500)).contains(&end), "{end:?}");
        let mut state = attempting(Role::Reader, Some(Duration::from_secs(2)));
        for (ms, event) in
            [(1, OUTAGE), (1_900, LOST_RACE), (3_000, Failed { setback: Setback::Outage, since: at(3_000) })]
        {
            assert!(matches!(state.step(event, at(ms)), BackOff(_)), "at {ms} ms");
        }
    }

    #[test]
    fn an_attempt_follows_every_subscription_and_every_wake_up() {
        let steps = [
            (1, refused(Blocker::Holder, Subscription::None), Subscribe(at(11_000))),
            (2, Subscribed { is_blocked: true }, Attempt),
            (3, refused(Blocker::Holder, Subscription::Waiting), Action::Wait(at(10_000))),
            (50, Woken { lag: None }, Attempt),
            (51, Granted, Grant { lag: Some(Duration::from_millis(47)), waited_until: Some(at(50)) }),
        ];
        expect(&mut attempting(Role::Lock, None), &steps);
    }

    #[test]
    fn a_refused_reader_waits_if_the_queue_blocks_it() {
        let subscribing = (1, refused(Blocker::Holder, Subscription::None), Subscribe(at(11_000)));
        let blocked = Subscribed { is_blocked: true };
        let steps = [subscribing, (2, blocked, Action::Wait(at(502))), (502, Done, Attempt)];
        expect(&mut attempting(Role::Reader, None), &steps);
        // A timeout has to name the holder.
        expect(&mut attempting(Role::Reader, None), &[subscribing, (9_600, blocked, Attempt)]);
    }

    #[test]
    fn the_deadline_ends_every_wait() {
        let waiting = (1, refused(Blocker::Holder, Subscription::Waiting), Action::Wait(at(10_000)));
        expect(&mut attempting(Role::Lock, None), &[waiting, (10_000, Done, TimeOut)]);
        expect(&mut attempting(Role::Lock, None), &[(10_000, waiting.1, TimeOut)]);
        expect(&mut attempting(Role::Lock, None), &[(10_000, OUTAGE, Fail)]);
        let in_local_queue = [(1, Start(Role::Lock), Enter(at(10_000))), (10_000, Done, TimeOut)];
        expect(&mut attempting(Role::Lock, None), &in_local_queue);
    }

    #[test]
    fn after_a_recent_wait_the_subscription_comes_first() {
        let head = AtHead { pause: Some(Duration::from_millis(5)), has_just_waited: true };
        let start = [
            (0, Start(Role::Lock), Enter(at(10_000))),
            (0, head, Yield(at(5))),
            (5, Done, Subscribe(at(10_000))),
        ];
        let blocked = [(6, Subscribed { is_blocked: true }, Action::Wait(at(506))), (506, Done, Attempt)];
        for rest in [&blocked[..], &[(6, Subscribed { is_blocked: false }, Attempt)], &[(6, OUTAGE, Attempt)]]
        {
            expect(&mut attempting(Role::Lock, None), &[&start, rest].concat());
        }
    }

    #[test]
    fn the_first_waiter_rejoins_if_a_free_name_keeps_refusing_it() {
        let (stuck, wait) = (refused(Blocker::Queue, Subscription::First), Action::Wait(at(10_000)));
        let round = [(1, stuck, wait), (1, Woken { lag: None }, Attempt)];
        let held = [(1, refused(Blocker::Holder, Subscription::First), wait), round[1]];
        let steps = [round, round, held, round, round, [(1, stuck, Leave), (1, Done, Attempt)]];
        expect(&mut attempting(Role::Lock, None), steps.as_flattened());
    }

    #[test]
    fn an_outage_is_retried_until_its_limit_however_long_the_wait_before_it() {
        let mut state = attempting(Role::Lock, Some(Duration::from_secs(2)));
        let waiting = (1, refused(Blocker::Holder, Subscription::Waiting), Action::Wait(at(10_000)));
        expect(&mut state, &[waiting, (5_000, Woken { lag: None }, Attempt)]);
        let (mut now, mut pauses) = (at(5_000), Vec::new());
        while let BackOff(until) = state.step(OUTAGE, now) {
            pauses.push(until.since(now));
            now = until;
            assert_eq!(state.step(Done, now), Attempt);
        }
        assert!((at(7_000)..=at(7_500)).contains(&now), "{now:?}");
        assert!(pauses[0].as_millis() <= 25 && pauses[pauses.len() - 1].as_millis() >= 250, "{pauses:?}");
    }

    #[test]
    fn denials_are_an_outage_for_a_minute_once_the_store_has_answered() {
        expect(&mut attempting(Role::Lock, None), &[(1, DENIED, Fail)]);
        let mut state = attempting(Role::Lock, None);
        state.until = Some(BootTime::MAX);
        let waiting = (1, refused(Blocker::Holder, Subscription::Waiting), Action::Wait(BootTime::MAX));
        expect(&mut state, &[waiting, (2, Woken { lag: None }, Attempt)]);
        // The first is long before the others. As in a periodic job, each retry is a new acquire.
        for ms in [3, 100_000, 120_000, 140_000, 159_999] {
            assert!(matches!(state.step(DENIED, at(ms)), BackOff(_)), "at {ms} ms");
            state.answered(at(ms));
            expect(&mut state, &[(ms, Start(Role::Lock), Enter(BootTime::MAX)), (ms, HEAD, Attempt)]);
        }
        expect(&mut state, &[(160_000, DENIED, Fail)]);
    }

    #[test]
    fn an_outage_limit_also_ends_denials() {
        let mut state = attempting(Role::Lock, Some(Duration::from_secs(2)));
        let waiting = (1, refused(Blocker::Holder, Subscription::Waiting), Action::Wait(at(10_000)));
        expect(&mut state, &[waiting, (3_000, Woken { lag: None }, Attempt)]);
        assert!(matches!(state.step(DENIED, at(3_000)), BackOff(_)));
        expect(&mut state, &[(3_025, Done, Attempt), (5_000, DENIED, Fail)]);
    }

    #[test]
    fn one_attempt_follows_a_subscription_that_ends_after_the_deadline() {
        let subscribing = (9_000, refused(Blocker::Holder, Subscription::None), Subscribe(at(11_000)));
        for end in [Subscribed { is_blocked: true }, Done] {
            for last in [(11_001, subscribing.1, TimeOut), (11_001, OUTAGE, Fail)] {
                expect(&mut attempting(Role::Lock, None), &[subscribing, (11_000, end, Attempt), last]);
            }
        }
    }

    #[test]
    fn on_a_slow_link_a_waiter_polls_only_if_it_cannot_subscribe_in_time() {
        let held = refused(Blocker::Holder, Subscription::None);
        let polling = [(8_300, held, Attempt), (9_700, held, Attempt), (11_100, held, TimeOut)];
        for steps in [&[(8_200, held, Subscribe(at(11_000)))][..], &polling] {
            let mut state = attempting(Role::Lock, None);
            state.round_trip = Duration::from_millis(1_400);
            expect(&mut state, steps);
        }
    }

    #[test]
    fn a_reader_that_may_not_subscribe_does_not_retry() {
        let subscribing = (1, refused(Blocker::Holder, Subscription::None), Subscribe(at(11_000)));
        expect(&mut attempting(Role::Reader, None), &[subscribing, (2, DENIED, Fail)]);
    }

    #[test]
    fn a_waiter_that_has_subscribed_before_outlasts_a_denied_subscription() {
        let mut state = attempting(Role::Lock, None);
        let subscribing = (1, refused(Blocker::Holder, Subscription::None), Subscribe(at(11_000)));
        expect(&mut state, &[subscribing, (1, Subscribed { is_blocked: true }, Attempt), subscribing]);
        assert!(matches!(state.step(DENIED, at(2)), BackOff(_)));
    }

    #[test]
    fn refusals_between_denied_subscriptions_do_not_reset_the_backoff() {
        let mut state = attempting(Role::Lock, None);
        state.may_subscribe = true;
        let (mut now, mut attempts) = (at(0), 0);
        while now < at(9_000) {
            assert!(matches!(state.step(refused(Blocker::Holder, Subscription::None), now), Subscribe(_)));
            let BackOff(until) = state.step(DENIED, now) else { panic!("it has stopped waiting") };
            assert_eq!(state.step(Done, until), Attempt);
            (now, attempts) = (until, attempts + 1);
        }
        assert!(attempts < 45, "{attempts} attempts in 9 s");
    }

    #[test]
    fn only_the_first_failure_dates_an_outage() {
        let since = |ms| Failed { setback: Setback::Outage, since: at(ms) };
        let mut state = attempting(Role::Lock, Some(Duration::from_secs(2)));
        assert!(matches!(state.step(since(3_000), at(3_000)), BackOff(_)));
        expect(&mut state, &[(3_025, Done, Attempt), (6_000, since(6_000), Fail)]);
    }

    #[test]
    fn only_the_first_late_grants_are_retried() {
        let mut state = attempting(Role::Lock, None);
        for _ in 0..LATE_GRANTS_MAX {
            assert!(matches!(state.step(Late, at(1)), BackOff(_)));
            expect(&mut state, &[(1, Done, Attempt)]);
        }
        expect(&mut state, &[(1, Late, Fail)]);
        expect(&mut attempting(Role::Lock, None), &[(10_000, Late, Fail)]);
    }

    #[test]
    fn other_errors_go_to_the_caller() {
        expect(
            &mut attempting(Role::Lock, None),
            &[(1, Failed { setback: Setback::Permanent, since: at(0) }, Fail)],
        );
    }

    #[test]
    fn a_caller_for_permits_queues_only_after_a_refusal_and_while_it_fits() {
        let full = refused(Blocker::Holder, Subscription::None);
        let steps = [
            (0, Start(Role::Permit), Enter(at(10_000))),
            (0, Passed, Attempt),
            (1, Outdated, Revise { is_arriving: true }),
            (2, Done, Attempt),
            (3, full, Enter(at(10_000))),
            (4, HEAD, Subscribe(at(11_000))),
            (5, Subscribed { is_blocked: true }, Attempt),
            (6, Outdated, Revise { is_arriving: false }),
            (7, Done, Attempt),
            (8, refused(Blocker::Limit, Subscription::Waiting), StepAside(at(2_008))),
            (2_008, Done, Attempt),
            (2_009, full, Enter(at(10_000))),
            (10_000, Done, TimeOut),
        ];
        expect(&mut attempting(Role::Permit, None), &steps);
        let mismatch = [(1, Outdated, Revise { is_arriving: true }), (2, Hopeless, TimeOut)];
        expect(&mut attempting(Role::Permit, None), &mismatch);
    }

    #[test]
    fn a_limit_that_cannot_be_revised_is_an_outage() {
        let mut state = attempting(Role::Permit, Some(Duration::from_secs(2)));
        let outdated = |ms| (ms, Outdated, Revise { is_arriving: true });
        expect(&mut state, &[outdated(1)]);
        assert!(matches!(state.step(OUTAGE, at(2)), BackOff(_)));
        expect(&mut state, &[(30, Done, Attempt), outdated(2_000), (2_001, OUTAGE, Fail)]);
    }

    #[test]
    fn a_try_waits_out_the_steps_of_other_clients_but_not_for_ever() {
        let mut state = WaitState::new(at(0), None, None);
        expect(&mut state, &[(1_000, Start(Role::Reader), Attempt)]);
        let (mut now, hindered) = (at(1_000), refused(Blocker::Others, Subscription::None));
        while let Yield(until) = state.step(hindered, now) {
            now = until;
            assert_eq!(state.step(Done, now), Attempt);
        }
        assert_eq!(state.action, GiveUp);
        assert!((at(6_000)..=at(6_250)).contains(&now), "{now:?}");
    }
}
