//! The part of a held lease that its guard and the watchdog share.
//!
//! One word decides: `deadline`, the moment until which the holder may believe, or zero when the
//! lease is over. Everybody moves it by compare-exchange and nobody but [`LeaseCell::end`] and
//! [`LeaseCell::end_if_due`] writes zero, so that
//!
//! * a check is one load and one reading of the clock, and is right even if the watchdog never ran;
//! * a renewal extends only from the deadline it started from: a reply that comes after the end, or
//!   after somebody shortened the lease, changes nothing (I6);
//! * the end happens once, with one cause, and fires its signals once.
//!
//! In a forked child the lease is over, whatever that word says, and its lock is never taken.

use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::engine::acquire::local_queue::Place;
use crate::engine::settings::{Overrun, RenewalPlan};
use crate::engine::watchdog::step::PAUSE_MIN;
use crate::types::fork::Origin;
use crate::types::sync::{Arc, AtomicU64, Mutex, MutexGuard, Ordering, guarded, lock};
use crate::{
    BackendError, BootTime, Claim, EndReason, LeaseName, LeaseOver, LeaseState, LostCause, Mode, OwnerId,
    Token, deadline,
};

const INHERITED: LeaseState = LeaseState::Lost(LostCause::Inherited);

pub(crate) struct LeaseCell {
    pub(crate) name: LeaseName,
    pub(crate) owner: OwnerId,
    pub(crate) token: Token,
    /// The backend's name, from its profile.
    pub(crate) backend: &'static str,
    pub(crate) plan: RenewalPlan,
    /// The store's granularity, from its profile.
    pub(crate) margin: Duration,
    /// The holder's clock before the request that was granted.
    pub(crate) since: BootTime,
    /// Business end: nothing is believed or renewed beyond it.
    limit: (BootTime, EndReason),
    /// The start and the end of a `max_hold` that began after the grant.
    late_hold: std::sync::OnceLock<(BootTime, BootTime)>,
    deadline: AtomicU64,
    /// What renewals ask for.
    ttl_nanos: AtomicU64,
    /// What the deadline is counted with: the shorter one, while a renewal with a shorter ttl may still
    /// reach the store and start its countdown anew.
    believed_nanos: AtomicU64,
    /// When the holder last reported progress.
    progress_nanos: AtomicU64,
    pub(crate) on_overrun: Option<Overrun>,
    pub(crate) is_shared: bool,
    pub(crate) mode: Mode,
    cold: Mutex<Cold>,
    origin: Origin,
}

#[derive(Default)]
struct Cold {
    end: Option<LeaseState>,
    /// The deadline that it had when it ended.
    ended_at: BootTime,
    /// Work under it was ended by force.
    is_cut_off: bool,
    /// Some work under it was dropped or has panicked. Unlike after a cut-off, the job as a whole may still succeed.
    is_interrupted: bool,
    at_risk: bool,
    is_near_limit: bool,
    /// Renewals that were sent and not answered yet.
    in_flight: u32,
    /// Until when a renewal that got no clear answer may still reach the store.
    unclear_until: BootTime,
    /// The store's last error since the last successful renewal.
    renewal_error: Option<BackendError>,
    signals: Option<Arc<Subscribers>>,
    /// The head of the client's queue for this name, until the lease ends.
    place: Option<Place>,
}

/// Made on first use: most leases are never watched.
struct Subscribers {
    states: watch::Sender<LeaseState>,
    cancelled: CancellationToken,
}

/// What became of a renewal's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extended {
    /// The deadline moved.
    Yes,
    /// The lease was shortened meanwhile: the reply says nothing about the new deadline.
    Superseded,
    /// The time ran out before the reply came: the lease is to be ended.
    Due,
    /// The lease is over.
    Over,
}

/// Whether the deadline of a lease has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// It has not.
    NotYet,
    /// This call has ended the lease.
    Now,
    /// The lease was over before.
    Before,
}

