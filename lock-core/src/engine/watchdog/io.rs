//! The I/O thread: every backend call that no user is waiting for.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc, watch};

use super::WatchdogShared;
use super::step::{Batch, Event, Key};
use crate::engine::cell::LeaseCell;
use crate::engine::events;
use crate::engine::measured::Measured;
use crate::kit::call_context::relayed;
use crate::kit::request_timeout::RequestTimeout;
use crate::kit::retry::{Retry, Setback};
use crate::metrics::Meters;
use crate::types::pending::Ticket;
use crate::types::sync::guarded;
use crate::{
    Attempt, BackendError, BootTime, Claim, Effect, ErrorKind, LeaseBackend, LeaseState, ReleaseRequest,
    RenewAnswer, Renewal, WriteKind,
};

/// Calls in flight at once, for each client: renewals, and clean-ups beside them, so that neither a
/// store that hangs nor a kind of call that hangs starves the others.
const RENEWALS_IN_FLIGHT_MAX: usize = 48;
const CLEANUPS_IN_FLIGHT_MAX: usize = 16;
/// Clean-ups of one client under way at once, beyond which it acquires nothing more (I10): each acquire may
/// leave one behind, and a store that does not answer ends none. More than the leases that one process
/// holds in any measurement here, so that dropping all of them at once is not in the way of the next.
pub(crate) const CLEANUPS_MAX: usize = 16_384;
/// How long a stopped watchdog goes on cleaning up.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// The calls that one client may have in flight.
#[derive(Debug)]
pub(crate) struct Lanes {
    renewals: Semaphore,
    cleanups: Semaphore,
    /// How long calls that were answered took.
    pub(crate) trips: Measured,
    /// How long the last answered renewal took. `trips` is only exact to a factor of two.
    last_trip_ms: AtomicU64,
    /// How long a call that was given up may still be on its way to the store.
    pub(crate) late_max: Duration,
    /// Whether it was told that a renewal that fails leaves no time for another one.
    is_slow: AtomicBool,
    /// Where figures go; none unless somebody wants them.
    pub(crate) meters: Option<&'static Meters>,
}

impl Lanes {
    pub(crate) fn new(late_max: Duration) -> Self {
        Lanes {
            renewals: Semaphore::new(RENEWALS_IN_FLIGHT_MAX),
            cleanups: Semaphore::new(CLEANUPS_IN_FLIGHT_MAX),
            trips: Measured::default(),
            last_trip_ms: AtomicU64::new(0),
            late_max,
            is_slow: AtomicBool::new(false),
            meters: None,
        }
    }

    /// Warns, once, when a lease cannot be renewed in time if one call fails.
    fn judge(&self, cell: &LeaseCell, lag: Duration) {
        let plan = cell.plan.derive(cell.believed(), self.trips.p99(), lag);
        let is_slow = !plan.has_room();
        if self.is_slow.swap(is_slow, Ordering::Relaxed) != is_slow && is_slow {
            guarded(|| events::slow(cell, &plan));
        }
    }

    /// With figures for the stores of this kind, if any are wanted.
    pub(crate) fn metered(mut self, backend: &'static str) -> Self {
        self.meters = Meters::of(backend);
        self
    }
}

/// What the I/O thread is to do.
///
/// Tasks are bounded by what causes them (I10): a lease is in one renewal at a time, is told of once for
/// each change of its state, and is released once,
/// and a client acquires nothing more while too many of its clean-ups are under way
/// ([`CLEANUPS_MAX`]).
pub(crate) enum IoTask {
    Renew(Batch),
    Release(ReleaseTask),
    Abandoned(Abandoned),
    /// Make the holder's own call about a limit, if `state` is the end by one.
    Overrun {
        cell: crate::types::sync::Arc<LeaseCell>,
        state: LeaseState,
    },
    /// Tell subscribers of events; here, since one that blocks must not hold up the clock thread.
    Tell {
        cell: crate::types::sync::Arc<LeaseCell>,
        state: LeaseState,
    },
    Stop,
}

