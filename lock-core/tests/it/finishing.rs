//! Records and releases through an outage, and how long an exit waits for them. Default settings, in virtual time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::testing::TestStore;
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Effect, Error, ErrorKind, Facets, Fenced,
    FencedStore, FencedValue, ForceRelease, Inspection, Lease, LeaseBackend, LeaseClient, LeaseName, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Settings, Stale, StepError, Token, Waiter, WriteKind,
    async_trait,
};
use tokio::time::{Instant, sleep, timeout};

const S: fn(u64) -> Duration = Duration::from_secs;
const FOREVER: Duration = Duration::from_secs(86_400);

/// A store that fails every request until a time. Timeouts take 2 s, and other errors none.
#[derive(Debug)]
struct Away {
    store: LeaseClient,
    profile: Profile,
    outage: Mutex<(Instant, ErrorKind)>,
    /// How many requests each call makes, and the milliseconds that one takes.
    requests: Mutex<(u32, u64)>,
    context: BackendContext,
}

struct World {
    away: Arc<Away>,
    client: LeaseClient,
    /// Outages spare it.
    witness: LeaseClient,
}

impl World {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(change: impl FnOnce(&mut Profile)) -> Self {
        let store = TestStore::on_tokio_clock();
        let mut profile = store.client().profile().clone();
        change(&mut profile);
        let outage = Mutex::new((Instant::now(), ErrorKind::Unavailable));
        let (requests, context) = (Mutex::default(), store.watchdog().context());
        let away = Arc::new(Away { store: store.client(), profile, outage, requests, context });
        let client = LeaseClient::with_backend(Arc::clone(&away) as _, store.watchdog());
        World { away, client, witness: store.rival().expect("no threads are needed") }
    }

    fn fail_for(&self, length: Duration, kind: ErrorKind) {
        *self.away.outage.lock().expect("no panic") = (Instant::now() + length, kind);
    }

    async fn is_done(&self) -> bool {
        self.witness.lock("job").once_for("key").is_done().await.expect("it responds")
    }

    async fn is_taken(&self) -> bool {
        self.witness.inspect_str("job").await.expect("it responds").holder().is_some()
    }

    /// Runs a job that ends just after an outage has begun.
    async fn job_into(
        &self,
        settings: Settings,
        length: Duration,
        kind: ErrorKind,
    ) -> Result<Option<()>, Error> {
        let job = self.client.lock("job").settings(settings).once_for("key");
        job.run(async |_: &Lease| {
            self.fail_for(length, kind);
            Ok(())
        })
        .await
    }
}

