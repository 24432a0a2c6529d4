//! Test support for code that uses leases: an in-memory store with fault injection and a clock that the test
//! controls.
//!
//! Tests use the real client and watchdog, so their results apply to every store. A test can advance the
//! clock by an hour in milliseconds ([`TestStore::pass`]), simulate a stalled process ([`TestStore::pause`]),
//! and make a chosen call fail ([`TestStore::on`]).

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;

pub use crate::engine::watchdog::Driven;
use crate::engine::watchdog::TokioClock;
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendError, BootTime, Clock, Effect, ErrorKind, Facets, Inspection,
    LeaseBackend, LeaseClient, LeaseName, ManualClock, MemoryBackend, Profile, ReleaseRequest, Released,
    RenewAnswer, Renewal, Waiter, Watchdog, WatchdogError,
};

/// A call that a program makes to its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Call {
    /// An attempt to acquire a name.
    Acquire,
    /// One renewal. By default the watchdog sends three per TTL.
    Renew,
    /// A release.
    Release,
}

/// A fault to inject into a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Trouble {
    /// The store has lost the lease when the call arrives. A renewal reports this, and the lease is lost.
    LeaseLost,
    /// The request never arrives. The caller gets an error with an unknown effect.
    RequestLost,
    /// The store applies the request, but the response is lost. The caller gets an error with an unknown
    /// effect.
    ReplyLost,
    /// The process stalls for this long before it makes the call.
    Paused(Duration),
}

/// A store for tests. Clones share all state.
///
/// ```
/// use std::time::Duration;
/// use leasehold_core::testing::{Call, TestStore, Trouble};
/// use leasehold_core::{Settings, Wait};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let store = TestStore::new()?;
/// let lease = store.client().acquire(&"job".parse()?, &Settings::new(), Wait::Forever).await?;
/// store.on(Call::Renew, 3, Trouble::LeaseLost);
/// store.pass(Duration::from_secs(60)).await;
/// assert!(lease.check().is_err());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct TestStore(Arc<Inner>);

struct Inner {
    clock: ManualClock,
    tokio: Option<TokioClock>,
    memory: MemoryBackend,
    client: LeaseClient,
    script: Arc<Script>,
    watchdogs: Mutex<Vec<Watchdog>>,
}

/// What is to go wrong, and how many calls of its kind come before.
#[derive(Default)]
struct Script(Mutex<Lines>);

#[derive(Default)]
struct Lines {
    troubles: Vec<(Call, usize, Trouble)>,
    /// Every call so far, so that it is seen when nothing more happens.
    calls: usize,
}

impl Script {
    /// The trouble of this call, if it has one.
    fn next(&self, call: Call) -> Option<Trouble> {
        let mut lines = self.0.locked();
        lines.calls += 1;
        let mut now = None;
        lines.troubles.retain_mut(|(of, before, trouble)| {
            if *of != call {
                return true;
            }
            if *before == 0 && now.is_none() {
                now = Some(*trouble);
                return false;
            }
            *before = before.saturating_sub(1);
            true
        });
        now
    }
}

