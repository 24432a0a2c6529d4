//! The guard of a held lease.

use std::fmt;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::engine::cell::{Due, LeaseCell};
use crate::engine::events;
use crate::engine::pending::RELEASE_WAIT_MAX;
use crate::engine::watchdog::step::{Event, Key};
use crate::engine::watchdog::{IoTask, ReleaseTask};
use crate::types::sync::Arc;
use crate::{
    BackendError, BootTime, Declared, Effect, EndReason, ErrorKind, LeaseClient, LeaseName, LeaseOver,
    LeaseState, Plan, ReleaseRequest, Released, RenewAnswer, Renewal, Settings, SettingsError, Token,
    TtlChange, deadline,
};

/// A held lease.
///
/// The watchdog renews the lease until it is released or dropped, and ends it at its deadline if renewals
/// fail. Call [`Lease::check`] before each step of the work, or run the work in [`Lease::run`]. Also pass
/// [`Lease::token`] to the resource: only the resource can stop a process that was frozen between a check and
/// a write.
///
/// Dropping the lease never blocks or fails: the watchdog releases it in the background. Use
/// [`Lease::release`] to get the outcome. Only `std::mem::forget` leaks a lease.
///
/// In a forked child the lease is [lost](crate::LostCause::Inherited), and stays with the parent. Receivers and cancellation
/// tokens from before the fork are not told.
#[must_use = "a lease is released when it is dropped"]
pub struct Lease {
    pub(crate) cell: Arc<LeaseCell>,
    /// None once released.
    key: Option<Key>,
    pub(crate) client: LeaseClient,
    pub(crate) settings: Settings,
    /// Changes of the ttl are made one after another: each is believed by what is known of the one before.
    changing_ttl: tokio::sync::Mutex<()>,
    /// Until when an attempt of this owner without a clear answer may still reach the store.
    late_until: Option<BootTime>,
}