async fn timed<F: Future>(future: F) -> (F::Output, u64) {
    let began = Instant::now();
    (future.await, began.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn finished_work_is_recorded_and_succeeds_although_its_lease_expires() {
    let outages =
        [(ErrorKind::Unavailable, 290), (ErrorKind::Timeout, 40), (ErrorKind::PermissionDenied, 40)];
    for (kind, length) in outages {
        let world = World::new();
        let (ran, took) = timed(world.job_into(Settings::new(), S(length), kind)).await;
        assert!(matches!(ran, Ok(Some(()))) && world.is_done().await, "{kind:?}: {ran:?}");
        assert!((length..=length + 2).contains(&took), "{kind:?}: {took} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_is_given_up_after_five_minutes_or_a_longer_ttl() {
    for (ttl, limit) in [(30, 300), (600, 600)] {
        let world = World::new();
        let (ran, took) =
            timed(world.job_into(Settings::new().ttl(S(ttl)), FOREVER, ErrorKind::Unavailable)).await;
        assert!(ran.is_err() && took == limit, "{ran:?} after {took} s");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_limit_ends_the_wait_but_not_the_record() {
    let world = World::new();
    let (ran, took) =
        timed(world.job_into(Settings::new().outage_limit(S(2)), S(100), ErrorKind::Unavailable)).await;
    assert!(
        matches!(ran, Err(Error::Backend(_))) && took == Settings::TTL.as_secs(),
        "{ran:?} after {took} s"
    );
    let pending = world.client.pending_writes();
    assert!(
        matches!(&pending[..], [it] if it.kind == WriteKind::Record && it.error.is_some()),
        "{pending:?}"
    );
    assert!(world.client.flush(Duration::MAX).await.is_empty() && world.is_done().await);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_record_continues_and_the_release_follows_it() -> Result<(), Error> {
    let world = World::new();
    let job = world.client.lock("job").ttl(S(120)).once_for("key");
    let lease = job.acquire().await?.expect("not done");
    world.fail_for(S(10), ErrorKind::Unavailable);
    assert!(timeout(S(1), job.mark_done(&lease)).await.is_err());
    // The store is back, and the record has not been retried yet.
    world.fail_for(Duration::ZERO, ErrorKind::Unavailable);
    assert!(!world.is_done().await);
    assert!(matches!(lease.release_grant().await?, Released::Released));
    assert!(world.is_done().await, "the next holder would repeat the work");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_completion_that_is_never_polled_still_records_and_releases() -> Result<(), Error> {
    let world = World::new();
    let job = world.client.lock("job").ttl(S(120)).once_for("key");
    let lease = job.acquire().await?.expect("not done");
    world.fail_for(S(40), ErrorKind::Unavailable);
    drop(job.complete(lease));
    assert_eq!(timed(world.client.shutdown(S(60))).await, (0, 40));
    assert!(world.is_done().await && !world.is_taken().await);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_late_record_does_not_replace_that_of_a_successor() {
    let world = World::new();
    let successor = async {
        sleep(S(1)).await;
        world.witness.lock("job").once_for("other").run(async |_| Ok::<_, Error>(())).await
    };
    let (late, next) =
        tokio::join!(world.job_into(Settings::new(), S(40), ErrorKind::Unavailable), successor);
    assert!(matches!(next, Ok(Some(()))) && late.is_err() && !world.is_done().await, "{late:?} {next:?}");
    assert!(world.witness.lock("job").once_for("other").is_done().await.expect("it responds"));
}

#[tokio::test(start_paused = true)]
async fn a_step_is_recorded_although_the_loss_of_its_lease_cancels_it() -> Result<(), Error> {
    for (ttl, survives) in [(120, true), (30, false)] {
        let world = World::new();
        let ran = world.client.lock("job").ttl(S(ttl));
        let ran = ran.run(async |lease| {
            let work = async |_| {
                world.fail_for(S(40), ErrorKind::Unavailable);
                Ok::<_, StepError>(7)
            };
            lease.steps("job").await?.step("mail", work).await
        });
        assert_eq!(ran.await.is_ok_and(|step| step.is_ok()), survives);
        world.client.flush(Duration::MAX).await;
        let lease = world.witness.lock("job").acquire().await?;
        assert_eq!(lease.steps("job").await?.begin::<u8>("mail").await?, Some(7), "ttl {ttl}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_stale_step_is_refused_at_once() -> Result<(), Error> {
    let world = World::new();
    let lease = world.client.lock("job").acquire().await?;
    let steps = lease.steps("job").await?;
    let later = Token::new(lease.token().get() + 1)?;
    assert_eq!(world.away.values().advance(lease.name(), later).await?, Fenced::Accepted);
    let (done, took) = timed(steps.done("mail", &())).await;
    assert!(matches!(done, Err(StepError::Stale(Stale { .. }))) && took == 0, "{done:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn run_leaves_its_release_to_the_background_which_is_prompt_after_a_failover() -> Result<(), Error> {
    for kind in [ErrorKind::Unavailable, ErrorKind::Timeout, ErrorKind::PermissionDenied] {
        let world = World::new();
        let lock = world.client.lock("job").ttl(S(120));
        let (ran, took) = timed(lock.run(async |_| world.fail_for(S(40), kind))).await;
        assert!(ran.is_ok() && took <= 2 && world.is_taken().await, "{kind:?}: {ran:?} after {took} s");
        let (left, flushed) = timed(world.client.flush(Duration::MAX)).await;
        assert!(left.is_empty() && !world.is_taken().await, "{kind:?}: {left:?}");
        assert!(took + flushed <= 42, "{kind:?}: {flushed} s");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_for_a_release_only_while_that_can_help() -> Result<(), Error> {
    // Each wait ends with the last second.
    let waits =
        [(10, false, FOREVER, 11), (600, false, FOREVER, 61), (10, true, FOREVER, 21), (600, false, S(5), 6)];
    for (ttl, restarts_ttls, limit, expected) in waits {
        let world = World::with(|profile| profile.restarts_ttls = restarts_ttls);
        world
            .client
            .lock("job")
            .ttl(S(ttl))
            .run(async |_| world.fail_for(FOREVER, ErrorKind::Unavailable))
            .await?;
        let (left, took) = timed(world.client.flush(limit)).await;
        assert!((expected - 1..=expected).contains(&took), "ttl {ttl}, {restarts_ttls}, {limit:?}: {took} s");
        assert_eq!(left.iter().any(|write| write.kind == WriteKind::Release), ttl == 600, "{left:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_history_that_fails_delays_an_exit_by_a_second_at_most() -> Result<(), Error> {
    let world = World::new();
    world.fail_for(FOREVER, ErrorKind::Unavailable);
    let ticket = world.client.history_ticket(&"job".parse()?).expect("not forked");
    let exit = async {
        world.client.flush(Duration::MAX).await;
        world.client.shutdown(FOREVER).await
    };
    tokio::select! {
        written = world.client.write_history(&ticket, || world.away.reach()) => panic!("{written:?}"),
        exited = timed(exit) => assert_eq!(exited, (0, 1)),
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_outlasts_denials_for_a_minute_and_a_new_candidate_does_not() -> Result<(), Error> {
    let world = World::new();
    let leader = world.client.election("job").campaign().await?;
    world.fail_for(S(40), ErrorKind::PermissionDenied);
    leader.lost().await;
    drop(leader);
    assert!(matches!(timed(world.client.election("other").campaign()).await, (Err(_), 0)));
    world.client.election("job").campaign().await?.resign().await?;

    world.fail_for(FOREVER, ErrorKind::PermissionDenied);
    assert!(matches!(timed(world.client.election("job").campaign()).await, (Err(_), 60)));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_former_holder_outlasts_denials_that_begin_before_it_has_joined_the_queue() -> Result<(), Error> {
    for (is_former_holder, denied_for, outcome) in
        [(true, S(40), (true, 40)), (true, FOREVER, (false, 60)), (false, S(40), (false, 0))]
    {
        let world = World::new();
        if is_former_holder {
            world.client.lock("job").acquire().await?.complete().await?;
        }
        let held = world.witness.lock("job").acquire().await?;
        let (lock, mut is_first) = (world.client.lock("job"), true);
        let waiting = lock.acquire_observed(|_| {
            if std::mem::take(&mut is_first) {
                world.fail_for(denied_for, ErrorKind::PermissionDenied);
            }
        });
        let holding = async {
            sleep(S(10)).await;
            held.complete().await
        };
        let ((acquired, took), released) = tokio::join!(timed(waiting), holding);
        released?;
        assert_eq!((acquired.is_ok(), took), outcome, "{acquired:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_waiter_whose_lease_expires_before_its_work_waits_again() -> Result<(), Error> {
    let world = World::new();
    let held = world.witness.lock("job").acquire().await?;
    let job = world.client.lock("job").once_for("key");
    let mut running = Box::pin(job.run(async |lease| lease.check().map_err(Error::from)));
    assert!(timeout(S(1), &mut running).await.is_err());
    // The grant succeeds, and the read of the record after it does not.
    world.fail_for(S(40), ErrorKind::Other);
    held.complete().await?;
    assert_eq!(timed(running).await.0?, Some(()));
    Ok(())
}

/// etcd and ZooKeeper restart a lease's TTL when they return, and report the whole TTL as remaining.
#[tokio::test(start_paused = true)]
async fn a_waiter_awaits_the_record_although_the_grant_ended_before_its_reported_time() -> Result<(), Error> {
    let world = World::new();
    let former = world.witness.lock("job").ttl(S(120)).once_for("key");
    let held = former.acquire().await?.expect("not done");
    let finishing = async {
        sleep(S(1)).await;
        world.fail_for(S(100), ErrorKind::Unavailable);
        assert!(world.client.inspect_str("job").await.is_err());
        sleep(S(1)).await;
        world.fail_for(Duration::ZERO, ErrorKind::Unavailable);
        let end = ForceRelease::new(
            held.name().clone(),
            held.token(),
            "test",
            "test",
            Duration::ZERO,
            world.away.context.now(),
        );
        world.witness.backend().facets().admin.expect("admin").force_release(&end).await?;
        sleep(S(2)).await;
        former.mark_done(&held).await
    };
    let rival = world.client.lock("job").once_for("key");
    let (repeated, recorded) = tokio::join!(rival.run(async |_| Ok::<_, Error>(())), finishing);
    assert_eq!(repeated?, None);
    recorded
}

#[tokio::test(start_paused = true)]
async fn a_flush_waits_for_a_cancelled_acquire_while_the_store_responds() {
    for (requests, limit, expected) in [
        ((22, 100), FOREVER, 4),
        ((2, 1_100), FOREVER, 4),
        ((22, 100), S(2), 2),
        ((45, 100), FOREVER, 6),
        ((1, 60_000), FOREVER, 1),
    ] {
        let world = World::new();
        *world.away.requests.lock().expect("no panic") = requests;
        assert!(timeout(S(1) / 20, world.client.lock("job").acquire()).await.is_err());
        let (left, took) = timed(world.client.flush(limit)).await;
        assert_eq!((took, left.is_empty()), (expected, expected == 4), "{requests:?}, {limit:?}");
        assert!(!left.is_empty() || !world.is_taken().await);
    }
}

impl Away {
    async fn reach(&self) -> Result<(), BackendError> {
        let (count, each_ms) = *self.requests.lock().expect("no panic");
        for _ in 0..count {
            // A record store reports the start of its request at each poll.
            let (sent_at, mut response) = (self.context.now(), pin!(sleep(Duration::from_millis(each_ms))));
            poll_fn(|cx| {
                self.context.restart_timeouts(sent_at);
                response.as_mut().poll(cx)
            })
            .await;
        }
        let (until, kind) = *self.outage.lock().expect("no panic");
        if Instant::now() >= until {
            return Ok(());
        }
        if kind == ErrorKind::Timeout {
            sleep(S(2)).await;
        }
        Err(BackendError::new(kind, Effect::Unknown, "away", "request", "the store is away"))
    }

    fn values(&self) -> &dyn FencedStore {
        self.store.backend().facets().fenced.expect("values")
    }
}

#[async_trait]
impl LeaseBackend for Away {
    fn profile(&self) -> &Profile {
        &self.profile
    }
    /// An outage of the kind `Other` spares it.
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.reach()
            .await
            .or_else(|error| if error.kind() == ErrorKind::Other { Ok(()) } else { Err(error) })?;
        self.store.backend().acquire(request).await
    }
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        match self.reach().await {
            Ok(()) => self.store.backend().renew(renewals).await,
            Err(error) => vec![Err(error); renewals.len()],
        }
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.reach().await?;
        self.store.backend().release(request).await
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.reach().await?;
        self.store.backend().inspect(name).await
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.reach().await?;
        self.store.backend().waiter(request).await
    }
    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.fenced = Some(self);
        facets
    }
    async fn close(&self) {}
}

#[async_trait]
impl FencedStore for Away {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.reach().await?;
        self.values().advance(name, token).await
    }
    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        self.reach().await?;
        self.values().put(name, key, value, token).await
    }
    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        self.reach().await?;
        self.values().get(name, key).await
    }
    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        self.reach().await?;
        self.values().list(name, prefix).await
    }
    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.reach().await?;
        self.values().purge(name, token).await
    }
}
