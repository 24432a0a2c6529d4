//! Acquiring leases: what a program asks of one store.
//!
//! A try is one attempt ([`Pursuit`] has its story). A waiting acquire goes on from there:
//!
//! 1. It stands in the line of this client for the name; whoever is at the head contends in the store.
//! 2. It tries. Refused, it subscribes to the end of the holder's grant, and tries once more before it waits (I9).
//! 3. Woken, it tries again, until it is granted or the wait is over.
//!
//! # What can go wrong, and where it is handled
//! * The store does not answer: the same owner asks again, after pauses that grow with the outage.
//! * One client takes a name back again and again: it yields first to others ([`Handover`]).
//! * The caller drops the future at any await: each part cleans up after itself, [`Pursuit`] in the store.

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, SystemTime};

use tracing::Instrument;

use crate::events;
use crate::handover::Handover;
use crate::metrics::Meters;
use crate::pursuit::Pursuit;
use crate::queue::LocalQueues;
use crate::revoke::Bell;
use crate::rng::Jitter;
use crate::token_marks::TokenMarks;
use crate::watchdog::{IoTask, Lanes, Pending, ReleaseTask};
use crate::{
    AcquireError, BackendError, BootTime, Claim, Contention, Declared, Effect, ErrorKind, Expiry, Inspection,
    Lease, LeaseBackend, LeaseName, Page, Profile, Settings, SettingsError, TryAcquire, Wait, Watchdog,
};

/// Pauses between tries while the store does not answer. They grow with the outage, so that many waiting clients
/// do not meet a store that comes back with a storm, and end at a few seconds, so that nobody waits long after it.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(25);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);
const OUTAGE_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A pause is at most this part of the outage so far.
const OUTAGE_PAUSE_DIVISOR: u32 = 8;

/// How often a handshake asks: the first answer may have waited for a connection, or for a busy machine.
const HANDSHAKE_TRIES: u32 = 3;
/// A renewed lease lasts for so many round trips at least. A renewal is given up after two; with the next one that makes
/// three, and the fourth is what is left of the ttl when the first one is sent.
const ROUND_TRIPS_MIN: u32 = 4;

/// Acquires leases from one store. Clones share everything.
///
/// See [`LeaseClient::acquire`] for an example.
#[derive(Clone)]
pub struct LeaseClient(pub(crate) Arc<ClientInner>);

pub(crate) struct ClientInner {
    pub(crate) backend: Arc<dyn LeaseBackend>,
    pub(crate) watchdog: Watchdog,
    pub(crate) group: u32,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) operation_timeout: Duration,
    pub(crate) pending: Arc<Pending>,
    pub(crate) handover: Handover,
    queues: LocalQueues,
    pub(crate) token_marks: TokenMarks,
    pub(crate) bell: Bell,
    /// What the handshake measured; zero before.
    round_trip_nanos: AtomicU64,
    closed: AtomicBool,
}

