//! What an endurance case gets: clients with default settings, a link to the store, and time that passes by itself.
//!
//! The nodes of a [`Bench`] do not fit: their timeouts are short, their histories are bounded, and their virtual time
//! stands still during a call.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::Backoff;
use leasehold_core::testing::TestStore;
use leasehold_core::{
    BackendContext, BackendError, BootTime, Lease, LeaseBackend, LeaseClient, LeaseName, ManualClock,
    Watchdog,
};
use leasehold_fault_proxy::{Direction, Proxy};

use super::{Condition, ServerControl, Sizes};
use crate::bench::scratch_namespace;
use crate::faulty::yield_times;
use crate::{Bench, Failed, Fate, Faulty, Harness, Op};

/// Virtual time moves by this: the round trip of [`Sizes::small`].
const STEP: Duration = Duration::from_millis(25);
/// Between two looks at a condition.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// For the clean-ups of a client that ends.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(30);

/// The store of one case, in a namespace of its own if the harness has one.
pub(crate) struct Site {
    bench: Bench,
    harness: Arc<dyn Harness>,
    /// The clock that the site advances. There is none in real time, and in tokio's paused time.
    clock: Option<ManualClock>,
    is_virtual: bool,
    /// The case's timers. In virtual time all clients share it, so that only its threads need to settle.
    watchdog: Watchdog,
    /// Those of the clients, which backends may use until the case ends.
    watchdogs: RefCell<Vec<Watchdog>>,
    pub(crate) sizes: Sizes,
    /// Why the last [patient client](Link::patient_client) had to try again.
    pub(crate) refusal: Cell<Option<String>>,
}

impl Site {
    /// Runs the body of a case.
    pub(crate) async fn run(
        bench: Bench,
        body: impl AsyncFnOnce(&Site) -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        let factory = bench.factory()?;
        let harness: Arc<dyn Harness> =
            Arc::from(bench.store().isolated(&scratch_namespace()).unwrap_or_else(|_| factory()));
        let given = bench.store().control().sizes();
        let clock = bench.manual().filter(|_| given.is_some_and(|sizes| sizes.is_small)).cloned();
        let is_virtual = clock.is_some();
        let clock = clock.filter(|_| !harness.control().pause_time());
        let watchdog = match &clock {
            Some(clock) => Watchdog::with_clock(Arc::new(clock.clone()))?,
            None if is_virtual => TestStore::on_tokio_clock().watchdog().clone(),
            None => Watchdog::start()?,
        };
        let sizes = match given {
            Some(sizes) => sizes,
            None => {
                let context = watchdog.context();
                let backend = patiently(&context, async || harness.connect(context.clone()).await).await?;
                backend.close().await;
                Sizes::of(backend.profile())
            }
        };
        let site = Site {
            bench,
            harness,
            clock,
            is_virtual,
            watchdog,
            watchdogs: RefCell::default(),
            sizes,
            refusal: Cell::default(),
        };
        tokio::select! {
            biased;
            result = body(&site) => result,
            interrupted = site.keep_time() => interrupted,
        }
    }

    /// Advances virtual time whenever nothing is ready. Returns only if the run is interrupted.
    async fn keep_time(&self) -> Result<(), Failed> {
        loop {
            self.bench.go_on()?;
            let Some(clock) = &self.clock else {
                tokio::time::sleep(LOOK_EVERY).await;
                continue;
            };
            let mut before = None;
            loop {
                clock.settle();
                self.context().io().spawn(yield_times(3)).await?;
                yield_times(3).await;
                let now = Some(self.watchdog.stats());
                if std::mem::replace(&mut before, now) == now {
                    break;
                }
            }
            clock.advance(STEP);
        }
    }

    pub(crate) fn context(&self) -> BackendContext {
        self.watchdog.context()
    }

    pub(crate) fn is_virtual(&self) -> bool {
        self.is_virtual
    }

    pub(crate) fn name(&self) -> LeaseName {
        self.bench.name()
    }

    pub(crate) async fn sleep(&self, pause: Duration) {
        self.context().sleep(pause).await;
    }

    /// The result of `work`. The limit only ends a case that hangs, so it should be generous.
    pub(crate) async fn within<T>(
        &self,
        what: &str,
        limit: Duration,
        work: impl Future<Output = Result<T, Failed>>,
    ) -> Result<T, Failed> {
        let done = self.context().timeout(limit, work).await;
        done.unwrap_or_else(|| Err(Failed::timing(format!("{what}: not within {limit:?}"))))
    }

    /// Waits until a renewal has moved the lease's deadline from `before`, and fails if it is lost instead.
    pub(crate) async fn renewed(&self, lease: &Lease, before: Option<BootTime>) -> Result<(), Failed> {
        while lease.valid_until() == before && lease.check().is_ok() {
            self.sleep(LOOK_EVERY).await;
        }
        all_held("holders", std::slice::from_ref(lease))
    }