/// A release that nobody waits for.
pub(crate) struct ReleaseTask {
    pub(crate) backend: Arc<dyn LeaseBackend>,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) claim: Claim,
    /// Until when the name stays taken all the same.
    pub(crate) keep_until: BootTime,
    /// One call's time limit.
    pub(crate) timeout: Duration,
    /// When the store has let the grant run out by itself.
    pub(crate) until: BootTime,
    /// When to release once more, whatever the first release finds: an attempt of unknown outcome may
    /// still arrive (I7).
    pub(crate) again_at: Option<BootTime>,
    /// Keeps the client's next waiter back until the store has answered once.
    pub(crate) place: Option<crate::engine::acquire::local_queue::Place>,
    /// Its barrier keeps the client's tries back until a call has returned. If the store is silent, they time out.
    pub(crate) ticket: Ticket,
}

impl ReleaseTask {
    fn unanswered(&self, kind: ErrorKind, why: &str) -> BackendError {
        BackendError::new(kind, Effect::Unknown, self.backend.profile().name, "release", why)
    }

    fn tell(&self, outcome: &'static str) {
        let claim = &self.claim;
        guarded(|| events::cleaned_up(self.backend.profile().name, &claim.name, claim.owner, outcome));
    }
}

/// An attempt whose caller went away, or whose time limit passed.
pub(crate) struct Abandoned {
    pub(crate) attempt: BoxFuture<'static, Result<Attempt, BackendError>>,
    /// Until when the attempt may take to come to its end.
    pub(crate) give_up: BootTime,
    pub(crate) release: ReleaseTask,
}

pub(super) fn start(
    shared: Weak<WatchdogShared>,
    inbox: mpsc::UnboundedReceiver<IoTask>,
) -> std::io::Result<tokio::runtime::Handle> {
    let runtime = current_thread_runtime()?;
    let handle = runtime.handle().clone();
    let runtime = EndsQuietly(Some(runtime));
    std::thread::Builder::new().name("leasehold-io".into()).spawn(move || {
        if let Some(runtime) = &runtime.0 {
            runtime.block_on(serve(shared, inbox));
        }
    })?;
    Ok(handle)
}

/// Builds a runtime with all drivers.
///
/// # Errors
/// The process is out of file descriptors.
pub fn current_thread_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    // With its feature `signal`, which kube-client enables, Tokio panics unless five descriptors are free.
    #[cfg(unix)]
    drop((0..3).map(|_| std::os::unix::net::UnixStream::pair()).collect::<std::io::Result<Vec<_>>>()?);
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// A runtime whose drop waits for nobody. Tasks that are left hang in a store that does not answer:
/// the store's expiry is their end. And when no thread is to be had it is dropped where the caller
/// is, perhaps inside another runtime, where a drop that waits would panic.
struct EndsQuietly(Option<tokio::runtime::Runtime>);