/// An error from a manual renewal or a TTL change.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RenewError {
    /// The lease has ended.
    #[error(transparent)]
    Over(#[from] LeaseOver),
    /// The store did not respond, or rejected the request. The lease stays valid until its unchanged
    /// deadline. With [`Effect::Unknown`], the store may still have renewed it.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The new TTL conflicts with the lease's settings. Nothing changed.
    #[error(transparent)]
    Settings(#[from] SettingsError),
}

crate::debug_as_display!(RenewError);

impl Lease {
    pub(crate) fn new(
        cell: Arc<LeaseCell>,
        key: Key,
        client: LeaseClient,
        settings: &Settings,
        late_until: Option<BootTime>,
    ) -> Self {
        Lease {
            cell,
            key: Some(key),
            client,
            settings: settings.clone(),
            changing_ttl: tokio::sync::Mutex::default(),
            late_until,
        }
    }

    /// The lease's name.
    pub fn name(&self) -> &LeaseName {
        &self.cell.name
    }

    /// The fencing token of this grant. It is larger than the name's earlier tokens, and does not change
    /// while the lease is held.
    pub fn token(&self) -> Token {
        self.cell.token
    }

    /// An eight-digit fingerprint that identifies this grant's owner in logs.
    pub fn fingerprint(&self) -> String {
        self.cell.owner.fingerprint()
    }

    /// Whether this is a [read lock](crate::Lock::shared).
    pub fn is_shared(&self) -> bool {
        self.cell.is_shared
    }

    /// The current TTL.
    pub fn ttl(&self) -> Duration {
        self.cell.ttl()
    }

    /// How long before the end of the lease its work is to stop. See [`Settings::stop_margin`].
    pub fn stop_margin(&self) -> Duration {
        self.settings.stop_margin
    }

    /// The time until which the lease is valid without another renewal; `None` if it has ended.
    pub fn valid_until(&self) -> Option<BootTime> {
        self.cell.deadline().filter(|_| self.is_valid())
    }

    /// The time at which a limit ends the lease regardless of renewals, and which limit it is; `None` if no
    /// limit is set.
    pub fn limit(&self) -> Option<(BootTime, EndReason)> {
        Some(self.cell.limit()).filter(|(end, _)| *end < BootTime::MAX)
    }

    /// How long the lease stays valid without another renewal; zero if it has ended.
    pub fn remaining(&self) -> Duration {
        self.valid_until().map_or(Duration::ZERO, |until| until.since(self.client.now()))
    }

    /// Checks that the lease is valid now. It reads the clock directly, so it is correct even if the watchdog
    /// has not run. Once it fails, it always fails (I6).
    ///
    /// # Errors
    /// [`LeaseOver`] if the lease has ended. Stop the work.
    pub fn check(&self) -> Result<(), LeaseOver> {
        if self.is_valid() { Ok(()) } else { Err(self.over()) }
    }

    /// The current renewal schedule. It adapts while the lease is held: if the store is slow, renewals start
    /// earlier and have a longer timeout.
    pub fn plan(&self) -> Plan {
        let (round_trip, lag) =
            (self.client.0.lanes.trips.p99(), self.client.0.watchdog.shared().lag().p99());
        let mut plan = self.cell.plan.derive(self.cell.believed(), round_trip, lag);
        plan.validity = deadline::valid_until(
            BootTime::ZERO,
            self.cell.believed(),
            self.cell.store_ttl(),
            self.cell.margin,
        )
        .since(BootTime::ZERO);
        plan
    }

    /// Why the lease is at risk: the last error of a background renewal since the store last responded to
    /// one, or that the renewal waits behind many others. `None` if renewals succeed, or if the store has not responded yet.
    pub fn renewal_error(&self) -> Option<BackendError> {
        self.cell.renewal_error()
    }

    /// The lease's current state.
    pub fn state(&self) -> LeaseState {
        self.is_valid();
        self.cell.state(self.client.now())
    }

    /// Subscribes to state changes. Every subscriber sees the final state.
    pub fn states(&self) -> watch::Receiver<LeaseState> {
        self.cell.states()
    }

    /// A token that is cancelled when the lease is lost, reaches a limit, is dropped or is [completed](Lease::complete).
    /// [`Lease::release`] does not cancel it. Cancelling the token does not end the lease.
    pub fn cancelled(&self) -> CancellationToken {
        self.cell.cancelled()
    }

    /// Records that work under the lease was stopped by force and may still have requests in flight. However
    /// the lease ends from now on, its name stays unavailable for the
    /// [lock delay](crate::Settings::lock_delay), as after a loss.
    ///
    /// Call this when you kill work while its lease is still valid. The lease remains valid and is still
    /// renewed.
    pub fn mark_cut_off(&self) {
        self.cell.mark_cut_off();
    }

    /// Completes when the lease is lost or reaches a limit: no later than its deadline, whether or not the
    /// store responds.
    ///
    /// # Cancel safety
    /// It is safe to drop the future and call this again.
    pub async fn lost(&self) -> LeaseOver {
        let mut states = self.cell.states();
        let lost = states.wait_for(LeaseState::is_loss).await.is_ok();
        if !lost {
            // The sender lives in the cell that this guard holds.
            std::future::pending::<()>().await;
        }
        self.over()
    }

    /// Renews the lease now, independently of the watchdog. Use it for a [fixed](crate::Settings::fixed)
    /// lease.
    ///
    /// # Errors
    /// [`RenewError::Over`] if the store reports that the lease is gone, or the lease expired before the
    /// response arrived; [`RenewError::Backend`] if the outcome is unknown.
    ///
    /// # Cancel safety
    /// If the future is dropped, the store may have renewed the lease, but the local deadline is unchanged.
    pub async fn renew(&self) -> Result<(), RenewError> {
        self.renew_once(|| {}).await
    }

    /// Changes the TTL. A shorter TTL takes effect locally first, and a longer one in the store first.
    /// Changes to one lease are applied one at a time, in the order of the calls.
    ///
    /// The holder relies on a longer TTL only after the store has acknowledged it and no renewal with the
    /// shorter TTL can still reach the store. If a renewal was abandoned just before, this takes up to the
    /// operation timeout.
    ///
    /// # Errors
    /// As [`Lease::renew`]; [`ErrorKind::Unsupported`] or [`ErrorKind::ConfigInvalid`], with nothing changed,
    /// if the store does not support the change; [`RenewError::Settings`] if the TTL is so short that
    /// [`Settings::stop_margin`] would make [`Lease::run`] stop the work even when renewals are on time.
    ///
    /// # Cancel safety
    /// If the future is dropped, the holder does not rely on a longer TTL. The store may keep it for one
    /// renewal.
    pub async fn set_ttl(&self, ttl: Duration) -> Result<(), RenewError> {
        let profile = self.client.profile();
        let refused = match self.cell.plan.auto_renew {
            true => self.client.refuse_ttl(ttl),
            false => profile.refuse_ttl(ttl),
        };
        refused?;
        profile.refuse_ttl(ttl.saturating_add(self.cell.plan.lock_delay))?;
        if profile.ttl_change == TtlChange::Refused {
            let message = "this store cannot change the ttl of a held lease; nothing changed";
            return Err(self.client.unsupported("set_ttl", message).with_name(self.name()).into());
        }
        Settings::refuse_margin(self.settings.stop_margin, ttl)?;
        if self.cell.is_inherited() {
            return Err(self.over().into());
        }
        let _turn = self.changing_ttl.lock().await;
        self.check()?;
        if ttl <= self.cell.believed() {
            self.cell.set_ttl(ttl);
            self.cell.believe(ttl);
            self.cell.shorten(deadline::valid_until(self.client.now(), ttl, ttl, self.cell.margin));
            self.answer(|key| Event::Replan { key });
            return self.renew_once(|| {}).await;
        }
        // From here on every renewal asks for the longer one, and the deadline goes on with the shorter.
        let before = self.cell.ttl();
        self.cell.set_ttl(ttl);
        let mut changing = Changing { cell: &self.cell, before: Some(before) };
        self.quiet().await?;
        self.renew_once(|| self.cell.believe(ttl)).await?;
        changing.before = None;
        Ok(())
    }

    /// Waits until no renewal that was sent before can reach the store any more.
    async fn quiet(&self) -> Result<(), RenewError> {
        /// Between two looks.
        const LOOK: Duration = Duration::from_millis(5);
        let timeout = self.client.0.operation_timeout;
        let give_up = self.client.now() + timeout * 3;
        loop {
            self.check()?;
            let now = self.client.now();
            if self.cell.is_quiet(now) {
                return Ok(());
            }
            if now >= give_up {
                let error = self.client.timeout("set_ttl", Effect::Unknown, timeout * 3);
                return Err(error.with_name(self.name()).into());
            }
            self.client.0.watchdog.sleep_until(now + LOOK).await;
        }
    }

    /// One renewal; `acknowledged` is done before the deadline moves.
    async fn renew_once(&self, acknowledged: impl FnOnce() + Send) -> Result<(), RenewError> {
        self.check()?;
        let (Some(key), Some(from)) = (self.key, self.cell.deadline()) else {
            return Err(self.over().into());
        };
        let sent_at = self.client.now();
        // In this order: see the watchdog's renewals.
        let mut sent = Sent::new(&self.cell, &self.client);
        let renewal = [Renewal::new(self.cell.claim(), self.cell.store_ttl(), sent_at)];
        let limit = from.since(sent_at).min(self.client.0.operation_timeout);
        let timeout = self.client.call_timeout(sent_at, limit, from);
        let call = self.client.0.backend.renew(&renewal);
        let answers = self.client.within(timeout, call).await;
        let answer = answers.and_then(|all| all.into_iter().next());
        sent.is_clear = match &answer {
            Some(Ok(_)) => true,
            Some(Err(e)) => e.effect() == Effect::None,
            None => false,
        };
        drop(sent);
        match answer {
            Some(Ok(RenewAnswer::Renewed { anchor, ttl: granted, .. })) => {
                acknowledged();
                self.answer(|_| Event::Renewed { key, from, anchor, granted });
            }
            Some(Ok(RenewAnswer::Lost(cause))) => self.answer(|_| Event::Gone { key, cause }),
            Some(Err(e)) => return Err(e.into()),
            None => {
                self.check()?;
                let error = self.client.timeout("renew", Effect::Unknown, limit);
                return Err(error.with_name(self.name()).into());
            }
        }
        Ok(self.check()?)
    }

    fn answer(&self, event: impl FnOnce(Key) -> Event) {
        if let Some(key) = self.key {
            self.client.0.watchdog.shared().answer(vec![event(key)]);
        }
    }

    /// As [`Lease::release`], but returns the store's response without judging it, so a lost lease is no error.
    ///
    /// # Errors
    /// The store's error. In a forked child it is [`ErrorKind::ConfigInvalid`], and nothing is released.
    ///
    /// # Cancel safety
    /// As [`Lease::release`].
    pub async fn release_grant(mut self) -> Result<Released, BackendError> {
        self.client.refuse_inherited("release").map_err(|e| e.with_name(self.name()))?;
        // One reading serves the whole release.
        let now = self.client.now();
        let Some(mut task) = self.finish(now, true) else { return Ok(Released::AlreadyReleased) };
        let _place = task.place.take();
        let mut request = ReleaseRequest::new(task.claim.clone(), now);
        let (backend, keep_until) = (std::sync::Arc::clone(&task.backend), task.keep_until);
        let records = task.ticket.records_ahead();
        let mut background = InBackground { client: &self.client, task: Some(task) };
        let mut followed = Ok(());
        if let Some(records) = records {
            // why: nothing is sent before the record of the work, or the next holder would repeat it.
            followed = self.client.bounded("release", Effect::None, records.passed().map(Ok)).boxed().await;
            request.sent_at = self.client.now();
        }
        request.keep_for = keep_until.since(request.sent_at);
        let result = match followed {
            Ok(()) => {
                let call = backend.release(&request);
                self.client.bounded_from(request.sent_at, "release", Effect::Unknown, call).await
            }
            Err(error) => Err(error),
        };
        if let Some(meters) = self.client.0.lanes.meters {
            let outcome = match &result {
                Ok(_) => "ok",
                Err(e) if e.kind() == ErrorKind::Timeout => "timeout",
                Err(_) => "error",
            };
            meters.requested("release", outcome, self.client.now().since(now));
            meters.released(result.as_ref().map_or("failed", events::word));
        }
        let result = result.map_err(|e| e.with_name(&self.cell.name));
        // While the release is still listed, so that a flush finds the history's record of it.
        events::released(&self.cell, &result);
        match &result {
            Ok(_) => background.acknowledged(),
            Err(error) => background.task.iter().for_each(|task| task.ticket.set_error(Some(error))),
        }
        result
    }

    /// For work that has just ended under a valid lease: asks the store whether it has taken the lease away, which shows only
    /// at a renewal. Returns whether the store has responded.
    ///
    /// # Errors
    /// The loss.
    pub async fn confirm(&self) -> Result<bool, LeaseOver> {
        match self.renew().await {
            Err(RenewError::Over(over)) if !over.state.has_run_out() => Err(over),
            renewed => Ok(renewed.is_ok()),
        }
    }

    /// Releases a lease under which no work ran, so `min_hold` does not apply. A failed release continues in the background.
    pub(crate) async fn release_unused(mut self) {
        self.settings.min_hold = Duration::ZERO;
        let _ = self.release_grant().await;
    }

    /// Waits until no earlier attempt of this owner can reach the store any more.
    pub(crate) async fn outwait_late_attempts(&self) {
        if let Some(until) = self.late_until {
            self.client.0.watchdog.sleep_until(until).await;
        }
    }

    /// Ends the lease in this process, and leaves its grant in the store.
    pub(crate) fn detach(mut self) {
        let Some(key) = self.key.take() else { return };
        let _place = self.cell.take_place();
        self.cell.end(LeaseState::Ended(EndReason::Released));
        self.client.0.watchdog.shared().remove(key);
    }

    /// Starts the lease's `max_hold` now.
    pub(crate) fn start_hold(&self, max_hold: Duration) {
        self.cell.start_hold(self.client.now(), max_hold);
        self.answer(|key| Event::Replan { key });
    }

    /// Ends the lease here, so that another one can take over its grant. The grant is released unless that is confirmed.
    pub(crate) fn end_for_successor(&mut self) -> Succession<'_> {
        let task = self.finish(self.client.now(), true);
        self.cell.cancel();
        Succession { cell: &self.cell, release: InBackground { client: &self.client, task } }
    }

    /// Marks the lease done and stops its renewals, in this order (I8). Returns what is left to tell the store:
    /// nothing where the grant has to run out by itself.
    fn finish(&mut self, now: BootTime, in_order: bool) -> Option<ReleaseTask> {
        let key = self.key.take()?;
        let place = self.cell.take_place();
        // What is over by the clock is lost, also when nobody had looked.
        let is_clean = self.is_valid_at(now) && in_order && !self.cell.has_unfinished_work();
        if mutant!(ReleaseTellsLoss) {
            self.cell.end(LeaseState::Lost(crate::LostCause::Expired));
        }
        let was_held = self.cell.end(LeaseState::Ended(EndReason::Released));
        if let Some(meters) = self.client.0.lanes.meters.filter(|_| was_held && !self.cell.name.is_reserved())
        {
            meters.held(now.since(self.cell.since));
        }
        self.client.0.watchdog.shared().remove(key);
        if let Some(handover) = &self.client.0.handover {
            handover.released(&self.cell.name, self.cell.since, now);
        }
        let mut keep_until = if self.settings.min_hold.is_zero() {
            BootTime::ZERO
        } else {
            self.cell.since + self.settings.min_hold
        };
        if !is_clean && !self.cell.plan.lock_delay.is_zero() {
            let delayed = self.cell.delayed_until(now);
            if now < delayed && !self.can_keep_name() {
                return None;
            }
            keep_until = keep_until.max(delayed);
        }
        let helps_until = (!self.cell.name.is_reserved()).then(|| self.release_helps_until(now));
        let mut task = self.client.release_task(self.cell.claim(), self.cell.store_ttl(), helps_until, now);
        task.keep_until = keep_until;
        task.again_at = self.late_until.filter(|late_until| now < *late_until);
        task.place = place;
        Some(task)
    }

    /// Until when the release of this lease, which is over, is worth delaying an exit.
    fn release_helps_until(&self, now: BootTime) -> BootTime {
        let profile = self.client.profile();
        let until = match profile.restarts_ttls {
            // It saves one TTL at most, which is not worth a much longer wait.
            true => now + self.cell.store_ttl().saturating_mul(2),
            false => self.cell.expires_in_store(now) + profile.expiry_lag,
        };
        until.min(now + RELEASE_WAIT_MAX)
    }

    /// Whether a release can keep the name taken. A reader's cannot, because other readers may remain.
    pub(crate) fn can_keep_name(&self) -> bool {
        self.client.profile().keep_for == Declared::Yes && !self.cell.is_shared
    }

    #[inline]
    fn is_valid(&self) -> bool {
        let now = self.client.now();
        // The usual answer first: one load, without the setup that ending a lease needs.
        self.cell.deadline().is_some_and(|deadline| now < deadline) || self.is_valid_at(now)
    }

    fn is_valid_at(&self, now: BootTime) -> bool {
        let due = self.cell.look(now, |deadline| self.client.0.watchdog.shared().paused(now, deadline));
        if due == Due::Now && self.cell.on_overrun.is_some() {
            let (cell, state) = (Arc::clone(&self.cell), self.cell.state(now));
            self.client.submit(IoTask::Overrun { cell, state });
        }
        due == Due::NotYet
    }

    #[cold]
    pub(crate) fn over(&self) -> LeaseOver {
        LeaseOver {
            name: self.cell.name.clone(),
            token: self.cell.token,
            state: self.cell.state(self.client.now()),
        }
    }
}

