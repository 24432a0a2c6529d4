//! A client on a host whose clock is ahead.
//!
//! Its backend has a watchdog and a runtime of its own. Times are translated at the boundary, so cases and histories
//! stay on the bench's clock.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use leasehold_core::backend::{Forgetful, Incarnation};
use leasehold_core::{
    AcquireRequest, Alarm, Attempt, BackendError, BootTime, Clock, Facets, ForceRelease, Inspection,
    LeaseAdmin, LeaseBackend, LeaseName, Page, Profile, ReleaseRequest, Released, RenewAnswer, Renewal,
    Token, Waiter, Watchdog, async_trait,
};
use tokio::runtime::Runtime;

use crate::case::check;
use crate::{Bench, Failed, Node, system_clock};

/// Less than a minute, by which a run may raise the tokens of a live store. Never behind: a certificate that was just
/// issued would not be valid yet.
const AHEAD_S: u32 = 45;
/// How far the host's clock is ahead.
pub(crate) const AHEAD: Duration = Duration::from_secs(AHEAD_S as u64);

/// Which clock is ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Skew {
    /// [`Clock::unix_micros`] of the backend's context.
    Wall,
    /// [`Clock::now`] of the backend's context.
    Boot,
    /// [`SystemTime::now`].
    System,
}

/// Connects a client whose clock is [`AHEAD`]. Connect another one first: a server that this client started inside the
/// process would inherit its system clock.
pub(crate) async fn node_ahead(bench: &Bench, skew: Skew) -> Result<Node, Failed> {
    let connect = async |context: leasehold_core::BackendContext| {
        let ahead = |of| if skew == of { AHEAD } else { Duration::ZERO };
        let boot = ahead(Skew::Boot);
        let clock = Ahead { inner: Arc::clone(context.clock()), boot, wall: ahead(Skew::Wall) };
        let start = || {
            let watchdog = Watchdog::with_clock(Arc::new(clock))?;
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            Ok::<_, Failed>(Threads { runtime: Some(runtime), watchdog })
        };
        let threads = match skew {
            Skew::System => system_clock::ahead(AHEAD_S, start).map_err(Failed::new)??,
            _ => start()?,
        };
        if skew == Skew::System {
            let ours = SystemTime::now();
            let theirs = threads.run(async { SystemTime::now() }).await;
            check!(
                theirs > ours + AHEAD / 2,
                "expected the client's system clock to be {AHEAD:?} ahead, but it is not"
            );
        }
        let (bench, context) = (bench.clone(), threads.watchdog.context());
        let backend = threads.run(async move { bench.store().connect(context).await }).await?;
        Ok(Arc::new(Host { backend, boot, threads }) as Arc<dyn LeaseBackend>)
    };
    bench.node_over(connect).await
}

/// A clock, or one of its alarms, that is ahead of `inner`.
#[derive(Debug)]
struct Ahead<T> {
    inner: T,
    boot: Duration,
    wall: Duration,
}

impl Clock for Ahead<Arc<dyn Clock>> {
    fn now(&self) -> BootTime {
        self.inner.now() + self.boot
    }

    fn awake(&self) -> BootTime {
        self.inner.awake() + self.boot
    }

    fn unix_micros(&self) -> u64 {
        self.inner.unix_micros() + self.wall.as_micros() as u64
    }

    fn alarm(&self) -> io::Result<Arc<dyn Alarm>> {
        Ok(Arc::new(Ahead { inner: self.inner.alarm()?, boot: self.boot, wall: self.wall }))
    }
}

impl Alarm for Ahead<Arc<dyn Alarm>> {
    fn wait(&self, until: BootTime) {
        self.inner.wait(if until == BootTime::MAX { until } else { until - self.boot });
    }

    fn ring(&self) {
        self.inner.ring();
    }
}

/// All threads of the host.
#[derive(Debug)]
struct Threads {
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    watchdog: Watchdog,
}

