//! A free name is always granted, and only an error that waiting cannot fix ends a wait.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Claim, Clock, Contention, Effect, Error, ErrorKind, Facets,
    ForceRelease, Inspection, LeaseBackend, LeaseClient, LeaseName, MemoryBackend, OwnerId, Profile,
    QueueEntries, ReleaseRequest, Released, RenewAnswer, Renewal, Settings, WaitQueue, Waiter, Watchdog,
    async_trait, testing::TestStore,
};

use crate::support::{both_ways, granted, manual, name, without_permits};

const LIMIT: Duration = Duration::from_secs(20);

/// The memory backend with faults.
struct Faults {
    inner: MemoryBackend,
    /// Runs between the next grant of the name `n` and its response.
    after_grant: Mutex<Option<BoxFuture<'static, ()>>>,
    /// The results of the next acquires.
    errors: Mutex<Vec<BackendError>>,
    /// Waiters queue under another owner ID than their attempts use.
    is_queue_misused: bool,
    /// How long each acquire and each release takes.
    round_trip: Duration,
    last_request: Mutex<Option<AcquireRequest>>,
}

impl Faults {
    fn new(watchdog: &Watchdog) -> Self {
        Faults {
            inner: MemoryBackend::new(watchdog.context()),
            after_grant: Mutex::default(),
            errors: Mutex::default(),
            is_queue_misused: false,
            round_trip: Duration::ZERO,
            last_request: Mutex::default(),
        }
    }

    fn emulating(watchdog: &Watchdog) -> Self {
        Faults { inner: without_permits(watchdog), ..Faults::new(watchdog) }
    }

    async fn travel(&self) {
        if !self.round_trip.is_zero() {
            tokio::time::sleep(self.round_trip).await;
        }
    }

    /// The store, a client with the faults and one without.
    fn clients(self, watchdog: &Watchdog) -> (Arc<Self>, LeaseClient, LeaseClient) {
        let (rival, store) = (self.inner.shared_with(watchdog.context()), Arc::new(self));
        let client = LeaseClient::with_backend(Arc::<Self>::clone(&store), watchdog);
        (store, client, LeaseClient::new(rival, watchdog))
    }
}

impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Faults")
    }
}

#[async_trait]
impl LeaseBackend for Faults {
    fn profile(&self) -> &Profile {
        self.inner.profile()
    }
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        if let Some(error) = self.errors.lock().unwrap().pop() {
            return Err(error);
        }
        *self.last_request.lock().unwrap() = Some(request.clone());
        self.travel().await;
        let attempt = self.inner.acquire(request).await?;
        let is_grant = matches!(attempt, Attempt::Granted(_)) && request.name == name("n");
        let hook = self.after_grant.lock().unwrap().take_if(|_| is_grant);
        if let Some(hook) = hook {
            hook.await;
        }
        Ok(attempt)
    }
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.inner.renew(renewals).await
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.travel().await;
        self.inner.release(request).await
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.inner.inspect(name).await
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        let mut request = request.clone();
        if self.is_queue_misused {
            request.owner = OwnerId::random();
        }
        self.inner.waiter(&request).await
    }
    fn facets(&self) -> Facets<'_> {
        self.inner.facets()
    }
    async fn close(&self) {}
}