/// A renewal by hand under way; dropped without a clear answer, it may still reach the store.
struct Sent<'a> {
    cell: &'a LeaseCell,
    client: &'a LeaseClient,
    is_clear: bool,
}

impl<'a> Sent<'a> {
    fn new(cell: &'a LeaseCell, client: &'a LeaseClient) -> Self {
        cell.renewal_sent();
        Sent { cell, client, is_clear: false }
    }
}

impl Drop for Sent<'_> {
    fn drop(&mut self) {
        let late_until = self.client.now() + self.client.0.lanes.late_max;
        self.cell.renewal_over((!self.is_clear).then_some(late_until));
    }
}

/// A longer ttl that is not believed yet; given up, renewals ask for the former one again.
struct Changing<'a> {
    cell: &'a LeaseCell,
    before: Option<Duration>,
}

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        if let Some(before) = self.before {
            self.cell.set_ttl(before);
        }
    }
}

/// A release whose answer is still out; dropped, it goes on in the background.
struct InBackground<'a> {
    client: &'a LeaseClient,
    task: Option<ReleaseTask>,
}

impl InBackground<'_> {
    /// The store has the release. It is repeated only if an earlier attempt of its owner may still arrive.
    fn acknowledged(&mut self) {
        self.task = self.task.take().filter(|task| task.again_at.is_some());
        self.task.iter().for_each(|task| task.ticket.becomes_cleanup());
    }
}