impl TestStore {
    /// Creates an empty store.
    ///
    /// # Errors
    /// As [`Watchdog::start`].
    pub fn new() -> Result<Self, WatchdogError> {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone()))?;
        let memory = MemoryBackend::new(watchdog.context());
        Ok(Self::with(clock, None, watchdog, memory))
    }

    /// An empty store that follows the clock of the current tokio runtime. In a test with `start_paused = true`, leases
    /// are renewed and expire while the code under test sleeps, and no real time passes. It starts no threads.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn on_tokio_clock() -> Self {
        let clock = ManualClock::new();
        let tokio = TokioClock::new(clock.clone());
        let watchdog = tokio.watchdog();
        let memory = MemoryBackend::new(watchdog.context());
        Self::with(clock, Some(tokio), watchdog, memory)
    }

    /// An empty store on the same clock, whose clients take permits [one by one](MemoryBackend::without_permits).
    #[must_use]
    pub fn without_permits(self) -> Self {
        let memory = MemoryBackend::new(self.watchdog().context()).without_permits();
        Self::with(self.0.clock.clone(), self.0.tokio.clone(), self.watchdog().clone(), memory)
    }

    fn with(
        clock: ManualClock,
        tokio: Option<TokioClock>,
        watchdog: Watchdog,
        memory: MemoryBackend,
    ) -> Self {
        let script = Arc::<Script>::default();
        let scripted = Scripted {
            memory: memory.clone(),
            clock: clock.clone(),
            tokio: tokio.clone(),
            script: Arc::clone(&script),
        };
        let client = LeaseClient::new(scripted, &watchdog);
        TestStore(Arc::new(Inner {
            clock,
            tokio,
            memory,
            client,
            script,
            watchdogs: Mutex::new(vec![watchdog]),
        }))
    }

    /// The client for the program under test.
    pub fn client(&self) -> LeaseClient {
        self.0.client.clone()
    }

    /// The watchdog of [`TestStore::client`], for `leasehold::blocking::LeaseClient::new`.
    pub fn watchdog(&self) -> &Watchdog {
        &self.0.client.0.watchdog
    }

    /// Creates a client that simulates another process. It uses the same store and clock, and injected faults
    /// do not affect it.
    ///
    /// # Errors
    /// As [`Watchdog::start`].
    pub fn rival(&self) -> Result<LeaseClient, WatchdogError> {
        let watchdog = match &self.0.tokio {
            Some(tokio) => tokio.watchdog(),
            None => Watchdog::with_clock(Arc::new(self.0.clock.clone()))?,
        };
        let client = LeaseClient::new(self.0.memory.shared_with(watchdog.context()), &watchdog);
        self.0.watchdogs.locked().push(watchdog);
        Ok(client)
    }

    /// The clock of the store and of all its clients. [`TestStore::on_tokio_clock`] adds the runtime's time to it.
    pub fn clock(&self) -> &ManualClock {
        &self.0.clock
    }

    /// Injects `trouble` into the `nth` call of this kind from now on; 1 is the next call.
    pub fn on(&self, call: Call, nth: usize, trouble: Trouble) -> &Self {
        self.0.script.0.locked().troubles.push((call, nth.saturating_sub(1), trouble));
        self
    }

    /// Advances the clock by `d`, and performs every renewal that falls due in that time.
    pub async fn pass(&self, d: Duration) {
        if self.0.tokio.is_some() {
            tokio::time::sleep(d).await;
            return self.settle().await;
        }
        let end = self.0.clock.now() + d;
        self.settle().await;
        loop {
            let wakes = self.0.watchdogs.locked().iter().map(|w| w.shared().next_wake()).min();
            let next = wakes.unwrap_or(BootTime::MAX).min(end);
            self.0.clock.advance(next.since(self.0.clock.now()));
            self.settle().await;
            if self.0.clock.now() >= end {
                return;
            }
        }
    }

    /// Advances the clock by `d` without running the program, as if it were stopped or its machine suspended.
    pub async fn pause(&self, d: Duration) {
        // What was due before is no part of the pause.
        self.settle().await;
        self.0.clock.suspend(d);
        self.0.tokio.iter().for_each(TokioClock::ring);
        self.settle().await;
    }

    /// Waits until everything that is due now has been done.
    async fn settle(&self) {
        /// Each lets a thread take an order, run what is ready, and pass it on.
        const TURNS: usize = 3;
        let mut before = None;
        loop {
            let watchdogs = self.0.watchdogs.locked().clone();
            let mut activity = vec![(0, self.0.script.0.locked().calls as u64)];
            for watchdog in &watchdogs {
                self.0.clock.settle();
                let turns = async {
                    for _ in 0..TURNS {
                        tokio::task::yield_now().await;
                    }
                };
                // It fails when the watchdog has stopped: then nothing is due.
                let _ = watchdog.context().io().spawn(turns).await;
                let stats = watchdog.stats();
                activity.push((stats.steps, stats.renewals_sent));
            }
            for _ in 0..TURNS {
                tokio::task::yield_now().await;
            }
            if before.as_ref() == Some(&activity) {
                return;
            }
            before = Some(activity);
        }
    }
}

impl fmt::Debug for TestStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestStore").field("clock", &self.0.clock).finish_non_exhaustive()
    }
}

/// The memory backend as the script has it.
struct Scripted {
    memory: MemoryBackend,
    clock: ManualClock,
    tokio: Option<TokioClock>,
    script: Arc<Script>,
}

impl Scripted {
    /// Plays what comes before the call; what is left concerns the call itself.
    fn play<'a>(&self, call: Call, names: impl Iterator<Item = &'a LeaseName>) -> Option<Trouble> {
        let trouble = self.script.next(call)?;
        match trouble {
            Trouble::LeaseLost => names.for_each(|name| self.memory.lose_record(name)),
            Trouble::Paused(d) => {
                self.clock.suspend(d);
                self.tokio.iter().for_each(TokioClock::ring);
            }
            Trouble::RequestLost | Trouble::ReplyLost => return Some(trouble),
        }
        None
    }

    fn unknown(op: &'static str) -> BackendError {
        let message = "the connection broke before the response arrived";
        BackendError::new(ErrorKind::Unavailable, Effect::Unknown, MemoryBackend::PROFILE.name, op, message)
    }
}

#[async_trait]
impl LeaseBackend for Scripted {
    fn profile(&self) -> &Profile {
        self.memory.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        match self.play(Call::Acquire, std::iter::once(&request.name)) {
            None => return self.memory.acquire(request).await,
            Some(Trouble::ReplyLost) => drop(self.memory.acquire(request).await),
            Some(_) => {}
        }
        Err(Self::unknown("acquire"))
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        match self.play(Call::Renew, renewals.iter().map(|renewal| &renewal.claim.name)) {
            None => return self.memory.renew(renewals).await,
            Some(Trouble::ReplyLost) => drop(self.memory.renew(renewals).await),
            Some(_) => {}
        }
        renewals.iter().map(|_| Err(Self::unknown("renew"))).collect()
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        match self.play(Call::Release, std::iter::once(&request.claim.name)) {
            None => return self.memory.release(request).await,
            Some(Trouble::ReplyLost) => drop(self.memory.release(request).await),
            Some(_) => {}
        }
        Err(Self::unknown("release"))
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.memory.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.memory.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        self.memory.facets()
    }

    async fn close(&self) {
        self.memory.close().await;
    }
}

impl fmt::Debug for Scripted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Scripted")
    }
}
