//! A combinator that counts what passes through it and breaks it on order.
//!
//! A request goes out, is applied, and its reply comes back; each of the two ways can be cut or held
//! up. A held request that is let through later is the delayed packet that arrives after its sender
//! gave up; a lost reply is the outcome that nobody knows.
//!
//! What the store was asked and what it answered is recorded behind the faults, where the store is:
//! see [`crate::history`].

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, BootTime, Contention, Effect, ErrorKind, Facets,
    Inspection, LeaseBackend, LeaseName, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Token,
    Waiter, async_trait,
};
use tokio::sync::watch;

use self::facets::Counted;
use crate::history::Recorder;
use crate::interceptor::{Backend, Interceptor};
use crate::recorded::Recorded;

mod facets;

/// How long a call of a facet holds up virtual time. One that takes longer may itself be waiting for that time.
const FACET_CALL_MAX: Duration = Duration::from_secs(2);

/// A backend operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    /// [`LeaseBackend::acquire`].
    Acquire,
    /// [`LeaseBackend::renew`].
    Renew,
    /// [`LeaseBackend::release`].
    Release,
}

/// What happens to a request and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Fate {
    /// Both pass through unchanged.
    #[default]
    Pass,
    /// The request is dropped, and no response arrives.
    DropRequest,
    /// The request is applied, and no response arrives.
    LoseReply,
    /// The request is applied, and the caller gets an error with an unknown effect.
    BreakReply,
    /// The request is rejected before it reaches the store, so it provably has no effect.
    Refuse,
    /// The request waits until [`Faulty::open`], then it is applied.
    HoldRequest,
    /// The response waits until [`Faulty::open`].
    HoldReply,
    /// The response is delayed by this long, on the watchdogs' clock.
    LateReply(Duration),
    /// The request and the response each take this many polls.
    Slow(u32),
}

/// A logged request.
#[derive(Clone, Debug)]
pub struct LogEntry {
    /// The operation.
    pub op: Op,
    /// The lease name. Each renewal of a batch has its own entry.
    pub name: LeaseName,
    /// The time of the request.
    pub at: BootTime,
}

#[derive(Debug, Default)]
struct Control {
    /// What the next calls meet, and how many of them.
    fates: HashMap<Op, VecDeque<(Fate, u32)>>,
    log: Vec<LogEntry>,
    batches: Vec<usize>,
    /// Calls that are neither answered nor held up on purpose.
    running: usize,
    /// How many calls have begun, of any kind.
    begun: u64,
    /// When each call of a facet that is in flight began, by its number in `begun`.
    facet_calls: BTreeMap<u64, Instant>,
    /// Calls of facets fail before they reach the store.
    refuses_facets: bool,
    wakes_lost: bool,
    token: Option<Token>,
}

#[derive(Debug)]
struct FaultState {
    /// The store's name, for errors.
    store_name: &'static str,
    control: Mutex<Control>,
    /// Counts the openings: what is held goes on at the next one.
    opened: watch::Sender<u64>,
}

impl FaultState {
    fn control(&self) -> MutexGuard<'_, Control> {
        self.control.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn broken(&self, op: &'static str, effect: Effect) -> BackendError {
        // why: with `Effect::None` the request was refused before the store saw it.
        let message = "the connection was cut on purpose";
        BackendError::new(ErrorKind::Unavailable, effect, self.store_name, op, message)
    }
}

/// Wraps any backend to count its requests and inject faults. Clones share all state.
#[derive(Clone)]
pub struct Faulty {
    /// Without a recorder, so that [`Faulty::recording`] can replace it.
    unrecorded: Backend,
    /// Serves the facets. Lease calls meet their fate here, and then go straight to its store.
    inner: Interceptor<Counted>,
    profile: Profile,
    context: BackendContext,
    has_recovery_delay: bool,
}

impl Faulty {
    /// Wraps a backend; `context` is the one that it was created with.
    pub fn new(inner: Arc<dyn LeaseBackend>, context: BackendContext) -> Self {
        let profile = inner.profile().clone();
        let shared =
            FaultState { store_name: profile.name, control: Mutex::default(), opened: watch::Sender::new(0) };
        let store = Recorded::wrap(Arc::clone(&inner), context.clone(), Recorder::new());
        Faulty {
            unrecorded: inner,
            inner: Interceptor { store, hook: Counted { shared: Arc::new(shared) } },
            profile,
            context,
            has_recovery_delay: true,
        }
    }

