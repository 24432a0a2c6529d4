//! A request that a wait leaves unfinished must not keep its connection from the attempt that follows.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::testing::TestStore;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Claim, Contention, Facets, Inspection, LeaseBackend, LeaseClient,
    LeaseName, MemoryBackend, OwnerId, Profile, QueueEntries, ReleaseRequest, Released, RenewAnswer, Renewal,
    WaitQueue, Waiter, async_trait,
};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::support::{name, without_permits};

const SECOND: Duration = Duration::from_secs(1);

/// A store without modes, whose calls share one connection.
#[derive(Debug)]
struct Pooled {
    inner: MemoryBackend,
    connection: Mutex<()>,
    round_trip: Duration,
}

impl Pooled {
    fn new(inner: MemoryBackend, round_trip: Duration) -> Arc<Self> {
        Arc::new(Pooled { inner, connection: Mutex::new(()), round_trip })
    }

    async fn travel(&self) {
        let _connection = self.connection.lock().await;
        sleep(self.round_trip).await;
    }
}

#[async_trait]
impl WaitQueue for Pooled {
    async fn join(&self, _: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        self.travel().await;
        Ok(ttl)
    }

    async fn leave(&self, _: &Claim) -> Result<(), BackendError> {
        Ok(())
    }
}

#[async_trait]
impl LeaseBackend for Pooled {
    fn profile(&self) -> &Profile {
        self.inner.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.travel().await;
        self.inner.acquire(request).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.inner.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.inner.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.travel().await;
        self.inner.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.inner.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = self.inner.facets();
        facets.grants_permits = false;
        facets
    }

    async fn close(&self) {}
}

#[tokio::test(start_paused = true)]
async fn a_refresh_finishes_after_its_wait_has_ended_or_was_cancelled() {
    let time = TestStore::on_tokio_clock();
    let (context, store) = (time.watchdog().context(), Pooled::new(without_permits(time.watchdog()), SECOND));
    let request = AcquireRequest::new(name("n"), OwnerId::random(), SECOND * 30, context.now());
    for (remaining, limit) in [(SECOND * 5 / 2, SECOND * 10), (SECOND * 10, SECOND * 5 / 2)] {
        let entries = Arc::new(QueueEntries::default());
        let mut entry = entries.join(Arc::<Pooled>::clone(&store), &request, &context).await;
        let seen = Contention::new(None, Some(remaining));
        let _ = timeout(limit, entry.wait(&seen, std::future::pending())).await;
        assert!(store.connection.try_lock().is_err(), "the wait did not end during a refresh");
        timeout(SECOND * 2, store.travel()).await.expect("the connection is free");
    }
}

#[tokio::test(start_paused = true)]
async fn the_acquire_of_a_gate_continues_during_an_attempt() {
    // Each round trip leaves the gate's acquire in another step when the attempts are due.
    for round_trip in (1..=15).map(|tenths| SECOND * tenths / 10) {
        let time = TestStore::on_tokio_clock();
        let (memory, context) = (without_permits(time.watchdog()), time.watchdog().context());
        let pool = |store| LeaseClient::with_backend(store, time.watchdog()).lock("pool").limit(1);
        let near = || pool(Pooled::new(memory.shared_with(context.clone()), Duration::ZERO));
        let (held, first) = (near().acquire().await.expect("free"), near());
        let second = async {
            sleep(SECOND).await;
            pool(Pooled::new(memory.shared_with(context.clone()), round_trip)).run(async |_| ()).await
        };
        let release = async {
            sleep(SECOND * 20).await;
            drop(held);
        };
        let served = timeout(SECOND * 60, async { tokio::join!(first.run(async |_| ()), second, release) });
        let (first, second, ()) = served.await.unwrap_or_else(|_| panic!("not served at {round_trip:?}"));
        first.and(second).expect("served");
    }
}