impl LeaseCell {
    #[allow(clippy::too_many_arguments)]
    pub(crate) fn new(
        claim: Claim,
        token: Token,
        plan: RenewalPlan,
        (backend, margin): (&'static str, Duration),
        ttl: Duration,
        since: BootTime,
        (hard_end, hard_reason): (BootTime, EndReason),
        valid_until: BootTime,
    ) -> Self {
        LeaseCell {
            name: claim.name,
            owner: claim.owner,
            token,
            plan,
            backend,
            margin,
            since,
            limit: (hard_end, hard_reason),
            late_hold: std::sync::OnceLock::new(),
            deadline: AtomicU64::new(valid_until.min(hard_end).as_nanos().max(1)),
            ttl_nanos: AtomicU64::new(ttl.as_nanos() as u64),
            believed_nanos: AtomicU64::new(ttl.as_nanos() as u64),
            progress_nanos: AtomicU64::new(since.as_nanos()),
            on_overrun: None,
            is_shared: claim.mode == Mode::Shared,
            mode: claim.mode,
            cold: Mutex::new(Cold::default()),
            origin: Origin::here(),
        }
    }

    #[inline]
    pub(crate) fn is_inherited(&self) -> bool {
        self.origin.is_inherited()
    }

    /// The lock, for calls that a forked child can reach. It gets none.
    fn own_cold(&self) -> Option<MutexGuard<'_, Cold>> {
        (!self.is_inherited()).then(|| lock(&self.cold))
    }

    /// When a limit ends the lease, and which one.
    pub(crate) fn limit(&self) -> (BootTime, EndReason) {
        let late = self.late_hold.get().filter(|(_, end)| *end < self.limit.0);
        late.map_or(self.limit, |(_, end)| (*end, EndReason::MaxHold))
    }

    pub(crate) fn hard_end(&self) -> BootTime {
        self.limit().0
    }

    /// Starts a `max_hold`, once. The watchdog's next plan applies it to the deadline.
    pub(crate) fn start_hold(&self, now: BootTime, max_hold: Duration) {
        self.late_hold.get_or_init(|| (now, now + max_hold));
    }