    /// Records requests and responses in `recorder`, which other wrappers can share.
    #[must_use]
    pub fn recording(mut self, recorder: Recorder) -> Self {
        self.inner.store = Recorded::wrap(Arc::clone(&self.unrecorded), self.context.clone(), recorder);
        self
    }

    /// Overrides the backend's profile.
    #[must_use]
    pub fn with_profile(mut self, profile: Profile) -> Self {
        self.profile = profile;
        self
    }

    /// Whether clients get the store's [`Facets::forgetful`].
    pub(crate) fn with_recovery_delay(self, has_recovery_delay: bool) -> Self {
        Faulty { has_recovery_delay, ..self }
    }

    /// The store itself, for calls that their callers leave alone: they meet no fate, and nobody waits for their end.
    pub(crate) fn behind(&self) -> &dyn LeaseBackend {
        &*self.inner.store
    }

    /// Whether `other` is a clone of this one.
    pub(crate) fn is_same(&self, other: &Faulty) -> bool {
        Arc::ptr_eq(&self.inner.hook.shared, &other.inner.hook.shared)
    }

    /// The margin of the store itself, whatever profile is shown.
    pub(crate) fn margin(&self) -> Duration {
        self.inner.store.profile().margin
    }

    /// Applies `fate` to every later call of `op`.
    pub fn set(&self, op: Op, fate: Fate) {
        self.set_times(op, fate, u32::MAX);
    }

    /// Applies `fate` to the next `times` calls of `op`. Later calls pass through.
    pub fn set_times(&self, op: Op, fate: Fate, times: u32) {
        self.control().fates.insert(op, VecDeque::from([(fate, times)]));
    }

    /// Applies `fate` to every call of `op` after the faults that are already scheduled.
    pub fn then(&self, op: Op, fate: Fate) {
        self.control().fates.entry(op).or_default().push_back((fate, u32::MAX));
    }

    /// Refuses every write and every call of a facet, until [`Faulty::open`].
    pub(crate) fn refuse_all(&self) {
        [Op::Acquire, Op::Renew, Op::Release].into_iter().for_each(|op| self.set(op, Fate::Refuse));
        self.control().refuses_facets = true;
    }

    /// Lets the held requests and responses through, and clears all scheduled faults.
    pub fn open(&self) {
        self.control().refuses_facets = false;
        self.control().fates.clear();
        self.inner.hook.shared.opened.send_modify(|n| *n += 1);
    }

    /// Drops all later notifications, so that a waiter wakes only when the holder's remaining time has
    /// elapsed.
    pub fn lose_wakes(&self) {
        self.control().wakes_lost = true;
    }

    /// Makes every later grant report this token, as a store that lost data might. `None` restores the
    /// store's own tokens.
    pub fn fake_tokens(&self, token: Option<Token>) {
        self.control().token = token;
    }

    /// The number of calls of `op`. Renewals are counted individually, however they are batched.
    pub fn count(&self, op: Op) -> usize {
        self.control().log.iter().filter(|seen| seen.op == op).count()
    }

    /// The number of requests of all kinds.
    pub fn calls(&self) -> usize {
        self.control().log.len()
    }

    /// The logged requests, in order.
    pub fn log(&self) -> Vec<LogEntry> {
        self.control().log.clone()
    }

    /// Sizes of the batches of renewals, in order.
    pub fn batches(&self) -> Vec<usize> {
        self.control().batches.clone()
    }

    /// Whether no call is in flight, other than held ones.
    pub fn is_idle(&self) -> bool {
        let control = self.control();
        control.running == 0 && control.facet_calls.is_empty()
    }

    /// As [`Faulty::is_idle`], apart from calls of facets that are older than [`FACET_CALL_MAX`].
    pub(crate) fn is_settled(&self) -> bool {
        let control = self.control();
        control.running == 0 && control.facet_calls.values().all(|began| began.elapsed() > FACET_CALL_MAX)
    }

    /// The number of calls so far. Unlike [`Faulty::calls`], it includes inspections, subscriptions and facets.
    pub(crate) fn begun(&self) -> u64 {
        self.control().begun
    }