impl Drop for InBackground<'_> {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            self.client.release_in_background(task);
        }
    }
}

/// See [`Lease::end_for_successor`].
pub(crate) struct Succession<'a> {
    cell: &'a LeaseCell,
    release: InBackground<'a>,
}

impl Succession<'_> {
    pub(crate) fn confirm(mut self) {
        self.release.acknowledged();
        events::released(self.cell, &Ok(Released::Released));
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.cell.is_inherited() {
            std::mem::forget(Arc::clone(&self.cell));
            return;
        }
        if self.key.is_none() {
            return;
        }
        self.cell.cancel();
        // What a panic has cut off may still be on its way.
        if let Some(task) = self.finish(self.client.now(), !std::thread::panicking()) {
            self.client.release_in_background(task);
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("name", self.name())
            .field("token", &self.token())
            .field("state", &self.state())
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;
    use std::time::Duration;

    use crate::types::sync::counted::LOADS;
    use crate::{
        Alarm, BootTime, Clock, LeaseClient, MemoryBackend, Released, Settings, SystemClock, TryAcquire,
        Watchdog,
    };

    thread_local! {
        static READINGS: Cell<u32> = const { Cell::new(0) };
    }

    /// The machine's clock; each thread counts its readings.
    #[derive(Debug)]
    struct Counting;

    impl Clock for Counting {
        fn now(&self) -> BootTime {
            READINGS.set(READINGS.get() + 1);
            SystemClock.now()
        }

        fn awake(&self) -> BootTime {
            READINGS.set(READINGS.get() + 1);
            SystemClock.awake()
        }

        fn unix_micros(&self) -> u64 {
            SystemClock.unix_micros()
        }

        fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
            SystemClock.alarm()
        }
    }

    #[tokio::test]
    async fn a_check_costs_one_reading_of_the_clock_and_one_load() {
        let watchdog = Watchdog::with_clock(Arc::new(Counting)).expect("threads");
        let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
        let name = "n".parse().expect("legal");
        let Ok(TryAcquire::Granted(lease)) = client.try_acquire(&name, &Settings::new()).await else {
            panic!("held by nobody")
        };
        let before = (READINGS.get(), LOADS.get());
        for _ in 0..100 {
            lease.check().expect("held");
        }
        assert_eq!((READINGS.get() - before.0, LOADS.get() - before.1), (100, 100));
    }

    #[tokio::test]
    async fn after_work_that_was_cut_off_a_valid_lease_leaves_its_name_taken_too() {
        let watchdog = Watchdog::start().expect("threads");
        let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
        let name = "n".parse().expect("legal");
        let settings = Settings::new().lock_delay(Duration::from_secs(60));
        for is_cut_off in [false, true] {
            let Ok(TryAcquire::Granted(lease)) = client.try_acquire(&name, &settings).await else {
                panic!("free: the release before was in order")
            };
            if is_cut_off {
                lease.mark_cut_off();
            }
            lease.check().expect("valid all the same");
            assert!(matches!(lease.release_grant().await, Ok(Released::Released)));
        }
        let next = client.try_acquire(&name, &settings).await;
        assert!(matches!(next, Ok(TryAcquire::Held(_))), "{next:?}");
    }
}
