//! The watchdog: two threads that keep leases alive and end them on time.
//!
//! 1. The **clock thread** sleeps on an alarm of the boot clock, takes the lock, makes one pure
//!    [`step`], publishes its next wake under the same lock, and carries the actions out: it ends
//!    leases, fires signals, and orders renewals. It runs no backend code and no runtime.
//! 2. The **I/O thread** is a current-thread runtime. Each renewal call, abandoned attempt and
//!    background release is a task of its own there, raced against its time limit.
//!
//! What can go wrong, and where it is handled:
//! * Every worker of the user's runtime is blocked: neither thread belongs to it.
//! * A backend blocks the I/O thread: the clock thread still ends leases on time.
//! * A lease is registered between "compute the next wake" and "sleep": the wake is published under
//!   the lock, and an alarm that was rung does not sleep (checked under shuttle).
//! * Neither thread ran (frozen, suspended): a check reads the clock itself ([`crate::engine::cell`]).
//! * A user's waker, or the drop of a user's value, calls back into watchdog, client or guard: none runs
//!   under a lock of ours.
//! * It panics: the clock thread goes on with the next action.
//! * The process forks: the child has neither thread. It leaves the lock and the alarm alone ([`crate::types::fork`]).

mod driven;
mod io;
#[cfg(all(test, shuttle))]
mod model;
mod on_tokio;
mod pause;
pub(crate) mod step;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc as StdArc;
use std::task::Waker;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::engine::cell::{Due, LeaseCell};
use crate::engine::measured::Measured;
use crate::kit::timers::{Scheduler, Sleep, TimerHandle, Timers};
use crate::types::fork::{Origin, Static};
use crate::types::rng::SharedJitter;
use crate::types::sync::{Arc, Mutex, MutexGuard, guarded, lock};
use crate::{Alarm, BackendContext, BootTime, Clock, LeaseBackend, LeaseState, OwnerId, SystemClock};

pub use driven::Driven;
pub use io::current_thread_runtime;
pub(crate) use io::{Abandoned, CLEANUPS_MAX, IoTask, Lanes, ReleaseTask};
pub(crate) use on_tokio::TokioClock;
use pause::{Pauses, suspended};
use step::{Action, Event, Group, Key, State};

/// The watchdog could not start. Nothing was acquired, because no lease is safe without it.
#[derive(thiserror::Error)]
#[error(
    "the watchdog could not start ({source}): nothing was acquired. Threads or file descriptors may be exhausted (ulimit -u, ulimit -n)"
)]
pub struct WatchdogError {
    source: std::io::Error,
}

crate::debug_as_display!(WatchdogError);

/// Renews leases and ends them at their deadlines. Clones share its two threads, which stop when the last
/// clone and the last client are dropped.
///
/// Create the watchdog first: clients and backends need it.
#[derive(Clone)]
pub struct Watchdog(StdArc<Running>);

struct Running {
    shared: StdArc<WatchdogShared>,
    io: tokio::runtime::Handle,
}

/// What the threads, the clients and the sleeps share.
pub(crate) struct WatchdogShared {
    clock: StdArc<dyn Clock>,
    alarm: StdArc<dyn Alarm>,
    core: Mutex<Core>,
    /// How late the clock thread was.
    lag: StdArc<Measured>,
    tasks: mpsc::UnboundedSender<IoTask>,
    pub(crate) origin: Origin,
}

struct Core {
    leases: State,
    timers: Timers,
    /// Until when the clock thread sleeps, or will: whoever sets an earlier timer rings.
    next_wake: BootTime,
    pauses: Pauses,
    stopping: bool,
    steps: u64,
}

/// Statistics of a watchdog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchdogStats {
    /// The number of leases that it manages.
    pub held: usize,
    /// The number of pending sleeps.
    pub sleeping: usize,
    /// Steps of the clock thread since its start.
    pub steps: u64,
    /// Renewals sent to backends since its start.
    pub renewals_sent: u64,
    /// The number of backend calls that carried those renewals.
    pub batches_sent: u64,
}

impl Watchdog {
    /// Starts a watchdog on the machine's clock.
    ///
    /// # Errors
    /// [`WatchdogError`] if the operating system cannot provide threads or file descriptors.
    pub fn start() -> Result<Self, WatchdogError> {
        Self::with_clock(StdArc::new(SystemClock))
    }

