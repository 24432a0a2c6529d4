//! The recovery delay, on tokio's paused clock. The simulation has the races; these are the rules for single cases.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::backend::{Forgetful, Incarnation, Promotion, Replication};
use leasehold_core::testing::TestStore;
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Effect, Error, ErrorKind, Facets, FencedStore,
    HolderInfo, Inspection, LeaseBackend, LeaseClient, LeaseName, Lock, MemoryBackend, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Settings, Token, Waiter, async_trait,
};
use leasehold_migrate::MigratingBackend;
use tokio::time::{Instant, sleep};

use crate::support::name;

const TTL: Duration = Duration::from_secs(10);
const DAY: Duration = Duration::from_secs(86_400);

/// A memory store whose incarnation the test sets.
#[derive(Clone, Debug)]
struct Server {
    memory: MemoryBackend,
    context: BackendContext,
    began: Instant,
    incarnation: Arc<Mutex<Option<Arc<Incarnation>>>>,
    /// How long a read of the note takes.
    distance: Duration,
}

struct World {
    store: TestStore,
    server: Server,
}

impl World {
    /// A server that has run for a day, and that a client has used.
    async fn new(describe: impl FnOnce(&mut Incarnation)) -> Self {
        let world = World::unused();
        world.start("a", |server| {
            server.uptime = DAY;
            describe(server);
        });
        assert_eq!(delay(world.lock("first")).await, None);
        world
    }

    fn unused() -> Self {
        let store = TestStore::on_tokio_clock();
        let context = store.watchdog().context();
        let memory = MemoryBackend::new(context.clone());
        World {
            store,
            server: Server {
                memory,
                context,
                began: Instant::now(),
                incarnation: Arc::default(),
                distance: Duration::ZERO,
            },
        }
    }

    fn start(&self, process: &str, describe: impl FnOnce(&mut Incarnation)) {
        let (now, clock_ms) =
            (self.server.context.now(), (DAY * 2 + self.server.began.elapsed()).as_millis());
        let mut server = Incarnation::new(process, clock_ms as u64, now..now);
        (server.promotion, server.opt_out) = (Promotion::Never, Some("recovery_delay=0"));
        describe(&mut server);
        *self.server.incarnation.lock().expect("no panic") = Some(Arc::new(server));
    }

    fn promote(&self, process: &str) {
        self.start(process, |server| {
            (server.lineage, server.uptime) = (process.to_owned(), DAY);
            server.promotion = Promotion::Ago(Duration::ZERO);
        });
    }

    fn client(&self) -> LeaseClient {
        LeaseClient::new(self.server.clone(), self.store.watchdog())
    }

    /// The lock of a new client.
    fn lock(&self, name: &str) -> Lock {
        self.client().lock(name).ttl(TTL)
    }

    async fn lose_note(&self) {
        self.server.memory.purge(&Incarnation::note_name(), Token::FIRST).await.expect("purged");
    }
}

#[async_trait]
impl LeaseBackend for Server {
    fn profile(&self) -> &Profile {
        self.memory.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.memory.acquire(request).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.memory.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.memory.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.memory.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.memory.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = self.memory.facets();
        facets.forgetful = Some(self);
        facets
    }

    async fn close(&self) {}
}

#[async_trait]
impl Forgetful for Server {
    fn incarnation(&self, _: &LeaseName) -> Option<Arc<Incarnation>> {
        self.incarnation.lock().expect("no panic").clone()
    }

    async fn recall(&self, server: &Incarnation) -> Result<Option<Vec<u8>>, BackendError> {
        if !self.distance.is_zero() {
            sleep(self.distance).await;
        }
        let found = FencedStore::get(&self.memory, &Incarnation::note_name(), &server.note_key()).await?;
        Ok(found.map(|found| found.value))
    }
}

/// The whole seconds that remain, if `error` reports the delay.
#[track_caller]
fn seconds(error: Error) -> u64 {
    let Error::Backend(error) = error else { panic!("not the delay: {error}") };
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None), "{error}");
    error.recovers_in().expect("the delay").as_secs()
}