impl Drop for EndsQuietly {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[allow(clippy::future_not_send)] // lives on the I/O thread
pub(super) async fn serve(shared: Weak<WatchdogShared>, mut inbox: mpsc::UnboundedReceiver<IoTask>) {
    // Each clean-up under way has a receiver.
    let (cleaning, mut is_stopping) = (watch::Sender::new(()), false);
    while let Some(task) = inbox.recv().await {
        let shared = Weak::clone(&shared);
        let counted = cleaning.subscribe();
        match task {
            IoTask::Renew(_) if is_stopping => drop(counted),
            IoTask::Renew(batch) => drop(tokio::spawn(async move {
                let lanes = Arc::clone(&batch.lanes);
                // Never closed.
                let mut turn = pin!(lanes.renewals.acquire());
                let timing = Timing(Weak::clone(&shared));
                let _permit = match timing.within(patience(&batch, timing.now()), &mut turn).await {
                    Some(permit) => permit,
                    None => {
                        note_overload(&batch);
                        let permit = turn.await;
                        // In strict order, every turn would go to leases that expire before their answer.
                        if is_too_late(&batch, timing.now()) {
                            drop(permit);
                            lanes.renewals.acquire().await
                        } else {
                            permit
                        }
                    }
                };
                renew(&shared, batch).await;
            })),
            IoTask::Release(task) => drop(tokio::spawn(async move {
                release(&Timing(shared), task).await;
                drop(counted);
            })),
            IoTask::Abandoned(abandoned) => drop(tokio::spawn(async move {
                clean_up(&Timing(shared), abandoned).await;
                drop(counted);
            })),
            IoTask::Tell { cell, state } => {
                drop(counted);
                guarded(|| events::state(&cell, &state));
                overrun(&cell, &state);
            }
            IoTask::Overrun { cell, state } => {
                drop(counted);
                overrun(&cell, &state);
            }
            IoTask::Stop => {
                drop(counted);
                // Tasks that are queued behind it still run: guards may have been dropped at the same time.
                inbox.close();
                is_stopping = true;
            }
        }
    }
    let grace = Timing(shared);
    let _ = grace.within(STOP_GRACE, cleaning.closed()).await;
}

/// How long a batch may wait for its turn before its leases are at risk.
fn patience(batch: &Batch, now: BootTime) -> Duration {
    let earliest = batch.items.iter().filter_map(|(_, cell)| cell.deadline()).min();
    earliest.map_or(Duration::ZERO, |deadline| deadline.since(now) / 4)
}

/// Whether all leases of the batch expire before a renewal that is a little slower than the last one is answered.
fn is_too_late(batch: &Batch, now: BootTime) -> bool {
    let latest = batch.items.iter().filter_map(|(_, cell)| cell.deadline()).max();
    let trip = Duration::from_millis(batch.lanes.last_trip_ms.load(Ordering::Relaxed));
    latest.is_some_and(|deadline| deadline < now + trip + trip / 8)
}

/// Records why these leases are lost if they expire before their renewal is answered. An earlier error says more.
fn note_overload(batch: &Batch) {
    let message = "earlier renewals of this client were still waiting for the store: it holds more leases than the store \
                   can renew in time. Hold fewer, or use a longer ttl";
    // why: the renewal has not been sent.
    let error = BackendError::refusal(ErrorKind::Unavailable, batch.backend.profile().name, "renew", message);
    for (_, cell) in batch.items.iter().filter(|(_, cell)| cell.renewal_error().is_none()) {
        cell.set_renewal_error(Some(&error));
    }
}

/// Makes the holder's call on a thread of its own: it may take as long as it likes.
fn overrun(cell: &LeaseCell, state: &LeaseState) {
    if let Some((call, over)) = cell.overrun(state) {
        drop(tokio::task::spawn_blocking(move || guarded(|| call.call(&over))));
    }
}

/// Time limits by the watchdog's clock while it lives, and by the runtime's after that.
struct Timing(Weak<WatchdogShared>);

impl Timing {
    fn now(&self) -> BootTime {
        self.0.upgrade().map_or_else(|| crate::Clock::now(&crate::SystemClock), |s| s.now())
    }

    async fn sleep(&self, d: Duration) {
        match self.0.upgrade() {
            Some(shared) if !shared.lock().stopping => {
                let at = shared.now() + d;
                drop(shared);
                crate::kit::timers::TimerHandle(Weak::<WatchdogShared>::clone(&self.0)).sleep_until(at).await;
            }
            _ => tokio::time::sleep(d).await,
        }
    }

