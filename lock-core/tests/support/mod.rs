//! Tools of the tests here: a backend that a test holds up and answers for, and wakers that run code.

#![allow(dead_code)] // each test uses its part

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use leasehold_core::testing::TestStore;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, Facets, Inspection, Lease, LeaseBackend,
    LeaseName, MemoryBackend, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, TryAcquire, Waiter,
    Watchdog, async_trait,
};
use tokio::sync::{mpsc, oneshot, watch};

/// Far beyond what anything here takes on a busy machine: only what hangs needs longer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) fn name(text: &str) -> LeaseName {
    text.parse().expect("legal")
}

/// A memory backend that grants no permits, so that the client emulates them.
pub(crate) fn without_permits(watchdog: &Watchdog) -> MemoryBackend {
    MemoryBackend::new(watchdog.context()).without_permits()
}

/// A store that grants permits itself, and one for which the client emulates them.
pub(crate) fn both_ways(new: impl Fn() -> TestStore) -> impl Iterator<Item = TestStore> {
    [false, true]
        .into_iter()
        .map(move |is_emulated| if is_emulated { new().without_permits() } else { new() })
}

/// A store on a clock that only the test moves.
pub(crate) fn manual() -> TestStore {
    TestStore::new().expect("threads")
}

pub(crate) fn granted(answer: TryAcquire) -> Lease {
    match answer {
        TryAcquire::Granted(lease) => lease,
        TryAcquire::Held(seen) => panic!("held by {seen:?}"),
    }
}

pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("runtime")
}

pub(crate) type Answers = Vec<Result<RenewAnswer, BackendError>>;

/// A renewal call that waits for its answer.
pub(crate) struct Asked {
    pub(crate) renewals: Vec<Renewal>,
    answer: oneshot::Sender<Answers>,
    inner: MemoryBackend,
}

impl Asked {
    /// The store renews now; the reply stays on its way until [`Asked::answer`].
    pub(crate) async fn applied(&self) -> Answers {
        self.inner.renew(&self.renewals).await
    }

    pub(crate) fn answer(self, answers: Answers) {
        // Whoever asked may have given up.
        let _ = self.answer.send(answers);
    }

    /// The same answer to every renewal.
    pub(crate) fn answer_all(self, answer: impl Fn() -> Result<RenewAnswer, BackendError>) {
        let answers = self.renewals.iter().map(|_| answer()).collect();
        self.answer(answers);
    }
}

/// The memory backend; every renewal call comes to the test, which answers it.
pub(crate) struct Held {
    pub(crate) inner: MemoryBackend,
    /// Added to the anchor of every grant.
    pub(crate) anchor_late: Mutex<Duration>,
    asked: mpsc::UnboundedSender<Asked>,
}

impl Held {
    pub(crate) fn new(watchdog: &Watchdog) -> (Arc<Self>, mpsc::UnboundedReceiver<Asked>) {
        let (asked, renewals) = mpsc::unbounded_channel();
        let inner = MemoryBackend::new(watchdog.context());
        (Arc::new(Held { inner, anchor_late: Mutex::default(), asked }), renewals)
    }
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Held")
    }
}

pub(crate) fn unknown() -> BackendError {
    BackendError::new(ErrorKind::Unavailable, Effect::Unknown, "held", "renew", "the link is cut")
}

#[async_trait]
impl LeaseBackend for Held {
    fn profile(&self) -> &Profile {
        self.inner.profile()
    }
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let late = *self.anchor_late.lock().expect("hook");
        Ok(match self.inner.acquire(request).await? {
            Attempt::Granted(mut grant) => {
                grant.anchor = grant.anchor + late;
                Attempt::Granted(grant)
            }
            refused => refused,
        })
    }
    async fn renew(&self, renewals: &[Renewal]) -> Answers {
        let (answer, answered) = oneshot::channel();
        let asked = Asked { renewals: renewals.to_vec(), answer, inner: self.inner.clone() };
        let _ = self.asked.send(asked);
        answered.await.unwrap_or_else(|_| renewals.iter().map(|_| Err(unknown())).collect())
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.inner.release(request).await
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.inner.inspect(name).await
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.inner.waiter(request).await
    }
    fn facets(&self) -> Facets<'_> {
        self.inner.facets()
    }
    async fn close(&self) {
        self.inner.close().await;
    }
}

/// The memory backend, silent until it is opened: no call reaches it before.
pub(crate) struct Silent {
    inner: MemoryBackend,
    opened: watch::Sender<bool>,
}

impl Silent {
    pub(crate) fn new(inner: MemoryBackend) -> Arc<Self> {
        Arc::new(Silent { inner, opened: watch::Sender::new(false) })
    }

    pub(crate) fn open(&self) {
        self.opened.send_replace(true);
    }

    async fn let_through(&self) {
        // The sender lives as long as this call.
        let _ = self.opened.subscribe().wait_for(|opened| *opened).await;
    }
}

impl fmt::Debug for Silent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Silent")
    }
}

#[async_trait]
impl LeaseBackend for Silent {
    fn profile(&self) -> &Profile {
        self.inner.profile()
    }
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.let_through().await;
        self.inner.acquire(request).await
    }
    async fn renew(&self, renewals: &[Renewal]) -> Answers {
        self.let_through().await;
        self.inner.renew(renewals).await
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.let_through().await;
        self.inner.release(request).await
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.let_through().await;
        self.inner.inspect(name).await
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.let_through().await;
        self.inner.waiter(request).await
    }
    fn facets(&self) -> Facets<'_> {
        self.inner.facets()
    }
    async fn close(&self) {
        self.inner.close().await;
    }
}

/// A waker that runs code once, when it is woken or when its last clone is dropped.
pub(crate) struct Runs {
    code: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    on_drop: bool,
}

impl Runs {
    pub(crate) fn when_woken(code: impl FnOnce() + Send + 'static) -> Waker {
        Waker::from(Arc::new(Runs { code: Mutex::new(Some(Box::new(code))), on_drop: false }))
    }

    pub(crate) fn when_dropped(code: impl FnOnce() + Send + 'static) -> Waker {
        Waker::from(Arc::new(Runs { code: Mutex::new(Some(Box::new(code))), on_drop: true }))
    }

    fn run(&self) {
        let code = self.code.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(code) = code {
            code();
        }
    }
}

impl Wake for Runs {
    fn wake(self: Arc<Self>) {
        if !self.on_drop {
            self.run();
        }
    }
}

impl Drop for Runs {
    fn drop(&mut self) {
        if self.on_drop {
            self.run();
        }
    }
}

pub(crate) type Polled = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Polls a future once under a waker. Keep it: dropped, it forgets the waker.
pub(crate) fn poll_with(future: &mut Polled, waker: &Waker) -> Poll<()> {
    future.as_mut().poll(&mut Context::from_waker(waker))
}