async fn until_queued(client: &LeaseClient) {
    let queued = async {
        while client.inspect(&name("n")).await.unwrap().waiting != Some(1) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(LIMIT, queued).await.expect("the waiter queues");
}

#[tokio::test]
async fn a_waiter_that_its_own_entry_refuses_leaves_the_queue() -> Result<(), Error> {
    let watchdog = Watchdog::start()?;
    let (_, client, rival) = Faults { is_queue_misused: true, ..Faults::new(&watchdog) }.clients(&watchdog);
    let (held, lock) = (rival.lock("n").acquire().await?, client.lock("n").wait(LIMIT));
    let releasing = async {
        until_queued(&rival).await;
        held.complete().await.unwrap();
    };
    tokio::join!(lock.run(async |_| ()), releasing).0
}

#[tokio::test]
async fn a_force_released_reader_reports_the_loss_before_its_next_renewal() -> Result<(), Error> {
    for (store, readers) in [1, 2].into_iter().flat_map(|n| both_ways(manual).map(move |store| (store, n))) {
        let (client, mut leases) = (store.client(), Vec::new());
        for _ in 0..readers {
            leases.push(client.lock("n").shared().acquire().await?);
        }
        let forced = ForceRelease::new(
            name("n"),
            leases[0].token(),
            "operator",
            "test",
            Duration::ZERO,
            store.clock().now(),
        );
        client.backend().facets().admin.expect("admin").force_release(&forced).await?;
        granted(client.try_acquire(&name("n"), &Settings::new()).await?).complete().await?;
        for lease in leases {
            assert!(lease.complete().await.is_err(), "one of {readers} readers reported success");
        }
        assert_eq!(client.taken("").await?.len(), 0);
    }
    Ok(())
}

#[tokio::test]
async fn a_refused_connection_is_an_outage_and_a_refused_request_is_not() -> Result<(), Error> {
    let watchdog = Watchdog::start()?;
    let (store, client, _) = Faults::new(&watchdog).clients(&watchdog);
    let lock = client.lock("n").wait(LIMIT);
    for kind in [ErrorKind::PermissionDenied, ErrorKind::ConfigInvalid] {
        for lock in [lock.clone(), lock.clone().shared(), lock.clone().limit(2)] {
            let error = BackendError::new(kind, Effect::None, "faults", "acquire", "refused");
            *store.errors.lock().unwrap() = vec![error.clone().with_refused_connection(); 3];
            lock.run(async |_| ()).await?;
            assert!(store.errors.lock().unwrap().is_empty());

            *store.errors.lock().unwrap() = vec![error];
            let refused = lock.run(async |_| ()).await;
            assert!(matches!(&refused, Err(Error::Backend(e)) if e.kind() == kind), "{refused:?}");
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn many_permits_may_take_longer_than_one_timeout() -> Result<(), Error> {
    let time = TestStore::on_tokio_clock();
    let slow =
        Faults { round_trip: LeaseClient::OPERATION_TIMEOUT / 20, ..Faults::emulating(time.watchdog()) };
    let (_, client, _) = slow.clients(time.watchdog());
    let began = tokio::time::Instant::now();
    let lease = client.lock("n").limit(800).permits(800).try_acquire().await?;
    assert!(began.elapsed() > LeaseClient::OPERATION_TIMEOUT, "the danger was there");
    assert!(matches!(lease.release_grant().await?, Released::Released));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_last_request_of_an_abandoned_attempt_on_a_slow_link_leaves_no_grant() -> Result<(), Error> {
    const SECOND: Duration = Duration::from_secs(1);
    let time = TestStore::on_tokio_clock();
    let (store, client, rival) = Faults::new(time.watchdog()).clients(time.watchdog());
    let context = time.watchdog().context();
    *store.after_grant.lock().unwrap() = Some(Box::pin(async move {
        for _ in 0..100 {
            tokio::time::sleep(SECOND).await;
            context.restart_timeouts(context.now());
        }
    }));
    let lock = client.lock("n");
    assert!(tokio::time::timeout(SECOND / 10, lock.try_acquire()).await.is_err());
    // The attempt has been aborted, and released twice.
    tokio::time::sleep(LeaseClient::OPERATION_TIMEOUT * 2 + SECOND).await;
    let late = store.last_request.lock().unwrap().take().expect("it was sent");
    assert!(matches!(store.inner.acquire(&late).await?, Attempt::Granted(_)));
    tokio::time::sleep(LeaseClient::OPERATION_TIMEOUT).await;
    rival.lock("n").try_acquire().await?.complete().await?;
    Ok(())
}

struct BrokenQueue(AtomicUsize);

#[async_trait]
impl WaitQueue for BrokenQueue {
    async fn join(&self, _: &Claim, _: Duration) -> Result<Duration, BackendError> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Err(BackendError::new(ErrorKind::Unavailable, Effect::None, "broken", "waiter", "busy"))
    }
    async fn leave(&self, _: &Claim) -> Result<(), BackendError> {
        Ok(())
    }
}

#[tokio::test]
async fn failed_refreshes_back_off_while_the_waiter_polls() -> Result<(), Error> {
    let watchdog = Watchdog::start()?;
    let (context, queue) = (watchdog.context(), Arc::new(BrokenQueue(AtomicUsize::new(0))));
    let request = AcquireRequest::new(name("n"), OwnerId::random(), LIMIT, context.now());
    let entries = Arc::new(QueueEntries::default());
    let mut entry = entries.join(Arc::<BrokenQueue>::clone(&queue), &request, &context).await;
    let seen = Contention::new(None, Some(Duration::from_millis(1)));
    for _ in 0..200 {
        entry.wait(&seen, std::future::pending()).await;
    }
    // The bound holds for 30 s.
    let joins = queue.0.load(Ordering::Relaxed);
    assert!((2..30).contains(&joins), "{joins} refreshes in 200 polls");
    Ok(())
}

/// Answers nothing until it thaws. Then it applies the removal that is under way, and after it a join that had timed out.
struct FrozenQueue {
    thaws: tokio::time::Instant,
    has_entry: std::sync::Mutex<Option<bool>>,
}

#[async_trait]
impl WaitQueue for FrozenQueue {
    async fn join(&self, _: &Claim, _: Duration) -> Result<Duration, BackendError> {
        Err(BackendError::new(ErrorKind::Unavailable, Effect::None, "frozen", "waiter", "no response"))
    }
    async fn leave(&self, _: &Claim) -> Result<(), BackendError> {
        if tokio::time::timeout(Duration::from_secs(2), tokio::time::sleep_until(self.thaws)).await.is_err() {
            return Err(BackendError::new(
                ErrorKind::Timeout,
                Effect::None,
                "frozen",
                "leave",
                "no response",
            ));
        }
        let mut has_entry = self.has_entry.lock().unwrap();
        *has_entry = Some(has_entry.is_none());
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_a_frozen_store_creates_late_is_removed_within_two_seconds() {
    let time = TestStore::on_tokio_clock();
    let thaws = tokio::time::Instant::now() + Duration::from_secs(40);
    let queue = Arc::new(FrozenQueue { thaws, has_entry: std::sync::Mutex::default() });
    let context = time.watchdog().context();
    let request = AcquireRequest::new(name("n"), OwnerId::random(), LIMIT, context.now());
    drop(Arc::new(QueueEntries::default()).join(Arc::<FrozenQueue>::clone(&queue), &request, &context).await);
    tokio::time::sleep_until(thaws + Duration::from_secs(2)).await;
    assert_eq!(*queue.has_entry.lock().unwrap(), Some(false));
    assert_eq!(Arc::strong_count(&queue), 1, "the removals have ended");
}

#[tokio::test]
async fn a_period_is_not_recorded_after_a_forced_release() -> Result<(), Error> {
    let store = TestStore::new()?;
    let (client, job) = (store.client(), store.client().lock("n").once_for("key"));
    let forced_out = job.run(async |lease| {
        let forced = ForceRelease::new(
            name("n"),
            lease.token(),
            "operator",
            "test",
            Duration::ZERO,
            store.clock().now(),
        );
        client.backend().facets().admin.expect("admin").force_release(&forced).await?;
        Ok::<_, Error>(())
    });
    assert!(matches!(forced_out.await, Err(Error::Lost(_))));
    assert!(!job.is_done().await?);
    Ok(())
}
