//! What a case gets: processes, names, and time.
//!
//! Time is the store's time. Where the store lives on the context's clock it is virtual, and an hour
//! passes in milliseconds; elsewhere the case really waits. Bounds from below are strict in both;
//! bounds from above have the patience added, so that a loaded machine fails nobody.

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use leasehold_core::backend::Incarnation;
use leasehold_core::{
    BackendContext, BootTime, Clock, Declared, LeaseBackend, LeaseClient, LeaseName, ManualClock, OwnerId,
    Profile, SystemClock, Watchdog,
};

use leasehold_fault_proxy::{Framing, Proxy};

use crate::checker::{Bounds, Property, judge, judge_shared};
use crate::faulty::yield_times;
use crate::history::{Action, Recorder};
use crate::retry::CallRetries;
use crate::standstill::{Standstill, Still};
use crate::{Factory, Failed, FailureKind, Fault, Faulty, Harness, Node, OverTcp};

/// The ttl of leases that are to run out in a case, in virtual time: no whole number of seconds, so
/// that rounding shows.
const TTL_VIRTUAL: Duration = Duration::from_millis(9_137);
/// And in real time.
const TTL_REAL: Duration = Duration::from_secs(1);
/// What two clocks of real time may drift apart while a lease of [`TTL_REAL`] lasts: a hundredth of it and
/// 2 ms, as the rule of deadlines has it.
const CLOCK_DRIFT: Duration = Duration::from_millis(12);
/// Virtual time moves in steps of this part of a ttl: a renewal is never jumped over.
const STEPS_PER_TTL: u32 = 60;
/// Rounds of one settling before the bench gives up on calls that do not end: then they hang.
const SETTLE_ROUNDS_MAX: u32 = 2_000;
/// While virtual time flows, it advances by this much in twice as much real time.
const FLOW_STEP: Duration = Duration::from_millis(10);

/// A new name for [`Harness::isolated`].
pub(crate) fn scratch_namespace() -> String {
    format!("scratch{}", &OwnerId::random().to_hex()[..12])
}

/// The test environment of one case. Clones share all state.
#[derive(Clone)]
pub struct Bench(Arc<Inner>);

struct Inner {
    harness: Box<dyn Harness>,
    /// Replaces `harness` once the case has moved to a namespace of its own.
    isolated: OnceLock<Box<dyn Harness>>,
    case: &'static str,
    prefix: String,
    names: AtomicU32,
    clock: Option<ManualClock>,
    nodes: Mutex<Vec<Node>>,
    patience: Duration,
    recorder: Recorder,
    retries: CallRetries,
    excused: Mutex<Vec<Property>>,
    /// Set when the run was interrupted: whoever waits gives up.
    stop: OnceLock<Arc<AtomicBool>>,
    /// What made `harness`.
    factory: OnceLock<Factory>,
    has_proxy: AtomicBool,
}

impl Bench {
    /// The tools of `case`, whose names begin with `prefix`. They are fresh for every value, since a
    /// case may be run again.
    pub(crate) fn new(
        harness: Box<dyn Harness>,
        case: &'static str,
        prefix: &str,
        patience: Duration,
    ) -> Self {
        let clock = harness.on_context_clock().then(ManualClock::new);
        Bench(Arc::new(Inner {
            harness,
            isolated: OnceLock::new(),
            case,
            prefix: format!("{prefix}/{case}/{}", &OwnerId::random().to_hex()[..6]),
            names: AtomicU32::new(0),
            clock,
            nodes: Mutex::default(),
            patience,
            recorder: Recorder::new(),
            retries: CallRetries::default(),
            excused: Mutex::default(),
            stop: OnceLock::new(),
            factory: OnceLock::new(),
            has_proxy: AtomicBool::new(false),
        }))
    }

    /// Creates another simulated process.
    ///
    /// # Errors
    /// [`Failed`] if the store is unreachable.
    pub async fn node(&self) -> Result<Node, Failed> {
        self.node_with(|profile| profile).await
    }

    /// Creates another simulated process, whose client sees a modified profile of the store.
    ///
    /// # Errors
    /// [`Failed`] if the store is unreachable.
    pub async fn node_with(&self, change: impl FnOnce(Profile) -> Profile) -> Result<Node, Failed> {
        let watchdog = self.watchdog()?;
        let inner = self.store().connect(watchdog.context()).await?;
        Ok(self.made(watchdog, inner, change))
    }