    /// Starts a watchdog on another clock, for tests.
    ///
    /// # Errors
    /// As [`Watchdog::start`].
    pub fn with_clock(clock: StdArc<dyn Clock>) -> Result<Self, WatchdogError> {
        let failed = |source| WatchdogError { source };
        let alarm = clock.alarm().map_err(failed)?;
        let (shared, inbox) = WatchdogShared::new(clock, alarm);
        let io = io::start(StdArc::downgrade(&shared), inbox).map_err(failed)?;
        // From here on a dropped `Running` stops the I/O thread too.
        let running = Running { shared: StdArc::clone(&shared), io };
        std::thread::Builder::new()
            .name("leasehold-clock".into())
            .spawn(move || shared.run())
            .map_err(failed)?;
        Ok(Watchdog(StdArc::new(running)))
    }

    /// The process-wide watchdog, started on first use. A forked child gets its own.
    ///
    /// # Errors
    /// As [`Watchdog::start`]; a later call tries again.
    pub fn global() -> Result<Self, WatchdogError> {
        static GLOBAL: Static<Option<Watchdog>> = Static::new(None);
        let mut global = GLOBAL.locked();
        match &*global {
            Some(watchdog) if !watchdog.0.shared.origin.is_inherited() => Ok(watchdog.clone()),
            _ => Ok(global.insert(Self::start()?).clone()),
        }
    }

    /// As [`BackendContext::sleep_until`], without making a context for it.
    pub(crate) fn sleep_until(&self, at: BootTime) -> Sleep {
        self.timers().sleep_until(at)
    }

    pub(crate) fn timers(&self) -> TimerHandle {
        TimerHandle(StdArc::<WatchdogShared>::downgrade(&self.0.shared))
    }

    /// The context that a backend's constructor needs.
    pub fn context(&self) -> BackendContext {
        BackendContext {
            clock: StdArc::clone(&self.0.shared.clock),
            timers: self.timers(),
            io: self.0.io.clone(),
            may_create: true,
            reported: None,
            origin: self.0.shared.origin,
        }
    }

    /// Returns statistics, for tests and dashboards.
    pub fn stats(&self) -> WatchdogStats {
        if self.0.shared.origin.is_inherited() {
            return WatchdogStats::default();
        }
        let core = self.0.shared.lock();
        if cfg!(debug_assertions) {
            core.leases.check_timers();
        }
        WatchdogStats {
            held: core.leases.held(),
            sleeping: core.timers.len(),
            steps: core.steps,
            renewals_sent: core.leases.renewals_sent,
            batches_sent: core.leases.batches_sent,
        }
    }

    /// Updates the gauges of [`metrics::METRICS`](crate::metrics::METRICS). Call it before each scrape, or
    /// every few seconds. It visits every held lease.
    #[cfg(feature = "metrics")]
    pub fn publish_metrics(&self) {
        if self.0.shared.origin.is_inherited() {
            return;
        }
        let now = self.0.shared.now();
        let mut elections = crate::metrics::elections();
        let standing = self.0.shared.lock().leases.standing(now, &mut elections);
        crate::metrics::publish(&standing, &elections);
    }

    pub(crate) fn shared(&self) -> &StdArc<WatchdogShared> {
        &self.0.shared
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.shared.origin.is_inherited() {
            std::mem::forget((StdArc::clone(&self.shared), self.io.clone()));
        } else {
            self.shared.stop();
        }
    }
}

impl fmt::Debug for Watchdog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watchdog").field("clock", &self.0.shared.clock).finish_non_exhaustive()
    }
}

impl Core {
    /// How long after the planned wake `now` is.
    fn late(&self, now: BootTime) -> Duration {
        // The first turn had nothing to be late for.
        if self.next_wake == BootTime::ZERO { Duration::ZERO } else { now.since(self.next_wake) }
    }

    /// For how long nothing has run until `now`.
    fn paused(&mut self, now: BootTime, suspended: Duration) -> Duration {
        let late = self.late(now);
        self.pauses.seen(now, late, suspended)
    }
}