impl LeaseClient {
    /// Default time limit of one store operation.
    pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);

    /// A client of `backend` whose leases `watchdog` keeps.
    pub fn new(backend: impl LeaseBackend, watchdog: &Watchdog) -> Self {
        Self::with_backend(Arc::new(backend), watchdog)
    }

    /// As [`LeaseClient::new`], for a backend that is shared.
    pub fn with_backend(backend: Arc<dyn LeaseBackend>, watchdog: &Watchdog) -> Self {
        Self::with_operation_timeout(backend, watchdog, Self::OPERATION_TIMEOUT)
    }

    /// As [`LeaseClient::with_backend`], with another time limit for one store operation.
    pub fn with_operation_timeout(
        backend: Arc<dyn LeaseBackend>,
        watchdog: &Watchdog,
        timeout: Duration,
    ) -> Self {
        #[cfg(leasehold_mutants)]
        let (backend, timeout) = crate::mutant::misled(backend, timeout);
        let lanes = Arc::new(Lanes::new(timeout).metered(backend.profile().name));
        let group = watchdog.shared().add_group(Arc::clone(&backend), Arc::clone(&lanes));
        let handover = Handover::new(backend.profile().wait);
        LeaseClient(Arc::new(ClientInner {
            backend,
            watchdog: watchdog.clone(),
            group,
            lanes,
            operation_timeout: timeout,
            pending: Arc::default(),
            handover,
            queues: LocalQueues::default(),
            token_marks: TokenMarks::default(),
            bell: Bell::default(),
            round_trip_nanos: AtomicU64::new(0),
            closed: AtomicBool::new(false),
        }))
    }

    /// Measures how fast the store answers: the shortest of a few looks at a name that nobody uses. From then on a ttl
    /// is refused that leaves no time to repeat a renewal ([`LeaseClient::refuse_ttl`]), and the first lease is
    /// [planned](Lease::plan) by it. For after connecting. What grows later is told as a warning, and refuses nothing.
    ///
    /// # Errors
    /// The backend's, or a timeout; nothing changed then.
    ///
    /// # Cancel safety
    /// Dropped, nothing changed.
    pub async fn handshake(&self) -> Result<Duration, BackendError> {
        let name = LeaseName::new("leasehold-handshake").expect("legal");
        let mut round_trip = Duration::MAX;
        for _ in 0..HANDSHAKE_TRIES {
            let asked_at = self.now();
            self.inspect(&name).await?;
            round_trip = round_trip.min(self.now().since(asked_at));
            // Fast enough for whatever the store takes.
            if round_trip * ROUND_TRIPS_MIN <= self.profile().ttl_min {
                break;
            }
        }
        self.0.lanes.trips.add(round_trip);
        self.0.round_trip_nanos.store(round_trip.as_nanos() as u64, Ordering::Relaxed);
        Ok(round_trip)
    }

    /// Refuses a ttl that the store does not take, or that is too short to be renewed in time, as far as the
    /// [handshake](LeaseClient::handshake) tells.
    ///
    /// # Errors
    /// [`ErrorKind::ConfigInvalid`] with [`Effect::None`], and the ttl that would do.
    pub fn refuse_ttl(&self, ttl: Duration) -> Result<(), BackendError> {
        let profile = self.profile();
        profile.refuse_ttl(ttl)?;
        let round_trip = Duration::from_nanos(self.0.round_trip_nanos.load(Ordering::Relaxed));
        let least = round_trip * ROUND_TRIPS_MIN;
        if ttl >= least {
            return Ok(());
        }
        let whole = |time: Duration| Duration::from_millis(time.as_micros().div_ceil(1_000) as u64);
        let (round_trip, least) = (whole(round_trip), whole(least));
        let message = format!(
            "the ttl of {ttl:?} is too short for this store, which takes {round_trip:?} to answer: a renewal that failed could not be repeated in time. Use {least:?} at least, or a store that is nearer"
        );
        // why: refused before anything was sent.
        Err(BackendError::new(ErrorKind::ConfigInvalid, Effect::None, profile.name, "acquire", message))
    }

    /// What the store promises.
    pub fn profile(&self) -> &Profile {
        self.0.backend.profile()
    }

    /// The backend, for its facets.
    pub fn backend(&self) -> &Arc<dyn LeaseBackend> {
        &self.0.backend
    }

    /// One try, without waiting: at most the operation timeout.
    ///
    /// # Errors
    /// [`AcquireError`]. Whatever the store may have granted all the same is taken back within the
    /// operation timeout.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no grant (I7, `cancel/dropped_at_every_poll_leaves_nothing`).
    pub async fn try_acquire(
        &self,
        name: &LeaseName,
        settings: &Settings,
    ) -> Result<TryAcquire, AcquireError> {
        self.refuse(settings)?;
        let span = events::acquire_span(self.profile().name, name);
        let counted = Acquiring::new(self);
        let answer = async { Pursuit::new(self, name, settings).attempt().await }.instrument(span).await;
        counted.ended(match &answer {
            Ok(TryAcquire::Granted(_)) => "granted",
            Ok(TryAcquire::Held(_)) => "busy",
            Err(_) => "error",
        });
        answer
    }

    /// Waits until the name is granted, or the wait is over.
    ///
    /// ```
    /// use std::time::Duration;
    /// use leasehold_core::{LeaseClient, MemoryBackend, Settings, Wait, Watchdog};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let watchdog = Watchdog::start()?;
    /// let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    /// let name = "deploy".parse()?;
    /// let lease = client.acquire(&name, &Settings::new(), Wait::AtMost(Duration::from_secs(60))).await?;
    /// let answer = lease.run(async { 6 * 7 }).await?; // stopped if the lease is lost
    /// lease.release().await?;
    /// # assert_eq!(answer, 42);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Order
    /// Tasks of one client that wait for one name stand in one line, first come, first served; the
    /// head of the line contends in the store. Between processes the store's
    /// [`Order`](crate::Profile::order) says who is next. A client that released the name just now yields
    /// before it acquires it again, for a fiftieth of the time that it held the name and 100 ms at most, so
    /// that a leader that resigns and stands again does not win against everybody who waits (on a store that
    /// waiters have to poll: a tenth of it, and 250 ms).
    ///
    /// # Outages
    /// A store that does not answer is asked again, with
    /// the same owner, until the wait is over or the outage has lasted for [`Settings::outage_limit`]; the
    /// pauses between two tries grow to 5 s. What asking again cannot mend (a missing right, a wrong
    /// setting, a corrupt record) ends the wait at once.
    ///
    /// # Errors
    /// [`AcquireError`]; [`AcquireError::TimedOut`] when the wait is over while somebody holds the name, the
    /// store's own error when it is over during an outage.
    ///
    /// # Cancel safety
    /// As [`LeaseClient::try_acquire`]; the place in line is lost.
    pub async fn acquire(
        &self,
        name: &LeaseName,
        settings: &Settings,
        wait: Wait,
    ) -> Result<Lease, AcquireError> {
        self.acquire_observed(name, settings, wait, |_| {}).await
    }

    /// As [`LeaseClient::acquire`], telling `observe` about every refusal, so that a person can be
    /// told who holds the name.
    ///
    /// # Errors
    /// As [`LeaseClient::acquire`].
    pub async fn acquire_observed(
        &self,
        name: &LeaseName,
        settings: &Settings,
        wait: Wait,
        observe: impl FnMut(&Contention) + Send,
    ) -> Result<Lease, AcquireError> {
        let span = events::acquire_span(self.profile().name, name);
        let counted = Acquiring::new(self);
        let answer = self.pursue(name, settings, wait, observe).instrument(span).await;
        counted.ended(match &answer {
            Ok(_) => "granted",
            Err(AcquireError::TimedOut { .. }) => "timeout",
            Err(_) => "error",
        });
        answer
    }

    async fn pursue(
        &self,
        name: &LeaseName,
        settings: &Settings,
        wait: Wait,
        mut observe: impl FnMut(&Contention) + Send,
    ) -> Result<Lease, AcquireError> {
        self.refuse(settings)?;
        let started = self.now();
        let until = match wait {
            Wait::Forever => BootTime::MAX,
            Wait::AtMost(_) if mutant!(WaitNeverTimesOut) => BootTime::MAX,
            Wait::AtMost(d) => started + d,
        };
        let timed_out = |seen: Contention| AcquireError::TimedOut {
            name: name.clone(),
            waited: self.now().since(started),
            seen: Box::new(seen),
        };
        let place = self.0.queues.enter(name);
        let Some(_place) = self.by(until, place).await else { return Err(timed_out(Contention::default())) };
        if let Some(pause) = self.0.handover.owed(name, self.now()) {
            let at = (self.now() + pause).min(until);
            self.0.watchdog.sleep_until(at).await;
        }
        let mut pursuit = Pursuit::new(self, name, settings);
        let mut waiter = None;
        let mut answered = self.now();
        let mut pause = RETRY_PAUSE_MIN;
        let mut jitter = Jitter::seeded();
        loop {
            let error = match pursuit.attempt().await {
                Ok(TryAcquire::Granted(lease)) => return Ok(lease),
                Ok(TryAcquire::Held(seen)) => {
                    answered = self.now();
                    pause = RETRY_PAUSE_MIN;
                    observe(&seen);
                    if answered >= until {
                        return Err(timed_out(seen));
                    }
                    // A place in a line is its owner's.
                    match waiter.as_mut().filter(|(owner, _)| *owner == pursuit.owner()) {
                        // Subscribed now: look once more before waiting (I9).
                        None => match pursuit.waiter().await {
                            Ok(made) => {
                                waiter = Some((pursuit.owner(), made));
                                continue;
                            }
                            Err(e) => e.into(),
                        },
                        Some((_, waiter)) => match self.by(until, waiter.wait(&seen)).await {
                            Some(()) => {
                                // Nobody has asked meanwhile: an outage begins with the first question after it.
                                answered = self.now();
                                continue;
                            }
                            None => return Err(timed_out(seen)),
                        },
                    }
                }
                Err(e) => e,
            };
            let now = self.now();
            let silence = now.since(answered);
            let again = error.backend().is_some_and(BackendError::is_retryable)
                && now < until
                && settings.outage_limit.is_none_or(|limit| silence < limit)
                && !mutant!(OutageEndsTheWait);
            if !again {
                return Err(error);
            }
            let at = (now + jitter.shorten(pause, 50)).min(until);
            if let Some(error) = error.backend() {
                events::no_answer(self.profile().name, name, error, at.since(now));
            }
            self.0.watchdog.sleep_until(at).await;
            let longest = (silence / OUTAGE_PAUSE_DIVISOR).clamp(RETRY_PAUSE_MAX, OUTAGE_PAUSE_MAX);
            pause = (pause * 2).min(longest);
        }
    }

    /// The name as the store holds it now.
    ///
    /// # Errors
    /// The backend's, or a timeout.
    pub async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.bounded("inspect", Effect::None, self.0.backend.inspect(name)).await
    }

    /// All names that are taken and begin with `prefix`, sorted: as many questions as the store has pages.
    ///
    /// # Errors
    /// The backend's; [`ErrorKind::Unsupported`] where it has no admin operations.
    ///
    /// # Cancel safety
    /// Dropped, nothing remains.
    pub async fn taken(&self, prefix: &str) -> Result<Vec<Inspection>, BackendError> {
        let Some(admin) = self.0.backend.facets().admin else {
            let message = "this store has no admin operations, and lists no names";
            // why: nothing was asked of it.
            let (kind, effect) = (ErrorKind::Unsupported, Effect::None);
            return Err(BackendError::new(kind, effect, self.profile().name, "list", message));
        };
        let (mut taken, mut page) = (Vec::new(), Page::first());
        loop {
            let piece = admin.list(prefix, &page).await?;
            let last = piece.last().filter(|_| piece.len() >= page.limit).map(|last| last.name.clone());
            taken.extend(piece);
            match last {
                Some(last) => page = Page::after(last),
                None => return Ok(taken),
            }
        }
    }

    /// Takes no more acquires, waits at most `limit` for the clean-ups under way (dropped guards,
    /// abandoned attempts), and closes the backend. Returns how many clean-ups were left.
    ///
    /// Release your leases first: what is still held is no longer renewed and runs out.
    ///
    /// # Cancel safety
    /// May be called again.
    pub async fn shutdown(&self, limit: Duration) -> usize {
        self.0.closed.store(true, Ordering::Release);
        if !mutant!(ShutdownDoesNotWait) {
            let _ = self.by(self.now() + limit, self.0.pending.idle()).await;
        }
        let _ = self.by(self.now() + self.0.operation_timeout, self.0.backend.close()).await;
        self.0.pending.pending()
    }

    pub(crate) fn now(&self) -> BootTime {
        self.0.watchdog.shared().now()
    }

    /// Whether it was shut down.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.closed.load(Ordering::Acquire)
    }

    fn refuse(&self, settings: &Settings) -> Result<(), AcquireError> {
        if self.is_closed() && !mutant!(ShutdownForgotten) {
            return Err(AcquireError::Closed);
        }
        settings.validate()?;
        // Nobody repeats a renewal of a fixed lease.
        let refused = match settings.auto_renew {
            true => self.refuse_ttl(settings.ttl),
            false => self.profile().refuse_ttl(settings.ttl),
        };
        refused?;
        self.refuse_min_hold(settings)?;
        self.refuse_lock_delay(settings)?;
        if settings.deadline.is_some_and(|at| at <= SystemTime::now()) {
            return Err(SettingsError::DeadlinePassed.into());
        }
        Ok(())
    }

    /// Refuses a min_hold that the store cannot keep.
    fn refuse_min_hold(&self, settings: &Settings) -> Result<(), BackendError> {
        let profile = self.profile();
        let (kind, message) = if settings.min_hold.is_zero() {
            return Ok(());
        } else if profile.keep_for == Declared::No {
            let message = "this store cannot keep a name taken after its release (min_hold)".to_owned();
            (ErrorKind::Unsupported, message)
        } else if settings.min_hold > profile.ttl_max {
            let (min_hold, limit) = (settings.min_hold, profile.ttl_max);
            (
                ErrorKind::ConfigInvalid,
                format!("the min_hold of {min_hold:?} is too long for this store: the maximum is {limit:?}"),
            )
        } else {
            return Ok(());
        };
        // why: refused before anything was sent.
        let message = format!("{message}; nothing was granted");
        Err(BackendError::new(kind, Effect::None, profile.name, "acquire", message))
    }

    /// Refuses a lock_delay that the store cannot keep.
    fn refuse_lock_delay(&self, settings: &Settings) -> Result<(), BackendError> {
        let profile = self.profile();
        if settings.lock_delay.is_zero() {
            return Ok(());
        }
        if profile.expiry != Expiry::Ttl {
            let message = "a grant of this store ends with its session, so that no name stays taken after a crash (lock_delay); nothing was granted. Ask without it, or choose a store that keeps a ttl with each name";
            // why: refused before anything was sent.
            return Err(BackendError::new(
                ErrorKind::Unsupported,
                Effect::None,
                profile.name,
                "acquire",
                message,
            ));
        }
        profile.refuse_ttl(settings.store_ttl())
    }

    /// The future's output, or none when `until` came first.
    pub(crate) async fn by<F: Future>(&self, until: BootTime, future: F) -> Option<F::Output> {
        let mut future = pin!(future);
        if until == BootTime::MAX {
            return Some(future.await);
        }
        // The sleep is made only when the first poll brought no output.
        let mut sleep = None;
        poll_fn(|cx| {
            if let Poll::Ready(output) = future.as_mut().poll(cx) {
                return Poll::Ready(Some(output));
            }
            let sleep = sleep.get_or_insert_with(|| self.0.watchdog.sleep_until(until));
            Pin::new(sleep).poll(cx).map(|()| None)
        })
        .await
    }

    pub(crate) async fn bounded<T>(
        &self,
        op: &'static str,
        effect: Effect,
        call: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        self.bounded_from(self.now(), op, effect, call).await
    }

    /// As [`LeaseClient::bounded`], for a caller who has just read the clock.
    pub(crate) async fn bounded_from<T>(
        &self,
        now: BootTime,
        op: &'static str,
        effect: Effect,
        call: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        let timeout = self.0.operation_timeout;
        match self.by(now + timeout, call).await {
            Some(result) => result,
            None => Err(self.timeout(op, effect, timeout)),
        }
    }

    pub(crate) fn timeout(&self, op: &'static str, effect: Effect, after: Duration) -> BackendError {
        let message = format!("the store did not answer within {after:?}");
        BackendError::new(ErrorKind::Timeout, effect, self.profile().name, op, message)
    }

    /// The task that takes back whatever `claim` may hold, for `store_ttl` at most.
    pub(crate) fn release_task(
        &self,
        claim: Claim,
        store_ttl: Duration,
        keep_until: BootTime,
        now: BootTime,
    ) -> ReleaseTask {
        ReleaseTask {
            backend: Arc::clone(&self.0.backend),
            lanes: Arc::clone(&self.0.lanes),
            claim,
            keep_until,
            timeout: self.0.operation_timeout,
            until: now + store_ttl,
            again_at: None,
            counted: self.0.pending.cleanup(),
        }
    }

    pub(crate) fn submit(&self, task: IoTask) {
        self.0.watchdog.shared().submit(task);
    }
}

/// An acquire under way, for whoever wants figures. Dropped before its end, it was cancelled.
struct Acquiring<'a> {
    client: &'a LeaseClient,
    measured: Option<(&'static Meters, BootTime)>,
    outcome: &'static str,
}

impl<'a> Acquiring<'a> {
    fn new(client: &'a LeaseClient) -> Self {
        let measured = client.0.lanes.meters.map(|meters| (meters, client.now()));
        Acquiring { client, measured, outcome: "cancelled" }
    }

    fn ended(mut self, outcome: &'static str) {
        self.outcome = outcome;
    }
}

impl Drop for Acquiring<'_> {
    fn drop(&mut self) {
        if let Some((meters, started)) = self.measured {
            meters.acquired(self.outcome, self.client.now().since(started));
        }
    }
}

impl Drop for ClientInner {
    fn drop(&mut self) {
        self.watchdog.shared().remove_group(self.group);
    }
}

impl fmt::Debug for LeaseClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseClient").field("backend", &self.0.backend).finish_non_exhaustive()
    }
}