    fn control(&self) -> MutexGuard<'_, Control> {
        self.inner.hook.shared.control()
    }

    /// Notes a call and draws its fate.
    fn enter(&self, op: Op, names: impl Iterator<Item = LeaseName>) -> (Fate, Running) {
        let at = self.context.now();
        // First, so that whoever has counted the call does not find the store idle before its answer.
        let running = self.running();
        let mut control = self.control();
        control.log.extend(names.map(|name| LogEntry { op, name, at }));
        let fates = control.fates.entry(op).or_default();
        let fate = fates.front().map_or(Fate::Pass, |(fate, _)| *fate);
        if let Some((_, left)) = fates.front_mut() {
            *left -= 1;
            if *left == 0 {
                fates.pop_front();
            }
        }
        drop(control);
        (fate, running)
    }

    /// A call under way from now on.
    fn running(&self) -> Running {
        let mut control = self.control();
        control.running += 1;
        control.begun += 1;
        Running { shared: Arc::clone(&self.inner.hook.shared), parked: false }
    }

    /// One call under its fate. `call` is not polled before the request is let through.
    async fn carry<T>(
        &self,
        fate: Fate,
        mut running: Running,
        op: &'static str,
        call: impl Future<Output = T>,
    ) -> Result<T, BackendError> {
        let mut opened = self.inner.hook.shared.opened.subscribe();
        match fate {
            Fate::Pass => Ok(call.await),
            Fate::DropRequest => running.forever().await,
            Fate::Refuse => Err(self.inner.hook.shared.broken(op, Effect::None)),
            Fate::LoseReply => {
                call.await;
                running.forever().await
            }
            Fate::BreakReply => {
                call.await;
                Err(self.inner.hook.shared.broken(op, Effect::Unknown))
            }
            Fate::HoldRequest => {
                running.held(&mut opened).await;
                Ok(call.await)
            }
            Fate::HoldReply => {
                let answer = call.await;
                running.held(&mut opened).await;
                Ok(answer)
            }
            Fate::LateReply(late) => {
                let answer = call.await;
                running.park(true);
                self.context.sleep_until(self.context.now() + late).await;
                running.park(false);
                Ok(answer)
            }
            Fate::Slow(polls) => {
                yield_times(polls).await;
                let answer = call.await;
                yield_times(polls).await;
                Ok(answer)
            }
        }
    }
}

/// Lets everything else that is ready on this runtime run, so many times.
pub(crate) async fn yield_times(polls: u32) {
    for _ in 0..polls {
        tokio::task::yield_now().await;
    }
}

/// A call under way, counted unless it is held up on purpose.
struct Running {
    shared: Arc<FaultState>,
    parked: bool,
}

impl Running {
    fn park(&mut self, parked: bool) {
        if self.parked != parked {
            let mut control = self.shared.control();
            control.running = if parked { control.running - 1 } else { control.running + 1 };
            self.parked = parked;
        }
    }

    async fn held(&mut self, opened: &mut watch::Receiver<u64>) {
        self.park(true);
        // The sender lives in `shared`.
        let _ = opened.changed().await;
        self.park(false);
    }

    async fn forever<T>(&mut self) -> T {
        self.park(true);
        std::future::pending().await
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.park(true);
    }
}

#[async_trait]
impl LeaseBackend for Faulty {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let (fate, running) = self.enter(Op::Acquire, std::iter::once(request.name.clone()));
        let mut answer = self.carry(fate, running, "acquire", self.inner.store.acquire(request)).await?;
        if let (Ok(Attempt::Granted(grant)), Some(fake)) = (&mut answer, self.control().token) {
            grant.token = fake;
        }
        answer
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let (fate, running) = self.enter(Op::Renew, renewals.iter().map(|r| r.claim.name.clone()));
        self.control().batches.push(renewals.len());
        match self.carry(fate, running, "renew", self.inner.store.renew(renewals)).await {
            Ok(answers) => answers,
            Err(error) => renewals.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let (fate, running) = self.enter(Op::Release, std::iter::once(request.claim.name.clone()));
        self.carry(fate, running, "release", self.inner.store.release(request)).await?
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let _running = self.running();
        self.inner.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        let _running = self.running();
        let inner = self.inner.store.waiter(request).await?;
        Ok(match self.control().wakes_lost {
            true => Box::new(Deaf { _inner: inner, context: self.context.clone() }),
            false => inner,
        })
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = self.inner.facets();
        facets.forgetful = facets.forgetful.filter(|_| self.has_recovery_delay);
        facets
    }

    async fn close(&self) {
        self.inner.store.close().await;
    }
}

impl fmt::Debug for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Faulty").field("inner", &self.inner.store).finish_non_exhaustive()
    }
}

/// A waiter whose notifications are lost.
#[derive(Debug)]
struct Deaf {
    _inner: Box<dyn Waiter>,
    context: BackendContext,
}

#[async_trait]
impl Waiter for Deaf {
    async fn wait(&mut self, seen: &Contention) {
        let end = self.context.now() + seen.remaining.unwrap_or(Duration::from_millis(250));
        self.context.sleep_until(end).await;
    }
}