impl WatchdogShared {
    fn new(
        clock: StdArc<dyn Clock>,
        alarm: StdArc<dyn Alarm>,
    ) -> (StdArc<Self>, mpsc::UnboundedReceiver<IoTask>) {
        let (tasks, inbox) = mpsc::unbounded_channel();
        let lag = StdArc::<Measured>::default();
        let core = Core {
            leases: State::new(SharedJitter::seeded(), StdArc::clone(&lag)),
            timers: Timers::default(),
            next_wake: BootTime::ZERO,
            pauses: Pauses::new(suspended(&*clock, clock.now())),
            stopping: false,
            steps: 0,
        };
        let (core, origin) = (Mutex::new(core), Origin::here());
        (StdArc::new(WatchdogShared { clock, alarm, core, lag, tasks, origin }), inbox)
    }

    fn lock(&self) -> MutexGuard<'_, Core> {
        lock(&self.core)
    }

    pub(crate) fn now(&self) -> BootTime {
        self.clock.now()
    }

    pub(crate) fn lag(&self) -> &Measured {
        &self.lag
    }

    /// Until when the clock thread sleeps.
    pub(crate) fn next_wake(&self) -> BootTime {
        self.lock().next_wake
    }

    pub(crate) fn submit(&self, task: IoTask) {
        // The I/O thread lives as long as a watchdog or a client does; when it is gone, so is
        // everything that could have sent this, and the store's own expiry cleans up.
        let _ = self.tasks.send(task);
    }

    pub(crate) fn add_group(&self, backend: StdArc<dyn LeaseBackend>, lanes: StdArc<Lanes>) -> u32 {
        if self.origin.is_inherited() {
            // Its client refuses every call, and is leaked.
            return 0;
        }
        let group = Group::new(backend, lanes);
        self.lock().leases.add_group(group)
    }

    pub(crate) fn remove_group(&self, group: u32) {
        let removed = self.lock().leases.remove_group(group);
        drop(removed);
    }

    pub(crate) fn add(&self, group: u32, cell: Arc<LeaseCell>, anchor: BootTime) -> Key {
        let mut core = self.lock();
        let key = core.leases.add(group, cell, anchor);
        self.publish(core);
        key
    }

    /// Whether a client holds `name`. Scans all leases, so it is for error paths.
    pub(crate) fn holds(&self, group: u32, name: &crate::LeaseName) -> bool {
        self.lock().leases.holds(group, name)
    }

    pub(crate) fn remove(&self, key: Key) -> bool {
        let removed = self.lock().leases.remove(key);
        removed.is_some()
    }

    /// Publishes an earlier wake and rings for it.
    fn publish(&self, mut core: MutexGuard<'_, Core>) {
        let next = core.leases.next_wake().min(core.timers.next());
        if next < core.next_wake {
            core.next_wake = next;
            drop(core);
            self.alarm.ring();
        }
    }

    /// For how long nothing ran when `deadline` passed, seen by somebody who finds it over: none when the clock
    /// thread is on time.
    pub(crate) fn paused(&self, now: BootTime, deadline: BootTime) -> Option<Duration> {
        let suspended = suspended(&*self.clock, now);
        let mut core = self.lock();
        core.paused(now, suspended);
        core.pauses.at(deadline)
    }

    /// The clock thread. Should a turn ever panic, the next one goes on: no loss signal may depend on
    /// a defect elsewhere.
    fn run(&self) {
        loop {
            let turn = || self.turn().map(|next| self.alarm.wait(next));
            match catch_unwind(AssertUnwindSafe(turn)) {
                Ok(Some(())) => {}
                Ok(None) => return,
                Err(_) => std::thread::yield_now(),
            }
        }
    }

    /// One turn of the clock thread: until when it may sleep after it; none when it is to end.
    fn turn(&self) -> Option<BootTime> {
        let mut actions = Vec::new();
        let mut wakers = Vec::new();
        // The clock may be the user's: it is read outside the lock.
        let now = self.clock.now();
        let suspended = suspended(&*self.clock, now);
        let next = {
            let mut core = self.lock();
            if core.stopping {
                return None;
            }
            let late = core.late(now);
            // What takes longer is a pause, and says nothing about the next wake.
            if core.next_wake != BootTime::ZERO && now >= core.next_wake && late < step::PAUSE_MIN {
                self.lag.add(late);
            }
            core.steps += 1;
            let paused = core.paused(now, suspended);
            core.leases.step(Event::Tick, now, paused, &mut actions);
            core.timers.take_due(now, step::LEASES_PER_STEP_MAX, &mut wakers);
            // A wake that is still ahead stays, even if its lease is gone: else every short lease would ring anew.
            let planned = if now < core.next_wake { core.next_wake } else { BootTime::MAX };
            core.next_wake = core.leases.next_wake().min(core.timers.next()).min(planned);
            core.next_wake
        };
        self.carry_out(actions);
        wake_all(wakers);
        Some(next)
    }

    /// Takes the answers of a backend. They are collected before: what makes them, and what drops the
    /// backend's errors, is not run under the lock.
    pub(crate) fn answer(&self, events: Vec<Event>) {
        let mut actions = Vec::new();
        let now = self.clock.now();
        let suspended = suspended(&*self.clock, now);
        let mut core = self.lock();
        let paused = core.paused(now, suspended);
        for event in events {
            core.leases.step(event, now, paused, &mut actions);
        }
        self.publish(core);
        self.carry_out(actions);
    }

    /// Outside the lock: signals wake code of the user, and so may the drop of the last share of a
    /// lease. A panic in it does not keep the next action from being carried out.
    fn carry_out(&self, actions: Vec<Action>) {
        for action in actions {
            guarded(move || match action {
                Action::Renew(batch) => self.submit(IoTask::Renew(batch)),
                Action::EndDue { cell, paused } => {
                    let now = self.clock.now();
                    // An answer that comes right behind the clock thread is on time.
                    let seen = || self.lock().pauses.at(cell.deadline()?);
                    if cell.end_if_due(now, paused.or_else(seen)) == Due::Now {
                        let state = cell.state(now);
                        self.submit(IoTask::Tell { cell, state });
                    }
                }
                Action::End { cell, state } => {
                    if cell.end(state.clone()) {
                        self.submit(IoTask::Tell { cell, state });
                    }
                }
                Action::NearLimit { cell } => {
                    if let Some(state) = cell.announce_limit() {
                        self.submit(IoTask::Tell { cell, state });
                    }
                }
                Action::Risk { cell, risk } => {
                    if let (true, Some((_, remaining))) = (cell.set_at_risk(risk), risk) {
                        self.submit(IoTask::Tell { cell, state: LeaseState::AtRisk { remaining } });
                    }
                }
            });
        }
    }

    fn stop(&self) {
        let wakers = {
            let mut core = self.lock();
            core.stopping = true;
            core.timers.take_all()
        };
        self.alarm.ring();
        self.submit(IoTask::Stop);
        wake_all(wakers);
    }
}