impl Threads {
    async fn run<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> T {
        let running = self.runtime.as_ref().expect("not dropped").spawn(task);
        // The runtime outlives this call, so the task was not cancelled.
        running.await.unwrap_or_else(|failed| std::panic::resume_unwind(failed.into_panic()))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A plain drop blocks, which the case's own runtime forbids.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// A backend whose calls run on the host's threads.
#[derive(Debug)]
struct Host {
    backend: Arc<dyn LeaseBackend>,
    /// How far its boot clock is ahead.
    boot: Duration,
    threads: Threads,
}

impl Host {
    fn forgetful(&self) -> &dyn Forgetful {
        self.backend.facets().forgetful.expect("offered only if the backend has the facet")
    }
}

/// Runs `$call` on the host, with `$store` as its backend or its admin facet.
macro_rules! on_host {
    ($host:ident, admin $store:ident => $call:expr) => {
        on_host!($host, backend => {
            let $store = backend.facets().admin.expect("offered only if the backend has the facet");
            $call
        })
    };
    ($host:ident, $store:ident => $call:expr) => {{
        let $store = Arc::clone(&$host.backend);
        $host.threads.run(async move { $call.await }).await
    }};
}

#[async_trait]
impl LeaseBackend for Host {
    fn profile(&self) -> &Profile {
        self.backend.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let mut request = request.clone();
        request.sent_at = request.sent_at + self.boot;
        let mut attempt = on_host!(self, store => store.acquire(&request))?;
        if let Attempt::Granted(grant) = &mut attempt {
            grant.anchor = grant.anchor - self.boot;
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let mut renewals = renewals.to_vec();
        renewals.iter_mut().for_each(|renewal| renewal.sent_at = renewal.sent_at + self.boot);
        let mut answers = on_host!(self, store => store.renew(&renewals));
        for answer in &mut answers {
            if let Ok(RenewAnswer::Renewed { anchor, .. }) = answer {
                *anchor = *anchor - self.boot;
            }
        }
        answers
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let mut request = request.clone();
        request.sent_at = request.sent_at + self.boot;
        on_host!(self, store => store.release(&request))
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let name = name.clone();
        on_host!(self, store => store.inspect(&name))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        let mut request = request.clone();
        request.sent_at = request.sent_at + self.boot;
        on_host!(self, store => store.waiter(&request))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.concurrent_calls = self.backend.facets().concurrent_calls;
        facets.admin = self.backend.facets().admin.map(|_| self as _);
        facets.forgetful = self.backend.facets().forgetful.map(|_| self as _);
        facets.grants_permits = self.backend.facets().grants_permits;
        facets
    }

    async fn close(&self) {
        on_host!(self, store => store.close());
    }
}

/// The note takes no time from the client, so its calls need not run on the host.
#[async_trait]
impl Forgetful for Host {
    fn incarnation(&self, name: &LeaseName) -> Option<Arc<Incarnation>> {
        let mut seen = Arc::unwrap_or_clone(self.forgetful().incarnation(name)?);
        seen.read = seen.read.start - self.boot..seen.read.end - self.boot;
        Some(Arc::new(seen))
    }

    async fn recall(&self, incarnation: &Incarnation) -> Result<Option<Vec<u8>>, BackendError> {
        self.forgetful().recall(incarnation).await
    }

    async fn remember(&self, incarnation: &Incarnation, note: &[u8]) -> Result<(), BackendError> {
        self.forgetful().remember(incarnation, note).await
    }
}

#[async_trait]
impl LeaseAdmin for Host {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        let (prefix, page) = (prefix.to_owned(), page.clone());
        on_host!(self, admin store => store.list(&prefix, &page))
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        let mut request = request.clone();
        request.sent_at = request.sent_at + self.boot;
        on_host!(self, admin store => store.force_release(&request))
    }

    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        let name = name.cloned();
        on_host!(self, admin store => store.raise_floor(name.as_ref(), token))
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        on_host!(self, admin store => store.raise_epoch())
    }

    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        on_host!(self, admin store => store.collect_garbage())
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        on_host!(self, admin store => store.prepare())
    }

    async fn probe(&self) -> Result<(), BackendError> {
        on_host!(self, admin store => store.probe())
    }
}