    /// Creates another simulated process, with the backend that `connect` returns.
    pub(crate) async fn node_over(
        &self,
        connect: impl AsyncFnOnce(BackendContext) -> Result<Arc<dyn LeaseBackend>, Failed>,
    ) -> Result<Node, Failed> {
        let watchdog = self.watchdog()?;
        let inner = connect(watchdog.context()).await?;
        Ok(self.made(watchdog, inner, |profile| profile))
    }

    fn watchdog(&self) -> Result<Watchdog, Failed> {
        self.go_on()?;
        Ok(match &self.0.clock {
            Some(clock) => Watchdog::with_clock(Arc::new(clock.clone())),
            None => Watchdog::start(),
        }?)
    }

    /// Ends a process before the case does, which frees its connections and threads.
    pub(crate) async fn retire(&self, node: &Node) {
        node.store.close().await;
        self.nodes().retain(|other| !other.store.is_same(&node.store));
    }

    /// The harness that new processes connect through.
    pub(crate) fn store(&self) -> &dyn Harness {
        &**self.0.isolated.get().unwrap_or(&self.0.harness)
    }

    /// Whether [`Bench::isolate`] is supported.
    pub(crate) fn can_isolate(&self) -> bool {
        self.0.harness.isolated(&scratch_namespace()).is_ok()
    }

    /// Moves the case to a namespace of its own, which it may seal. Fails if that namespace shares its leases with
    /// the harness's, so that a mistake in a harness seals nothing.
    pub(crate) async fn isolate(&self) -> Result<(), Failed> {
        let isolated = self.0.harness.isolated(&scratch_namespace()).map_err(Failed::new)?;
        let outside = self.node().await?;
        // Every route to the store, since any of them may carry the seal.
        let mut inside = vec![self.node_over(async |context| Ok(isolated.connect(context).await?)).await?];
        if let Ok(tcp) = isolated.over_tcp() {
            inside.push(
                self.node_over(async |context| Ok(tcp.connect_at(context, tcp.server()).await?)).await?,
            );
        }
        if let Ok(gated) = isolated.gated() {
            let connect = async |context| Ok(gated.connect_gated(context, crate::Gate::new()).await?);
            inside.push(self.node_over(connect).await?);
        }
        let grant = outside.grant(&self.name(), outside.long_ttl()).await?;
        let mut is_shared = false;
        for node in &inside {
            is_shared |= node.store_inspect(&grant.name).await?.holder().is_some();
            self.retire(node).await;
        }
        outside.release(&grant.claim()).await?;
        self.retire(&outside).await;
        if is_shared {
            return Err(Failed::new(format!(
                "expected `Harness::isolated` to give a separate namespace, but it shows {}, which was acquired outside; \
                 nothing was sealed",
                grant.name
            )));
        }
        self.0.isolated.set(isolated).map_err(|_| Failed::new("the case is isolated already"))
    }