    /// The output of a call to the store, or none when one of its requests took `d`.
    async fn within<F: Future>(&self, d: Duration, future: F) -> Option<F::Output> {
        RequestTimeout::new(self.now(), d).run(|at| self.sleep(at.since(self.now())), future).await
    }
}

/// One renewal call, raced against its time limit and, through the clock thread, its deadlines.
async fn renew(shared: &Weak<WatchdogShared>, batch: Batch) {
    let Some(strong) = shared.upgrade() else { return };
    let sent_at = strong.now();
    // What was released or lost since the batch was cut is not renewed any more (I6).
    let mut live: Vec<(Key, BootTime, &crate::types::sync::Arc<LeaseCell>)> =
        Vec::with_capacity(batch.items.len());
    let mut renewals = Vec::with_capacity(batch.items.len());
    let mut timeout = Duration::MAX;
    let (round_trip, lag) = (batch.lanes.trips.p99(), strong.lag.p99());
    for (key, cell) in &batch.items {
        if let Some(deadline) = cell.deadline() {
            live.push((*key, deadline, cell));
            // In this order: whoever changes the ttl and then sees nothing in flight is not overtaken.
            cell.renewal_sent();
            renewals.push(Renewal::new(cell.claim(), cell.store_ttl(), sent_at));
            timeout = timeout.min(cell.plan.derive(cell.believed(), round_trip, lag).attempt_timeout);
        }
    }
    drop(strong);
    if renewals.is_empty() {
        return;
    }
    let timing = Timing(Weak::clone(shared));
    let call = AssertUnwindSafe(batch.backend.renew(&renewals)).catch_unwind();
    // Without an answer the outcome is unknown, which neither extends nor ends a lease.
    let (answers, kind, why) = match timing.within(timeout, call).await {
        Some(Ok(answers)) => (answers, ErrorKind::Other, "the backend returned too few answers"),
        Some(Err(_)) => (Vec::new(), ErrorKind::Other, "the backend panicked"),
        None => (Vec::new(), ErrorKind::Timeout, "the store did not respond within the renewal's timeout"),
    };
    let unanswered = || BackendError::new(kind, Effect::Unknown, batch.backend.profile().name, "renew", why);
    let outcome = match answers.first() {
        Some(Ok(_)) => "ok",
        Some(Err(_)) => "error",
        None => "timeout",
    };
    let Some(strong) = shared.upgrade() else { return };
    let mut answers = answers.into_iter();
    let answered_at = strong.now();
    let unclear_until = answered_at + batch.lanes.late_max;
    if let Some(meters) = batch.lanes.meters {
        meters.requested("renew", outcome, answered_at.since(sent_at));
    }
    if answers.len() > 0 {
        let trip = answered_at.since(sent_at);
        batch.lanes.trips.add(trip);
        batch.lanes.last_trip_ms.store(trip.as_millis() as u64, Ordering::Relaxed);
    }
    let mut told = Vec::new();
    let events = live.into_iter().map(|(key, from, cell)| {
        let answer = answers.next().unwrap_or_else(|| Err(unanswered()));
        told.extend(events::RenewalOutcome::of(&answer).map(|renewal| (renewal, cell)));
        let is_unclear = answer.as_ref().is_err_and(|e| e.effect() == Effect::Unknown);
        cell.renewal_over(is_unclear.then_some(unclear_until));
        // An answer after the deadline leaves the cause of the loss in place.
        if answer.is_err() || answered_at < from {
            cell.set_renewal_error(answer.as_ref().err());
        }
        if let Some(meters) = batch.lanes.meters {
            let outcome = match &answer {
                Ok(RenewAnswer::Renewed { .. }) => "renewed",
                Ok(_) => "lost",
                Err(_) => "failed",
            };
            meters.renewed(outcome, from.since(answered_at));
        }
        match answer {
            Ok(RenewAnswer::Renewed { anchor, ttl, .. }) => {
                Event::Renewed { key, from, anchor, granted: ttl }
            }
            Ok(RenewAnswer::Lost(cause)) => Event::Gone { key, cause },
            Err(_) => Event::Failed { key },
        }
    });
    strong.answer(events.collect());
    // After the deadlines have moved: a subscriber may take its time.
    if let Some((_, cell)) = batch.items.iter().min_by_key(|(_, cell)| cell.believed()) {
        batch.lanes.judge(cell, lag);
    }
    let now = strong.now();
    for (renewal, cell) in told {
        let remaining = cell.deadline().map_or(Duration::ZERO, |deadline| deadline.since(now));
        guarded(|| renewal.tell(cell, remaining));
    }
}

/// Drives an abandoned attempt to its end and takes back what it may have been granted.
///
/// The attempt goes on without a permit: it was under way before, and it may hold the very connection
/// that those who have the permits wait for.
async fn clean_up(timing: &Timing, abandoned: Abandoned) {
    let Abandoned { attempt, give_up, release: mut task } = abandoned;
    let has_continued = Arc::new(AtomicBool::new(false));
    let (flag, progress) = (Arc::clone(&has_continued), task.ticket.progress());
    let relay = move |at| {
        flag.store(true, Ordering::Relaxed);
        progress(at);
    };
    // A task of its own: a panic in it must not eat the clean-up.
    let mut running = tokio::spawn(relayed(attempt, relay));
    let left = give_up.since(timing.now());
    match timing.within(left, &mut running).await {
        // A refused try leaves nothing behind, and neither does a failure that provably had no effect.
        Some(Ok(Ok(Attempt::Held(_)))) if task.again_at.is_none() => {}
        Some(Ok(Err(e))) if e.effect() == Effect::None && task.again_at.is_none() => {}
        Some(Ok(Ok(Attempt::Held(_)))) => release(timing, task).await,
        Some(Ok(Ok(Attempt::Granted(_)))) => {
            // Some backends report only slow responses.
            task.ticket.progress()(timing.now());
            release(timing, task).await;
        }
        // Unknown, or a panic somewhere in between.
        Some(failed) => {
            task.ticket.set_error(failed.ok().and_then(Result::err).as_ref());
            task.again_at = Some(timing.now() + task.timeout);
            release(timing, task).await;
        }
        None => {
            // It still runs. The backend orders this release after it; in case it does not, the
            // release is repeated once the attempt has come to its end.
            let mut again = ReleaseTask {
                backend: Arc::clone(&task.backend),
                lanes: Arc::clone(&task.lanes),
                claim: task.claim.clone(),
                ticket: task.ticket.another(timing.now()),
                place: None,
                ..task
            };
            let timeout = task.timeout;
            release(timing, task).await;
            let is_answered = matches!(timing.within(timeout, &mut running).await, Some(Ok(Ok(_))));
            running.abort();
            // On a slow link it has sent further requests, and the last one may still arrive.
            if !is_answered && has_continued.load(Ordering::Relaxed) {
                again.again_at = Some(timing.now() + timeout);
            }
            release(timing, again).await;
        }
    }
}

/// Releases until the store answers, or until it has let the grant run out by itself.
async fn release(timing: &Timing, mut task: ReleaseTask) {
    if let Some(records) = task.ticket.records_ahead() {
        // Otherwise the next holder would repeat the work.
        if timing.within(task.until.since(timing.now()), records.passed()).await.is_none() {
            return task.tell("expired");
        }
    }
    let kind = task.ticket.kind().unwrap_or(WriteKind::Cleanup);
    let mut retry = Retry::of(kind, task.until.since(timing.now()));
    loop {
        // For the call alone: whoever pauses holds up nobody. Never closed.
        let permit = task.lanes.cleanups.acquire().await;
        let sent_at = timing.now();
        let mut request = ReleaseRequest::new(task.claim.clone(), sent_at);
        request.keep_for = task.keep_until.since(sent_at);
        let call = AssertUnwindSafe(task.backend.release(&request)).catch_unwind();
        let answer = timing.within(task.timeout, relayed(call, task.ticket.progress())).await;
        drop(permit);
        guarded(|| drop(task.place.take()));
        if answer.is_some() {
            task.ticket.open_barrier();
        }
        let error = match answer {
            Some(Ok(Ok(outcome))) => {
                let Some(at) = task.again_at.take() else { return task.tell(events::word(&outcome)) };
                task.ticket.becomes_cleanup();
                timing.sleep(at.since(timing.now())).await;
                // What was kept is kept already; the repetition only ends what came late.
                task.keep_until = BootTime::ZERO;
                continue;
            }
            Some(Ok(Err(error))) => error,
            Some(Err(_)) => task.unanswered(ErrorKind::Other, "the backend panicked"),
            None => {
                task.unanswered(ErrorKind::Timeout, "the store did not respond within the operation timeout")
            }
        };
        let now = timing.now();
        let Some(next) = retry.next(Setback::of(&error), sent_at, now).filter(|_| now < task.until) else {
            return task.tell(if error.is_outage() { "expired" } else { "refused" });
        };
        task.ticket.set_error(Some(&error));
        timing.sleep(next.since(now)).await;
    }
}
