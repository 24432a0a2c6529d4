//! What a client removes by itself. The record backend's tests have fleets of short runs.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{StoreClock, Sweep, SweepPage, SweepScope};
use leasehold_core::testing::TestStore;
use leasehold_core::*;
use leasehold_migrate::{Goal, MigratingBackend, Migration, Moved, Stage};

use crate::garbage::fenced;
use crate::periods::{DAY, runs};
use crate::support::{both_ways, name};

const HOUR: Duration = Duration::from_secs(3600);
const SWITCH: &str = "LEASEHOLD_NO_CLEAN_UP";

#[tokio::test(start_paused = true)]
async fn unused_records_go_and_what_a_user_keeps_stays() -> Result<(), Error> {
    for store in both_ways(TestStore::on_tokio_clock) {
        let client = store.client();
        let semaphore = |name: &str| client.lock(name).limit(2).ttl(HOUR);
        for index in 0..20 {
            semaphore(&format!("user-{index}")).run(async |_| ()).await?;
            client.lock(format!("read-{index}")).shared().run(async |_| ()).await?;
            assert!(runs(client.lock(format!("mail-{index}")).once_for("k").forget_after(HOUR / 60)).await?);
        }
        client.set_limit(&name("set"), 3).await?;
        assert!(runs(client.lock("daily").once_per(DAY)).await?);
        client.lock("steps").run(async |lease| lease.steps("job").await.map(drop)).await??;
        let held = semaphore("held").acquire().await?;
        store.pass(HOUR * 4).await;
        let mut kept = vec![
            "leasehold:clean-up",
            "leasehold:limit/held",
            "leasehold:limit/set",
            "leasehold:once/daily",
            "steps",
        ];
        assert_eq!(fenced(&client).await?, kept);
        held.complete().await?;
        store.pass(DAY * 2).await;
        kept.remove(1);
        assert_eq!(fenced(&client).await?, kept);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_environment_switches_it_off() -> Result<(), Error> {
    let (store, switch) = (TestStore::on_tokio_clock(), std::env::var(SWITCH).ok());
    store.client().lock("n").limit(2).run(async |_| ()).await?;
    store.pass(HOUR).await;
    assert_eq!(fenced(&store.client()).await?.len(), usize::from(switch.as_deref() == Some("1")));
    for value in ["0", "1"].into_iter().filter(|_| switch.is_none()) {
        let mut again = std::process::Command::new(std::env::current_exe().expect("a path"));
        let ran = again.arg("the_environment_switches_it_off").env(SWITCH, value).output().expect("started");
        assert!(String::from_utf8_lossy(&ran.stdout).contains("1 passed"), "{ran:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn many_grants_end_a_long_rest() -> Result<(), Error> {
    let store = TestStore::on_tokio_clock();
    let client = store.client();
    client.lock("n").run(async |_| ()).await?;
    store.pass(HOUR * 4).await;
    client.lock("idle").limit(2).run(async |_| ()).await?;
    for (grants, left) in [(0, 1), (4_096, 0)] {
        for _ in 0..grants {
            client.lock("n").run(async |_| ()).await?;
        }
        store.pass(HOUR).await;
        assert_eq!(fenced(&client).await?.len(), left);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn no_client_removes_a_limit_during_a_migration() -> Result<(), Error> {
    let time = TestStore::on_tokio_clock();
    let context = time.watchdog().context();
    let [source, target] = [(); 2].map(|()| MemoryBackend::new(context.clone()));
    let migration = Migration::new(Arc::new(source.clone()), Arc::new(target.clone()), context.clone());
    let started = migration.expect("movable").step(Goal::Finish { over_strangers: false }).await;
    assert_eq!(started.expect("answered"), Moved::To(Stage::Both));
    let both = MigratingBackend::new(Arc::new(source.clone()), Arc::new(target), context).expect("movable");
    let (moving, plain) =
        (LeaseClient::new(both, time.watchdog()), LeaseClient::new(source, time.watchdog()));
    moving.lock("moving").limit(2).run(async |_| ()).await?;
    plain.lock("plain").limit(2).run(async |_| ()).await?;
    time.pass(HOUR / 2).await;
    for semaphore in ["moving", "plain"] {
        assert_eq!(plain.limit_of(&name(semaphore)).await?, Some((2, false)));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn keys_go_only_when_the_stores_clock_agrees() -> Result<(), Error> {
    for (clock, left) in [(StoreClock::At(1), 2), (StoreClock::Unknown, 2), (StoreClock::At(u64::MAX), 0)] {
        let (store, client) = with_a_key(clock, SweepScope::Server).await?;
        store.pass(DAY * 2).await;
        assert_eq!(key_records(&client).await?, left, "{clock:?}");
        client.collect_garbage().await?;
        assert_eq!(key_records(&client).await?, left, "{clock:?}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_has_jumped_with_the_stores_is_not_believed_for_an_hour() -> Result<(), Error> {
    for scope in [SweepScope::LocalFile, SweepScope::Server] {
        let (store, client) = with_a_key(StoreClock::InTokens, scope).await?;
        store.pass(HOUR / 3).await;
        store.clock().set_unix_micros(store.clock().unix_micros() + 365 * DAY.as_micros() as u64);
        store.pass(HOUR).await;
        assert_eq!(key_records(&client).await?, 2);
        store.pass(HOUR * 4).await;
        assert_eq!(fenced(&client).await?, ["leasehold:clean-up"]);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_collection_believes_a_clock_that_has_jumped_only_after_an_hour() -> Result<(), Error> {
    for scope in [SweepScope::LocalFile, SweepScope::Server] {
        let (store, client) = with_a_key(StoreClock::InTokens, scope).await?;
        let (client, right_us) = (client.without_clean_up(), store.clock().unix_micros());
        // The second jump finds the readings that the first has left.
        for _ in 0..2 {
            store.clock().set_unix_micros(right_us + 365 * DAY.as_micros() as u64);
            for _ in 0..3 {
                client.collect_garbage().await?;
                assert_eq!(key_records(&client).await?, 2, "{scope:?}");
                store.pass(HOUR / 4).await;
            }
            store.clock().set_unix_micros(right_us);
            client.collect_garbage().await?;
            assert!(client.lock("n").once_for("k").is_done().await?);
            store.pass(HOUR * 2).await;
        }
        store.pass(DAY).await;
        client.collect_garbage().await?;
        store.pass(HOUR).await;
        client.collect_garbage().await?;
        assert_eq!(fenced(&client).await?, ["leasehold:clean-up"]);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_collection_needs_only_the_stores_clock_where_no_position_is_stored() -> Result<(), Error> {
    let (store, client) = with_a_key(StoreClock::InTokens, SweepScope::Guest).await?;
    let client = client.without_clean_up();
    store.pass(DAY * 2).await;
    client.collect_garbage().await?;
    assert_eq!(fenced(&client).await?, [""; 0]);
    Ok(())
}

async fn key_records(client: &LeaseClient) -> Result<usize, Error> {
    Ok(fenced(client).await?.iter().filter(|name| name.starts_with("leasehold:once-")).count())
}

/// A store with a key that expires in a day.
async fn with_a_key(clock: StoreClock, scope: SweepScope) -> Result<(TestStore, LeaseClient), Error> {
    let store = TestStore::on_tokio_clock();
    let memory = MemoryBackend::new(store.watchdog().context());
    let client = LeaseClient::new(Declaring(memory, clock, scope), store.watchdog());
    assert!(runs(client.lock("n").once_for("k").forget_after(DAY)).await?);
    Ok((store, client))
}

#[derive(Debug)]
struct Declaring(MemoryBackend, StoreClock, SweepScope);

#[async_trait]
impl Sweep for Declaring {
    async fn reserved_names(&self, cursor: &str) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        self.0.reserved_names(cursor).await
    }
    async fn clock(&self) -> StoreClock {
        self.1
    }
    fn scope(&self) -> SweepScope {
        self.2
    }
}

#[async_trait]
impl LeaseBackend for Declaring {
    fn profile(&self) -> &Profile {
        self.0.profile()
    }
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.0.acquire(request).await
    }
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.0.renew(renewals).await
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.0.release(request).await
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.0.inspect(name).await
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.0.waiter(request).await
    }
    fn facets(&self) -> Facets<'_> {
        let mut facets = self.0.facets();
        facets.sweep = Some(self);
        facets
    }
    async fn close(&self) {}
}