    /// Runs `work` while virtual time passes slowly by itself, for calls that wait on the context's timers.
    pub(crate) async fn flowing<T>(&self, work: impl Future<Output = T>) -> T {
        let Some(clock) = &self.0.clock else { return work.await };
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(FLOW_STEP * 2, work.as_mut()).await {
                Ok(done) => return done,
                Err(_) => clock.advance(FLOW_STEP),
            }
        }
    }

    /// Another process, which stands still for `d` whenever the function is called. Nothing of it has run when that is
    /// over, but what the case itself does.
    ///
    /// # Errors
    /// [`Failed`] when the store cannot be reached.
    pub(crate) async fn node_that_stands_still(
        &self,
    ) -> Result<(Node, impl AsyncFn(Duration) -> Option<Still>), Failed> {
        let alarms = Standstill::default();
        let node = if self.0.clock.is_some() {
            self.node().await?
        } else {
            self.go_on()?;
            let watchdog = Watchdog::with_clock(Arc::new(alarms.clone()))?;
            let inner = self.store().connect(watchdog.context()).await?;
            self.made(watchdog, inner, |profile| profile)
        };
        let bench = self.clone();
        let stand_still = async move |d: Duration| {
            let still = bench.0.clock.is_none().then(|| alarms.begin());
            bench.jump(d).await;
            still
        };
        Ok((node, stand_still))
    }

    /// Creates another simulated process, and the proxy through which it reaches the store.
    ///
    /// # Errors
    /// [`Failed`] if the store is unreachable, or cannot be reached through a proxy.
    pub async fn linked_node(&self) -> Result<(Node, Proxy), Failed> {
        self.go_on()?;
        let over_tcp = self.store().over_tcp().map_err(Failed::new)?;
        let proxy = self.proxy(over_tcp)?;
        let watchdog = Watchdog::start()?;
        let inner = over_tcp.connect_at(watchdog.context(), proxy.addr()).await?;
        Ok((self.made(watchdog, inner, |profile| profile), proxy))
    }

    /// Starts a proxy before the store.
    pub(crate) fn proxy(&self, over_tcp: &dyn OverTcp) -> Result<Proxy, Failed> {
        self.0.has_proxy.store(true, Ordering::Relaxed);
        Ok(Proxy::start(over_tcp.server(), Framing::Reads)?)
    }

    /// The way to the store, outside any namespace that may be sealed, if the case has started a proxy.
    pub(crate) fn proxied(&self) -> Option<&dyn OverTcp> {
        self.0.harness.over_tcp().ok().filter(|_| self.0.has_proxy.load(Ordering::Relaxed))
    }

    fn made(
        &self,
        watchdog: Watchdog,
        inner: Arc<dyn LeaseBackend>,
        change: impl FnOnce(Profile) -> Profile,
    ) -> Node {
        let context = watchdog.context();
        let profile = change(inner.profile().clone());
        // A remote server may be new, and a shared one may just have restarted. Either would delay long TTLs for minutes.
        let server = inner.facets().forgetful.and_then(|store| store.incarnation(&Incarnation::note_name()));
        let is_usable = !self.is_shared() && server.is_some_and(|server| server.is_local);
        let store = Faulty::new(inner, context).with_profile(profile).with_recovery_delay(is_usable);
        let store = store.recording(self.0.recorder.clone());
        let client =
            LeaseClient::with_default_timeout(Arc::new(store.clone()), &watchdog, Self::OPERATION_TIMEOUT)
                .without_clean_up();
        let ttl = if self.0.clock.is_some() { TTL_VIRTUAL } else { TTL_REAL };
        let node = Node { watchdog, store, client, ttl, busy_for: self.busy_for(), retries: self.retries() };
        self.nodes().push(node.clone());
        node
    }

    /// Creates two simulated processes.
    ///
    /// # Errors
    /// As [`Bench::node`].
    pub async fn pair(&self) -> Result<(Node, Node), Failed> {
        Ok((self.node().await?, self.node().await?))
    }

    /// The timeout of one store operation, for every client in the suite.
    pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(2);

    /// How long a waiter may sleep beside a name that the store says is free: a wake-up, and what a
    /// holder that just stopped gave away of its countdown.
    pub(crate) const WOKEN_WITHIN: Duration = Duration::from_secs(2);

    /// Returns an unused lease name.
    pub fn name(&self) -> LeaseName {
        self.named("")
    }

    /// Returns an unused lease name that ends with `tail`.
    pub fn named(&self, tail: &str) -> LeaseName {
        let n = self.0.names.fetch_add(1, Ordering::Relaxed);
        let text = format!("{}-{n}{tail}", self.0.prefix);
        LeaseName::new(text).expect("the suite's names are legal")
    }

    /// Injects a fault.
    ///
    /// # Errors
    /// The injector's error.
    pub async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), Failed> {
        let Some(injector) = self.store().fault() else {
            return Err(Failed::new("the harness has no fault hooks"));
        };
        let context = self.nodes().first().map(Node::context);
        let ends = matches!(fault, Fault::LoseRecord | Fault::CorruptRecord);
        // Whoever holds the name is as good as revoked.
        let revoke =
            context.filter(|_| ends).map(|c| self.0.recorder.begin(&c, Action::Revoke, name, "", None));
        injector.inject(fault, name).await.map_err(Failed::new)?;
        if let Some(revoke) = revoke {
            revoke.ok(|end| end.released = Some(true));
        }
        Ok(())
    }

    /// Exempts this case's history from the check of `property`, because the case violates its assumptions on
    /// purpose.
    pub fn excuse(&self, property: Property) {
        self.0.excused.lock().unwrap_or_else(PoisonError::into_inner).push(property);
    }

    /// Judges what the store was asked and answered, also after a failure: a timing failure must not hide a violation.
    pub(crate) fn judged(&self, result: Result<(), Failed>) -> Result<(), Failed> {
        let Some(history) = self.0.recorder.history().map_err(|e| Failed::new(e.to_string()))? else {
            // With holes it proves nothing, and a store that floods it would never be judged.
            let full = format!(
                "the case produced more than {} events: its history is incomplete, and was not checked",
                Recorder::EVENTS_MAX
            );
            return Err(result.err().unwrap_or_else(|| Failed::new(full)).of_kind(FailureKind::Safety));
        };
        // Where two stores are locked one after the other, whoever has the first one is shown before he has both.
        let shows_early = |profile: &Profile| profile.queue == Declared::Yes || profile.name == "migrate";
        let shows_first_in_line = self.nodes().iter().any(|node| shows_early(node.profile()));
        let bounds = Bounds {
            woken_within: self.patient(Self::WOKEN_WITHIN),
            cleaned_up_within: self.patient(Self::OPERATION_TIMEOUT * 2),
            shows_first_in_line,
            store_slack: self.store_slack(),
            ..Bounds::default()
        };
        let excused = self.0.excused.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let (shared, readers) = self.0.recorder.shared_history().map_err(|e| Failed::new(e.to_string()))?;
        let overlaps = judge_shared(&shared, |name, owner| readers[name].contains(owner), bounds);
        if let Some(found) = overlaps.iter().find(|found| !excused.contains(&found.property)) {
            return Err(Failed::violation(found, &shared, result.err()));
        }
        let verdict = judge(&history, bounds);
        match verdict.violations.iter().find(|found| !excused.contains(&found.property)) {
            None => result.map_err(|failed| failed.judged_by_clocks(&history).with_history(&history)),
            Some(found) => Err(Failed::violation(found, &history, result.err())),
        }
    }

    /// How much earlier than it promised the store may let a grant end: its margin, and in real time what
    /// the core allows for the drift of two clocks.
    pub(crate) fn store_slack(&self) -> Duration {
        let margin = self.nodes().first().map_or(Duration::ZERO, |node| node.store.margin());
        if self.0.clock.is_some() { margin } else { margin + CLOCK_DRIFT }
    }

    /// From now on the case ends soon after this is set.
    pub(crate) fn obey(&self, stop: Arc<AtomicBool>) {
        // Only the first one is obeyed; there is no second.
        let _ = self.0.stop.set(stop);
    }

    /// What is set when the run is interrupted.
    pub(crate) fn stop(&self) -> Option<&AtomicBool> {
        self.0.stop.get().map(Arc::as_ref)
    }

    /// Lets the case create further harnesses.
    pub(crate) fn made_by(self, factory: Factory) -> Self {
        self.0.factory.get_or_init(|| factory);
        self
    }

    pub(crate) fn factory(&self) -> Result<Factory, Failed> {
        self.0.factory.get().cloned().ok_or_else(|| Failed::new("this run cannot create further harnesses"))
    }

    /// Fails if the run was interrupted.
    pub(crate) fn go_on(&self) -> Result<(), Failed> {
        match self.0.stop.get() {
            Some(stop) if stop.load(Ordering::Relaxed) => Err(Failed::new("the run was interrupted")),
            _ => Ok(()),
        }
    }

    /// What the store was asked in this case.
    pub(crate) fn recorder(&self) -> Recorder {
        self.0.recorder.clone()
    }

    /// The calls that this case has repeated.
    pub(crate) fn retries(&self) -> CallRetries {
        self.0.retries.clone()
    }

    /// How long a store that others use may answer that it is busy before a case takes it for an
    /// answer.
    fn busy_for(&self) -> Duration {
        if self.is_shared() { self.0.patience } else { Duration::ZERO }
    }

    /// A bound from above, as this run is patient. In virtual time it is exact.
    pub(crate) fn patient(&self, bound: Duration) -> Duration {
        if self.0.clock.is_some() { bound } else { bound + self.0.patience }
    }

    /// The case's name.
    pub(crate) fn case(&self) -> &'static str {
        self.0.case
    }

    /// The harness's name.
    pub fn harness(&self) -> &'static str {
        self.0.harness.name()
    }

    /// Whether this is one of leasehold's own deployments, which must also give the optional details of a refusal.
    pub(crate) fn is_built_in(&self) -> bool {
        crate::shipped::Deployment::of(self.store()).is_some()
    }

    /// Whether the store is reached over connections.
    pub(crate) fn is_over_tcp(&self) -> bool {
        self.store().over_tcp().is_ok()
    }

    /// See [`OverTcp::leases_outlive_connections`].
    pub(crate) fn leases_outlive_connections(&self) -> bool {
        self.store().over_tcp().map_or(true, <dyn OverTcp>::leases_outlive_connections)
    }

    /// See [`OverTcp::calls_are_one_request`].
    pub(crate) fn calls_are_one_request(&self) -> bool {
        self.store().over_tcp().map_or(true, <dyn OverTcp>::calls_are_one_request)
    }

    /// Whether others use the store too.
    pub(crate) fn is_shared(&self) -> bool {
        self.0.harness.is_shared()
    }

    /// The manual clock, if time is virtual.
    pub fn manual(&self) -> Option<&ManualClock> {
        self.0.clock.as_ref()
    }

    /// The current time on the watchdogs' clock.
    pub fn now(&self) -> BootTime {
        self.0.clock.as_ref().map_or_else(|| SystemClock.now(), Clock::now)
    }

    /// Lets `d` elapse, and runs everything that falls due in that time.
    pub async fn pass(&self, d: Duration) {
        let Some(clock) = &self.0.clock else {
            // The suite's only wait without an event: it is the store's time that must pass.
            return tokio::time::sleep(d).await;
        };
        let end = clock.now() + d;
        self.settle().await;
        while clock.now() < end {
            clock.advance(self.step().min(end.since(clock.now())));
            self.settle().await;
        }
    }

    /// Lets `d` elapse in one step, as a paused process would see it.
    pub async fn jump(&self, d: Duration) {
        match &self.0.clock {
            Some(clock) => clock.suspend(d),
            None => tokio::time::sleep(d).await,
        }
    }

    /// Waits until all due work is done: the clock threads are asleep, no call is in flight except those held
    /// on purpose, and no task of the case is ready. Returns at once in real time.
    ///
    /// A call of a facet counts for its first two seconds of real time, because it may be waiting for virtual time.
    pub async fn settle(&self) {
        let Some(clock) = &self.0.clock else { return tokio::task::yield_now().await };
        let nodes = self.nodes().clone();
        let mut before = None;
        for _ in 0..SETTLE_ROUNDS_MAX {
            for node in &nodes {
                clock.settle();
                // Each yield lets the I/O thread take its orders and run all that is ready: one for
                // the order that the clock thread just sent, one for the task that it starts, one
                // for what that leaves behind.
                let _ = node.watchdog.context().io().spawn(yield_times(3)).await;
            }
            // The case has one thread: what is ready runs before this goes on.
            yield_times(3).await;
            clock.settle();
            let now: Vec<_> = nodes.iter().map(Node::activity).collect();
            let quiet = before.as_ref() == Some(&now) && nodes.iter().all(|node| node.store.is_settled());
            if quiet {
                return;
            }
            if nodes.iter().any(|node| !node.store.is_settled()) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            before = Some(now);
        }
    }

    /// Lets time elapse until `look` returns a value, for at most `within`. Returns the value and the elapsed
    /// time. After `within`, time stops advancing, and calls in flight get the run's `patience` to finish.
    ///
    /// # Errors
    /// [`Failed`] on a timeout, or the error of `look`.
    #[allow(clippy::manual_async_fn)] // `track_caller` does not reach into an async fn
    #[track_caller]
    pub fn until<T>(
        &self,
        what: &str,
        within: Duration,
        mut look: impl AsyncFnMut() -> Result<Option<T>, Failed>,
    ) -> impl Future<Output = Result<(T, Duration), Failed>> {
        let missing = Failed::timing(format!("{what}: not within {within:?}"));
        async move {
            let start = self.now();
            let patience_from = loop {
                self.go_on()?;
                self.settle().await;
                if let Some(found) = look().await? {
                    return Ok((found, self.now().since(start)));
                }
                let passed = self.now().since(start);
                match &self.0.clock {
                    _ if passed >= within => break std::time::Instant::now(),
                    Some(clock) => clock.advance(self.step().min(within - passed)),
                    None => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            };
            while patience_from.elapsed() < self.0.patience {
                self.go_on()?;
                tokio::time::sleep(Duration::from_millis(5)).await;
                if let Some(found) = look().await? {
                    return Ok((found, self.now().since(start)));
                }
            }
            Err(missing)
        }
    }

    /// As [`Bench::until`], for a condition.
    ///
    /// # Errors
    /// [`Failed`] if the condition did not become true.
    #[track_caller]
    pub fn until_true(
        &self,
        what: &str,
        within: Duration,
        mut look: impl FnMut() -> bool,
    ) -> impl Future<Output = Result<Duration, Failed>> {
        let waited = self.until(what, within, async move || Ok(look().then_some(())));
        async move { Ok(waited.await?.1) }
    }

    /// Asserts that every watchdog kept its books.
    pub(crate) fn audit(&self) {
        for node in self.nodes().iter() {
            // Asserts that every held entry has exactly one timer.
            let _ = node.watchdog.stats();
        }
    }

    /// What virtual time moves by; nothing where it is real.
    pub(crate) fn step(&self) -> Duration {
        if self.0.clock.is_some() { TTL_VIRTUAL / STEPS_PER_TTL } else { Duration::ZERO }
    }

    fn nodes(&self) -> std::sync::MutexGuard<'_, Vec<Node>> {
        self.0.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Bench {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bench").field("case", &self.0.case).finish_non_exhaustive()
    }
}