    /// Calls a hook. In real time it gets a thread, so that clients go on while it blocks.
    pub(crate) async fn hook<T: Send + 'static>(
        &self,
        call: impl AsyncFnOnce(&dyn ServerControl) -> Result<T, String> + Send + 'static,
    ) -> Result<T, Failed> {
        let (harness, runtime) = (Arc::clone(&self.harness), tokio::runtime::Handle::current());
        let result = match self.is_virtual {
            true => call(harness.control()).await,
            false => tokio::task::spawn_blocking(move || runtime.block_on(call(harness.control()))).await?,
        };
        result.map_err(Failed::new)
    }

    /// A new way to the store, with this round trip.
    pub(crate) async fn link(&self, round_trip: Duration) -> Result<Link<'_>, Failed> {
        let way = match self.harness.over_tcp() {
            Ok(tcp) => Way::Proxy(self.bench.proxy(tcp)?),
            Err(_) if self.harness.control().offers(delay(round_trip)).is_ok() => Way::Hook,
            Err(_) => Way::Calls(RefCell::default()),
        };
        let link = Link { site: self, way, round_trip: Cell::default() };
        link.set_round_trip(round_trip).await?;
        Ok(link)
    }

    fn new_watchdog(&self) -> Result<Watchdog, Failed> {
        let watchdog = if self.is_virtual { self.watchdog.clone() } else { Watchdog::start()? };
        self.watchdogs.borrow_mut().push(watchdog.clone());
        Ok(watchdog)
    }
}

async fn patiently<T>(
    context: &BackendContext,
    connect: impl AsyncFn() -> Result<T, BackendError>,
) -> Result<T, BackendError> {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
    loop {
        match connect().await {
            Err(error) if error.is_outage() => context.sleep(backoff.next_jittered()).await,
            connected => return connected,
        }
    }
}

fn delay(by: Duration) -> Condition {
    Condition::Delay { by, one_in: 1 }
}

/// A way to the store that adds a round trip.
pub(crate) struct Link<'a> {
    site: &'a Site,
    way: Way,
    round_trip: Cell<Duration>,
}

enum Way {
    Proxy(Proxy),
    /// The harness delays every request of every client.
    Hook,
    /// Acquires, renewals and releases are delayed as a whole, however many requests they take.
    Calls(RefCell<Vec<Faulty>>),
}

impl Link<'_> {
    pub(crate) async fn set_round_trip(&self, round_trip: Duration) -> Result<(), Failed> {
        self.round_trip.set(round_trip);
        match &self.way {
            // All of it in one direction, because the proxy's timers round each delay up.
            Way::Proxy(proxy) => proxy.latency(Direction::ToClient, round_trip, Duration::ZERO),
            Way::Hook => self.site.hook(async move |control| control.begin(delay(round_trip)).await).await?,
            Way::Calls(clients) => clients.borrow().iter().for_each(|client| self.delay_calls(client)),
        }
        Ok(())
    }

    fn delay_calls(&self, client: &Faulty) {
        for op in [Op::Acquire, Op::Renew, Op::Release] {
            client.set(op, Fate::LateReply(self.round_trip.get()));
        }
    }

    /// Connects a new process, with one attempt.
    pub(crate) async fn client(&self) -> Result<LeaseClient, Failed> {
        Ok(self.connect(&self.site.new_watchdog()?).await?)
    }

    /// As [`Link::client`], but tries again while the server is full or busy, as the CLI does.
    pub(crate) async fn patient_client(&self) -> Result<LeaseClient, Failed> {
        let watchdog = self.site.new_watchdog()?;
        let note = |error: &BackendError| self.site.refusal.set(Some(error.to_string()));
        Ok(patiently(&self.site.context(), async || self.connect(&watchdog).await.inspect_err(note)).await?)
    }

    /// As [`Link::patient_client`], with the wrapper that counts its calls.
    pub(crate) async fn counting_client(&self) -> Result<(LeaseClient, Faulty), Failed> {
        let watchdog = self.site.new_watchdog()?;
        let store = patiently(&self.site.context(), async || self.backend(&watchdog).await).await?;
        let calls = Faulty::new(store, watchdog.context());
        Ok((LeaseClient::new(calls.clone(), &watchdog), calls))
    }

    async fn connect(&self, watchdog: &Watchdog) -> Result<LeaseClient, BackendError> {
        Ok(LeaseClient::with_backend(self.backend(watchdog).await?, watchdog))
    }

    async fn backend(&self, watchdog: &Watchdog) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        let (harness, context) = (&self.site.harness, watchdog.context());
        let mut backend: Arc<dyn LeaseBackend> = match (&self.way, harness.over_tcp()) {
            (Way::Proxy(proxy), Ok(tcp)) => tcp.connect_at(context, proxy.addr()).await?,
            _ => harness.connect(context).await?,
        };
        if let Way::Calls(clients) = &self.way {
            let delayed = Faulty::new(backend, watchdog.context());
            self.delay_calls(&delayed);
            clients.borrow_mut().push(delayed.clone());
            backend = Arc::new(delayed);
        }
        Ok(backend)
    }

    /// How many of its connections have ended. Zero without a proxy.
    pub(crate) fn ended_connections(&self) -> u64 {
        let Way::Proxy(proxy) = &self.way else { return 0 };
        proxy.counts().connections.saturating_sub(proxy.connections() as u64)
    }
}

/// Ends a process in order: its dropped leases are released, and its connections closed.
pub(crate) async fn retire(client: &LeaseClient) {
    client.shutdown(SHUTDOWN_LIMIT).await;
}

/// Fails with the number of lost leases, and the cause of the first.
#[track_caller]
pub(crate) fn all_held(what: &str, leases: &[Lease]) -> Result<(), Failed> {
    let mut lost = leases.iter().filter_map(|lease| Some((lease, lease.check().err()?)));
    let Some((first, over)) = lost.next() else { return Ok(()) };
    let cause = first.renewal_error().map(|error| format!(", after: {error}")).unwrap_or_default();
    let (count, all) = (lost.count() + 1, leases.len());
    let message =
        format!("expected no loss, but {count} of {all} {what} ended; the first is {}{cause}", over.state);
    Err(Failed::new(message).of_kind(crate::FailureKind::of_error(&over)).about([first.name()]))
}
