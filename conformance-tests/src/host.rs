//! A client on a host whose clock is ahead.
//!
//! Its backend has a watchdog and a runtime of its own. Times are translated at the boundary, so cases and histories
//! stay on the bench's clock.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use leasehold_core::backend::{Forgetful, Incarnation};
use leasehold_core::{
    AcquireRequest, Alarm, Attempt, BootTime, Clock, Facets, ForceRelease, LeaseName, ReleaseRequest,
    Released, RenewAnswer, Renewal, Waiter, Watchdog, async_trait,
};
use tokio::runtime::Runtime;

use crate::case::check;
use crate::interceptor::{Answer, Backend, Hook, Interceptor, force_release};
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
        let store = threads.run(async move { bench.store().connect(context).await }).await?;
        Ok(Arc::new(Interceptor { store, hook: Host { boot, threads } }) as Backend)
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

/// Runs a backend's calls on the host's threads. A call goes on there when its caller is cancelled.
#[derive(Debug)]
struct Host {
    /// How far its boot clock is ahead.
    boot: Duration,
    threads: Threads,
}

#[async_trait]
impl Hook for Host {
    fn facets(host: &Interceptor<Self>) -> Facets<'_> {
        let (offered, mut facets) = (host.store.facets(), Facets::default());
        facets.concurrent_calls = offered.concurrent_calls;
        facets.admin = offered.admin.and(Some(host));
        facets.forgetful = offered.forgetful.and(Some(host));
        facets.grants_permits = offered.grants_permits;
        facets
    }

    async fn around<T: Send + 'static>(&self, call: impl Future<Output = T> + Send + 'static) -> T {
        self.threads.run(call).await
    }

    async fn acquire(&self, store: Backend, mut request: AcquireRequest) -> Answer<Attempt> {
        request.sent_at = request.sent_at + self.boot;
        let mut attempt = self.around(async move { store.acquire(&request).await }).await?;
        if let Attempt::Granted(grant) = &mut attempt {
            grant.anchor = grant.anchor - self.boot;
        }
        Ok(attempt)
    }

    async fn renew(&self, store: Backend, mut renewals: Vec<Renewal>) -> Vec<Answer<RenewAnswer>> {
        renewals.iter_mut().for_each(|renewal| renewal.sent_at = renewal.sent_at + self.boot);
        let mut answers = self.around(async move { store.renew(&renewals).await }).await;
        for answer in &mut answers {
            if let Ok(RenewAnswer::Renewed { anchor, .. }) = answer {
                *anchor = *anchor - self.boot;
            }
        }
        answers
    }

    async fn release(&self, store: Backend, mut request: ReleaseRequest) -> Answer<Released> {
        request.sent_at = request.sent_at + self.boot;
        self.around(async move { store.release(&request).await }).await
    }

    async fn waiter(&self, store: Backend, mut request: AcquireRequest) -> Answer<Box<dyn Waiter>> {
        request.sent_at = request.sent_at + self.boot;
        self.around(async move { store.waiter(&request).await }).await
    }

    async fn force_release(&self, store: Backend, mut request: ForceRelease) -> Answer<Released> {
        request.sent_at = request.sent_at + self.boot;
        self.around(force_release(store, request)).await
    }
}

fn forgetful(store: &Backend) -> &dyn Forgetful {
    store.facets().forgetful.expect("offered only if the backend has the facet")
}

/// The note takes no time from the client, so its calls need not run on the host.
#[async_trait]
impl Forgetful for Interceptor<Host> {
    fn incarnation(&self, name: &LeaseName) -> Option<Arc<Incarnation>> {
        let mut seen = Arc::unwrap_or_clone(forgetful(&self.store).incarnation(name)?);
        seen.read = seen.read.start - self.hook.boot..seen.read.end - self.hook.boot;
        Some(Arc::new(seen))
    }

    async fn recall(&self, incarnation: &Incarnation) -> Answer<Option<Vec<u8>>> {
        forgetful(&self.store).recall(incarnation).await
    }

    async fn remember(&self, incarnation: &Incarnation, note: &[u8]) -> Answer<()> {
        forgetful(&self.store).remember(incarnation, note).await
    }
}