/// The seconds until a try would be granted. `None` if it is granted now.
async fn delay(lock: Lock) -> Option<u64> {
    match lock.try_acquire().await {
        Ok(lease) => lease.release().await.map(|()| None).expect("released"),
        Err(error) => Some(seconds(error)),
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_server_is_used_at_once_only_if_it_is_local() {
    let world = World::unused();
    world.start("a", |server| server.is_local = true);
    assert_eq!(delay(world.lock("n")).await, None);
    world.start("a", |server| server.uptime = TTL / 2);
    let error = world.lock("n").try_acquire().await.expect_err("it may have been emptied");
    assert!(error.to_string().contains("If the server is new, recovery_delay=0"), "{error}");
    assert_eq!(seconds(error), 5);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_knew_an_emptied_local_server_tells_the_others() {
    let world = World::new(|server| server.is_local = true).await;
    let connected = world.lock("n");
    assert_eq!(delay(connected.clone()).await, None);
    world.lose_note().await;
    world.start("b", |server| server.is_local = true);
    assert_eq!(delay(world.lock("n")).await, None, "it looks new");
    assert_eq!(delay(connected).await, Some(10));
    assert_eq!(delay(world.lock("n")).await, Some(10));
}

#[tokio::test(start_paused = true)]
async fn the_delay_starts_at_a_restart_or_when_a_failover_is_first_noticed() {
    let world = World::new(|_| {}).await;
    world.start("b", |server| server.uptime = Duration::from_secs(7));
    assert_eq!(delay(world.lock("n")).await, Some(3));
    assert_eq!(delay(world.lock("n").ttl(TTL / 2)).await, None);
    world.promote("c");
    assert_eq!(delay(world.lock("n")).await, Some(10));
    sleep(Duration::from_secs(4)).await;
    world.promote("c");
    assert_eq!(delay(world.lock("n")).await, Some(6));
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_older_than_the_clients_host_has_no_delay() {
    let world = World::new(|_| {}).await;
    world.start("b", |server| server.uptime = DAY);
    assert_eq!(delay(world.lock("n").ttl(DAY / 2)).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_server_has_no_delay_only_for_the_events_that_it_survives() {
    let durable = |server: &mut Incarnation| server.survives_restart = true;
    let world = World::new(durable).await;
    world.start("b", durable);
    assert_eq!(delay(world.lock("n")).await, None);
    world.start("c", |_| {});
    assert_eq!(delay(world.lock("n")).await, Some(10), "it has not read its log");
    world.start("d", durable);
    assert_eq!(delay(world.lock("n")).await, Some(10));
    sleep(TTL / 2).await;
    world.start("e", durable);
    assert_eq!(delay(world.lock("n")).await, Some(5), "the earlier delay goes on");

    let synchronous = |server: &mut Incarnation| server.replication = Replication::Synchronous;
    let world = World::new(synchronous).await;
    world.promote("b");
    assert_eq!(delay(world.lock("n")).await, None);
    let world = World::new(synchronous).await;
    world.start("b", synchronous);
    assert_eq!(delay(world.lock("n")).await, Some(10));
}

#[tokio::test(start_paused = true)]
async fn one_client_that_does_not_await_the_replicas_brings_the_delay_back() {
    for (replications, expected) in
        [(&[][..], None), (&[Replication::Asynchronous, Replication::AwaitedByClient], Some(10))]
    {
        let world = World::new(|server| server.replication = Replication::AwaitedByClient).await;
        for replication in replications {
            world.start("a", |server| (server.uptime, server.replication) = (DAY, *replication));
            assert_eq!(delay(world.lock("n")).await, None);
        }
        world.promote("b");
        assert_eq!(delay(world.lock("n")).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_surviving_record_with_a_longer_ttl_extends_the_delay_of_its_name() {
    for kind in [|lock| lock, Lock::shared, |lock: Lock| lock.limit(1)] {
        let world = World::new(|_| {}).await;
        let holder = kind(world.lock("n").ttl(TTL * 6)).try_acquire().await.expect("granted");
        world.start("b", |_| {});
        let early = kind(world.lock("n"));
        assert_eq!(delay(early.clone()).await, Some(60));
        assert_eq!(delay(world.lock("other")).await, Some(10));
        // As if it had expired, because the server has lost a renewal.
        world.server.memory.lose_record(holder.name());
        sleep(TTL * 2).await;
        assert_eq!(delay(early).await, Some(40));
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_after_its_own_delay_learns_the_longer_ttl_from_the_refusal() {
    let world = World::new(|_| {}).await;
    let _holder = world.lock("n").ttl(TTL * 6).try_acquire().await.expect("granted");
    world.start("b", |server| server.uptime = TTL * 2);
    assert_eq!(delay(world.lock("n")).await, Some(40));
}

#[tokio::test(start_paused = true)]
async fn a_detached_lease_counts_as_the_default_ttl() {
    let world = World::new(|_| {}).await;
    let _frozen = world.client().lock("frozen").acquire_detached(DAY).await.expect("granted");
    world.start("b", |_| {});
    assert_eq!(delay(world.lock("frozen")).await, Some(30));
    let began = Instant::now();
    let _second = world.client().lock("n").acquire_detached(DAY).await.expect("granted");
    assert_eq!(began.elapsed().as_secs(), 30);
}

#[tokio::test(start_paused = true)]
async fn a_short_wait_fails_as_unavailable_also_behind_another_task() {
    let world = World::new(|_| {}).await;
    world.start("b", |_| {});
    let (lock, began) = (world.lock("n"), Instant::now());
    let (longer, shorter) = (lock.clone().wait(TTL / 2), lock.wait(TTL / 5));
    let (first, second) = tokio::join!(longer.acquire(), shorter.acquire());
    assert_eq!(began.elapsed(), TTL / 2);
    assert_eq!((seconds(first.expect_err("the delay")), seconds(second.expect_err("the delay"))), (5, 8));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_outlasts_the_delay_outside_the_queue_whatever_its_outage_limit() {
    let world = World::new(|_| {}).await;
    let holder = world.lock("n").ttl(TTL / 10).try_acquire().await.expect("granted");
    let waiter = world.client().lock("n").settings(Settings::new().ttl(TTL).outage_limit(TTL / 10));
    let waiting = tokio::spawn(async move { waiter.acquire().await });
    sleep(TTL).await;
    world.start("b", |_| {});
    let began = Instant::now();
    holder.release().await.expect("released");
    sleep(TTL / 5).await;
    assert_eq!(delay(world.lock("n").ttl(TTL / 10)).await, None);
    waiting.await.expect("no panic").expect("granted").release().await.expect("released");
    assert_eq!(began.elapsed().as_secs(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_try_ends_although_the_server_keeps_changing() {
    let mut world = World::new(|_| {}).await;
    world.server.distance = Duration::from_millis(100);
    let failovers = async {
        for number in 0..10_000 {
            world.promote(&number.to_string());
            sleep(Duration::from_millis(30)).await;
        }
    };
    let lock = world.lock("n");
    tokio::select! {
        () = failovers => panic!("the try has outlasted five minutes"),
        tried = lock.try_acquire() => {
            let error = tried.expect_err("no server to trust");
            assert!(error.to_string().contains("identity keeps changing"), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_stores_of_a_migration_have_their_delay() {
    let world = World::new(|_| {}).await;
    let context = world.store.watchdog().context();
    let target = Arc::new(MemoryBackend::new(context.clone()));
    let both = MigratingBackend::new(Arc::new(world.server.clone()), target, context).expect("usable");
    world.start("b", |_| {});
    assert_eq!(delay(LeaseClient::new(both, world.store.watchdog()).lock("n").ttl(TTL)).await, Some(10));
}

#[tokio::test(start_paused = true)]
async fn the_stored_note_and_ttl_keep_their_format() {
    let world = World::new(|_| {}).await;
    let note = world
        .server
        .memory
        .get(&name("leasehold:migration:server"), "0")
        .await
        .expect("read")
        .expect("written");
    assert_eq!(
        String::from_utf8_lossy(&note.value),
        r#"{"process":"a","lineage":"","since_ms":86400000,"first":"a","survives_restart":false,"survives_failover":false}"#
    );
    let info = HolderInfo::new("web", [("", ""); 0]).expect("legal");
    let lock = world.client().lock("n").settings(Settings::new().ttl(TTL).holder(info.clone()));
    let _holder = lock.try_acquire().await.expect("granted");
    let stored = world.server.inspect(&name("n")).await.expect("read").holders.remove(0).info;
    assert_eq!(stored.to_json(), r#"{"label":"web","ttl_ms":10000}"#);
    assert_eq!(HolderInfo::from_json(&stored.to_json()).to_json(), stored.to_json());
    assert_eq!(stored, info);
}