    pub(crate) fn claim(&self) -> Claim {
        Claim { mode: self.mode, ..Claim::new(self.name.clone(), self.owner, Some(self.token)) }
    }

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_nanos(self.ttl_nanos.load(Ordering::Relaxed))
    }

    /// How long the store is to keep the name without a renewal.
    pub(crate) fn store_ttl(&self) -> Duration {
        self.ttl().saturating_add(self.plan.lock_delay)
    }

    /// Until when the name stays taken after an end that was not clean and lies before `now`.
    pub(crate) fn delayed_until(&self, now: BootTime) -> BootTime {
        lock(&self.cold).ended_at.min(now) + self.plan.lock_delay
    }

    /// When the store's grant of a lease that is over expires, unless a renewal without a response has extended it.
    pub(crate) fn expires_in_store(&self, now: BootTime) -> BootTime {
        let (deadline, store_ttl) = (lock(&self.cold).ended_at, self.store_ttl());
        if deadline >= self.hard_end() {
            // A limit has shortened the deadline, but not the grant.
            return now.min(deadline) + store_ttl;
        }
        deadline + self.plan.lock_delay + deadline::drift(store_ttl) + self.margin
    }

    /// Keeps the client's other waiters back until the lease ends.
    pub(crate) fn keep_place(&self, place: Place) {
        let mut cold = lock(&self.cold);
        // Otherwise it is dropped after the lock.
        if cold.end.is_none() {
            cold.place = Some(place);
        }
    }

    pub(crate) fn take_place(&self) -> Option<Place> {
        lock(&self.cold).place.take()
    }

    /// Notes that work was ended by force, and may still have something on its way.
    pub(crate) fn mark_cut_off(&self) {
        if let Some(mut cold) = self.own_cold() {
            cold.is_cut_off = true;
        }
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.own_cold().is_some_and(|cold| cold.is_cut_off)
    }

    pub(crate) fn mark_interrupted(&self) {
        if let Some(mut cold) = self.own_cold() {
            cold.is_interrupted = true;
        }
    }

    pub(crate) fn has_unfinished_work(&self) -> bool {
        self.own_cold().is_some_and(|cold| cold.is_cut_off || cold.is_interrupted)
    }

    /// How many permits of a semaphore it stands for; zero for a lock.
    pub(crate) fn permits(&self) -> u32 {
        if matches!(self.mode, Mode::Permits(_)) { self.mode.permits_needed() } else { 0 }
    }

    /// How long a lease that is over was held.
    pub(crate) fn held_for(&self) -> Duration {
        lock(&self.cold).ended_at.since(self.since)
    }

    /// What renewals ask for from now on.
    pub(crate) fn set_ttl(&self, ttl: Duration) {
        self.ttl_nanos.store(ttl.as_nanos() as u64, Ordering::Release);
    }

    /// The ttl that the deadline is counted with.
    pub(crate) fn believed(&self) -> Duration {
        Duration::from_nanos(self.believed_nanos.load(Ordering::Acquire)).min(self.ttl())
    }

    /// Counts the deadline with `ttl` from the next acknowledged renewal on.
    pub(crate) fn believe(&self, ttl: Duration) {
        self.believed_nanos.store(ttl.as_nanos() as u64, Ordering::Release);
    }

    /// The work has gone on.
    pub(crate) fn progressed(&self, now: BootTime) {
        self.progress_nanos.store(now.as_nanos(), Ordering::Relaxed);
    }

    /// When the next sign of progress is due; MAX where none is asked for.
    pub(crate) fn progress_due(&self) -> BootTime {
        let last = || BootTime::from_nanos(self.progress_nanos.load(Ordering::Relaxed));
        self.plan.progress_every.map_or(BootTime::MAX, |every| last() + every)
    }

    /// A renewal is about to be sent.
    pub(crate) fn renewal_sent(&self) {
        lock(&self.cold).in_flight += 1;
    }

    /// A renewal was answered, or it is given up and may still reach the store until `unclear_until`.
    pub(crate) fn renewal_over(&self, unclear_until: Option<BootTime>) {
        let mut cold = lock(&self.cold);
        cold.in_flight = cold.in_flight.saturating_sub(1);
        cold.unclear_until = cold.unclear_until.max(unclear_until.unwrap_or(BootTime::ZERO));
    }

    pub(crate) fn set_renewal_error(&self, error: Option<&BackendError>) {
        let error = error.map(BackendError::without_source);
        lock(&self.cold).renewal_error = error;
    }

    pub(crate) fn renewal_error(&self) -> Option<BackendError> {
        self.own_cold()?.renewal_error.clone()
    }

    /// Whether every renewal that was sent has come to its end in the store.
    pub(crate) fn is_quiet(&self, now: BootTime) -> bool {
        let cold = lock(&self.cold);
        cold.in_flight == 0 && cold.unclear_until <= now
    }

    /// Until when the holder may believe; none when the lease is over.
    pub(crate) fn deadline(&self) -> Option<BootTime> {
        match self.deadline.load(Ordering::Acquire) {
            0 => None,
            _ if self.is_inherited() => None,
            nanos => Some(BootTime::from_nanos(nanos)),
        }
    }

    /// A look by the user: the lease is valid at `now`, or it is over for good.
    pub(crate) fn look(&self, now: BootTime, paused: impl FnOnce(BootTime) -> Option<Duration>) -> Due {
        match self.deadline() {
            Some(deadline) if now < deadline => Due::NotYet,
            Some(_) if mutant!(CheckIgnoresDeadline) => Due::NotYet,
            Some(deadline) => {
                let due = self.end_if_due(now, paused(deadline));
                if due == Due::Now {
                    // Nobody holds a lock here.
                    guarded(|| crate::engine::events::state(self, &self.state(now)));
                }
                due
            }
            None => Due::Before,
        }
    }

    /// When to announce the limit: after four fifths of the time until then; MAX without one.
    pub(crate) fn announced_at(&self) -> BootTime {
        match self.hard_end() {
            BootTime::MAX => BootTime::MAX,
            end => end.before(end.since(self.late_hold.get().map_or(self.since, |(start, _)| *start)) / 5),
        }
    }

    /// Announces the limit; the new state, unless the lease is over.
    pub(crate) fn announce_limit(&self) -> Option<LeaseState> {
        let mut cold = lock(&self.cold);
        if cold.end.is_some() || mutant!(LimitUnannounced) {
            return None;
        }
        cold.is_near_limit = true;
        let signals = cold.signals.clone().filter(|_| !cold.at_risk);
        drop(cold);
        let state = self.standing(true);
        if let Some(signals) = signals {
            signals.tell(state.clone());
        }
        Some(state)
    }

    /// The state of a lease that is held and not at risk.
    fn standing(&self, is_near_limit: bool) -> LeaseState {
        match is_near_limit {
            true => LeaseState::NearLimit { ends_at: self.hard_end(), limit: self.limit().1 },
            false => LeaseState::Held,
        }
    }

    /// The holder's own call, when `state` is the end by a limit.
    pub(crate) fn overrun(&self, state: &LeaseState) -> Option<(Overrun, LeaseOver)> {
        match state {
            LeaseState::Ended(reason) if *reason != EndReason::Released => {}
            _ => return None,
        }
        let over = LeaseOver { name: self.name.clone(), token: self.token, state: state.clone() };
        Some((self.on_overrun.clone()?, over))
    }

    /// Ends the lease if its deadline has come. `paused` is for how long nothing ran, as far as the caller knows.
    pub(crate) fn end_if_due(&self, now: BootTime, paused: Option<Duration>) -> Due {
        loop {
            let Some(deadline) = self.deadline() else { return Due::Before };
            if now < deadline {
                return Due::NotYet;
            }
            // The clock thread may have run a moment before, and planned its next wake: then a late reply seems to be
            // on time. Nobody came for the deadline all the same.
            let late = now.since(deadline);
            let paused = paused.max((late >= PAUSE_MIN).then_some(late));
            let state = if now >= self.hard_end() {
                LeaseState::Ended(self.limit().1)
            } else {
                LeaseState::Lost(match paused.filter(|_| !mutant!(PauseUnnoticed)) {
                    Some(paused) => LostCause::Paused { paused },
                    None => LostCause::Expired,
                })
            };
            let mut cold = lock(&self.cold);
            // A renewal may have been acknowledged in time since the load: then look again.
            if self
                .deadline
                .compare_exchange(deadline.as_nanos(), 0, Ordering::AcqRel, Ordering::Acquire)
                .is_ok()
            {
                cold.ended_at = deadline;
                fire(cold, state);
                return Due::Now;
            }
        }
    }

    /// Ends the lease with `state`; false when it was over already.
    pub(crate) fn end(&self, state: LeaseState) -> bool {
        let mut cold = lock(&self.cold);
        let deadline = self.deadline.swap(0, Ordering::AcqRel);
        if deadline == 0 {
            return false;
        }
        cold.ended_at = BootTime::from_nanos(deadline);
        fire(cold, state);
        true
    }

    /// Takes an acknowledged renewal that started when the deadline was `from`.
    ///
    /// Ends nothing itself: it is called under the watchdog's lock, where no signal may fire.
    pub(crate) fn extend(
        &self,
        from: BootTime,
        anchor: BootTime,
        granted: Duration,
        now: BootTime,
    ) -> Extended {
        if mutant!(LateReplyResurrects) {
            let until = deadline::valid_until(now, self.ttl(), granted, self.margin);
            self.deadline.store(until.as_nanos(), Ordering::Release);
            return Extended::Yes;
        }
        if now >= from {
            // Too late, whatever the store says.
            return match self.deadline() {
                None => Extended::Over,
                Some(deadline) if now >= deadline => Extended::Due,
                Some(_) => Extended::Superseded,
            };
        }
        // May be earlier than before: a store that granted less has to be believed (I3).
        let believed = self.believed();
        let until = deadline::valid_until(anchor, believed, granted, self.margin).min(self.hard_end());
        match self.deadline.compare_exchange(
            from.as_nanos(),
            until.as_nanos().max(1),
            Ordering::AcqRel,
            Ordering::Acquire,
        ) {
            Ok(_) => Extended::Yes,
            Err(0) => Extended::Over,
            Err(_) => {
                // It may have reached the store after the one that moved the deadline.
                if granted < believed.saturating_add(self.plan.lock_delay) {
                    self.shorten(until);
                }
                Extended::Superseded
            }
        }
    }

    /// Moves the deadline to `until` if that is earlier.
    pub(crate) fn shorten(&self, until: BootTime) {
        let _ = self.deadline.try_update(Ordering::AcqRel, Ordering::Acquire, |now| {
            (now != 0 && until.as_nanos() < now).then_some(until.as_nanos().max(1))
        });
    }

    /// Warns that the lease is lost at `risk` unless it is renewed, or takes the warning back; returns whether
    /// that was new.
    pub(crate) fn set_at_risk(&self, risk: Option<(BootTime, Duration)>) -> bool {
        let mut cold = lock(&self.cold);
        // A warning that was decided before the deadline moved comes too late.
        if risk.is_some_and(|(deadline, _)| self.deadline() != Some(deadline)) {
            return false;
        }
        let remaining = risk.map(|(_, remaining)| remaining);
        if cold.end.is_some() || cold.at_risk == remaining.is_some() || mutant!(RiskNeverShown) {
            return false;
        }
        cold.at_risk = remaining.is_some();
        let (signals, is_near_limit) = (cold.signals.clone(), cold.is_near_limit);
        drop(cold);
        if let Some(signals) = signals {
            let at_risk = |remaining| LeaseState::AtRisk { remaining };
            signals.tell(remaining.map_or_else(|| self.standing(is_near_limit), at_risk));
        }
        true
    }

    pub(crate) fn state(&self, now: BootTime) -> LeaseState {
        let Some(cold) = self.own_cold() else { return INHERITED };
        match (&cold.end, cold.at_risk) {
            (Some(end), _) => end.clone(),
            (None, true) => {
                LeaseState::AtRisk { remaining: self.deadline().map_or(Duration::ZERO, |d| d.since(now)) }
            }
            (None, false) => self.standing(cold.is_near_limit),
        }
    }

    pub(crate) fn states(&self) -> watch::Receiver<LeaseState> {
        let Some(mut cold) = self.own_cold() else { return watch::channel(INHERITED).1 };
        self.signals(&mut cold).states.subscribe()
    }

    pub(crate) fn cancelled(&self) -> CancellationToken {
        let Some(mut cold) = self.own_cold() else {
            let token = CancellationToken::new();
            token.cancel();
            return token;
        };
        self.signals(&mut cold).cancelled.clone()
    }

    /// Fires the cancellation token, if one was handed out.
    pub(crate) fn cancel(&self) {
        let signals = self.own_cold().and_then(|cold| cold.signals.clone());
        if let Some(signals) = signals {
            guarded(|| signals.cancelled.cancel());
        }
    }

    fn signals<'a>(&self, cold: &'a mut Cold) -> &'a Subscribers {
        let Cold { end, at_risk, is_near_limit, signals, .. } = cold;
        signals.get_or_insert_with(|| {
            let state = match (end.as_ref(), at_risk) {
                (Some(end), _) => end.clone(),
                (None, true) => LeaseState::AtRisk { remaining: Duration::ZERO },
                (None, false) => self.standing(*is_near_limit),
            };
            let cancelled = CancellationToken::new();
            if state.is_loss() {
                cancelled.cancel();
            }
            Arc::new(Subscribers { states: watch::Sender::new(state), cancelled })
        })
    }
}

impl Subscribers {
    /// The end stays the last word, whoever comes late with a warning.
    fn tell(&self, state: LeaseState) {
        self.states.send_if_modified(|current| {
            let goes_on = !current.is_over();
            if goes_on {
                *current = state;
            }
            goes_on
        });
    }
}

/// Writes the end, then tells everybody outside the lock: a waker may ask for the state at once.
fn fire(mut cold: MutexGuard<'_, Cold>, state: LeaseState) {
    cold.end = Some(state.clone());
    if mutant!(LossSignalNeverFires) {
        return;
    }
    let (signals, place) = (cold.signals.clone(), cold.place.take());
    drop(cold);
    if let Some(signals) = signals {
        let loss = state.is_loss();
        // Each is told although another one's waker panics.
        guarded(|| signals.tell(state));
        if loss {
            guarded(|| signals.cancelled.cancel());
        }
    }
    guarded(|| drop(place));
}

impl std::fmt::Debug for LeaseCell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LeaseCell")
            .field("name", &self.name)
            .field("token", &self.token)
            .field("deadline", &self.deadline())
            .finish_non_exhaustive()
    }
}