impl Scheduler for WatchdogShared {
    fn now(&self) -> BootTime {
        self.clock.now()
    }

    /// Wakers are made and dropped outside the lock: dropping one may run any code, ours included.
    fn set_timer(&self, at: BootTime, id: Option<u64>, waker: Waker) -> Option<u64> {
        if self.origin.is_inherited() {
            return None;
        }
        let (id, _replaced) = {
            let mut core = self.lock();
            if core.stopping {
                return None;
            }
            let id = id.unwrap_or_else(|| core.timers.new_id());
            let replaced = core.timers.set(at, id, waker);
            let earlier = at < core.next_wake;
            if earlier {
                core.next_wake = at;
            }
            drop(core);
            if earlier {
                self.alarm.ring();
            }
            (id, replaced)
        };
        Some(id)
    }

    fn forget_timer(&self, at: BootTime, id: u64) {
        if self.origin.is_inherited() {
            return;
        }
        let forgotten = self.lock().timers.remove(at, id);
        drop(forgotten);
    }

    fn renew_soon(&self, owner: OwnerId) {
        if self.origin.is_inherited() {
            return;
        }
        let now = self.clock.now();
        let mut core = self.lock();
        core.leases.renew_soon(owner, now);
        self.publish(core);
    }
}

fn wake_all(wakers: Vec<Waker>) {
    for waker in wakers {
        guarded(|| waker.wake());
    }
}
