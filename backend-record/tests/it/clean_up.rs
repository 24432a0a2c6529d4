//! Fleets that clean up by themselves, in virtual time.

use leasehold_core::testing::TestStore;
use leasehold_core::{Error, LeaseClient, LeaseName, Token};
use leasehold_migrate::{Goal, MigratingBackend, Migration, Moved, Stage};
use leasehold_record::{Body, Reading, RecordStore, StoreError, Written, async_trait};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct Server {
    round_trip: Duration,
    /// It falls silent after so many more requests.
    answers_left: Option<usize>,
    denies_deletes: bool,
    lists: usize,
    deletes: usize,
}

struct Link(support::Connection, Arc<Mutex<Server>>);

impl Link {
    async fn travel(&mut self) -> &mut support::Connection {
        let takes = match &mut *self.1.lock() {
            Server { answers_left: Some(0), .. } => HOUR,
            server => {
                server.answers_left = server.answers_left.map(|left| left - 1);
                server.round_trip
            }
        };
        sleep(takes).await;
        &mut self.0
    }
}

#[async_trait]
impl RecordStore for Link {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        self.travel().await.read(key).await
    }

    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        self.travel().await.read_many(keys).await
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        self.travel().await.write(key, expected, body).await
    }

    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        self.1.lock().lists += 1;
        self.travel().await.list(from, limit).await
    }

    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        self.1.lock().deletes += 1;
        if self.1.lock().denies_deletes {
            return Err(StoreError::refused(ErrorKind::PermissionDenied, "no DELETE"));
        }
        self.travel().await.delete(key, expected).await
    }
}

struct Fleet {
    store: Memory,
    server: Arc<Mutex<Server>>,
    time: TestStore,
}

impl Fleet {
    /// Its store is 5 ms away.
    fn new() -> Self {
        let mut store = Memory::exact();
        (store.options.can_watch, store.options.keys_per_read, store.options.op_timeout) =
            (false, 4, SECOND * 2);
        let server = Server { round_trip: Duration::from_millis(5), ..Server::default() };
        Fleet { store, server: Arc::new(Mutex::new(server)), time: TestStore::on_tokio_clock() }
    }

    async fn backend(&self) -> RecordBackend {
        let (context, server) = (self.time.watchdog().context(), Arc::clone(&self.server));
        let connection = self.store.connection(context.clone(), None);
        let connect = move || std::future::ready(Ok(Link(connection.clone(), Arc::clone(&server))));
        RecordBackend::connect(self.store.options.clone(), context, connect).await.expect("connected")
    }

    /// A client that has had a grant.
    async fn client(&self) -> Result<LeaseClient, Error> {
        let client = LeaseClient::new(self.backend().await, self.time.watchdog());
        client.lock("tick").run(async |_| ()).await?;
        Ok(client)
    }

    /// Leaves the records of locks, semaphores and keys, and lets them age.
    async fn litter(&self, count: usize) -> Result<(), Error> {
        let client = self.client().await?.without_clean_up();
        for index in 0..count {
            client.lock(format!("order/{index}")).run(async |_| ()).await?;
            client.lock(format!("user/{index}")).limit(2).run(async |_| ()).await?;
            let mail = client.lock(format!("mail/{index}")).once_for("k").forget_after(SECOND);
            mail.run(async |_| Ok::<_, Error>(())).await?;
        }
        if self.store.options.collects_in_background {
            // What a step of that time has stored.
            let unix_ms = self.time.watchdog().context().clock().unix_micros() / 1_000;
            let (name, position) =
                (LeaseName::new("leasehold:clean-up")?, format!(r#"{{"clock_ms":[0,{unix_ms}]}}"#));
            let values = client.backend().facets().fenced.expect("fenced values");
            let stored = values.put(&name, client.profile().name, position.as_bytes(), Token::FIRST).await?;
            assert_eq!(stored, leasehold_core::Fenced::Accepted);
        }
        drop(client);
        sleep(HOUR * 2).await;
        Ok(())
    }

    /// How long the exits of so many short runs took, sorted.
    async fn short_runs(&self, count: usize) -> Result<Vec<Duration>, Error> {
        let mut exits = Vec::new();
        for _ in 0..count {
            let (client, began) = (self.client().await?, Instant::now());
            assert_eq!(client.shutdown(SECOND * 5).await, 0);
            exits.push(began.elapsed());
        }
        exits.sort();
        Ok(exits)
    }

    fn records(&self, part: &str) -> Vec<String> {
        self.store.contents.lock().records.keys().filter(|key| key.contains(part)).cloned().collect()
    }
}

#[tokio::test(start_paused = true)]
async fn short_runs_remove_everything_and_most_exits_wait_for_nothing() -> Result<(), Error> {
    let fleet = Fleet::new();
    fleet.litter(15).await?;
    assert!(fleet.records("").len() >= 105);
    let mut exits = fleet.short_runs(40).await?;
    assert_eq!(fleet.records("values/"), ["values/leasehold:clean-up"]);
    // The leases that those removals took age like any other name.
    sleep(HOUR).await;
    // One exit in three is drawn for a step, so of only 40, more than half are for one seed in a hundred.
    exits.extend(fleet.short_runs(40).await?);
    exits.sort();
    assert_eq!(fleet.records(""), ["lease/tick", "meta", "values/leasehold:clean-up"]);
    assert!(exits[40].is_zero() && exits[79] < SECOND * 6 / 10, "{exits:?}");
    let resting = fleet.short_runs(20).await?;
    assert!(resting[19] < Duration::from_millis(10), "one request: {resting:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn short_runs_get_past_pages_on_which_everything_stays() -> Result<(), Error> {
    let fleet = Fleet::new();
    let client = fleet.client().await?.without_clean_up();
    for index in 0..600 {
        let now = fleet.time.watchdog().context().now();
        let request =
            AcquireRequest::new(format!("a-held/{index}").parse()?, OwnerId::random(), HOUR * 9, now);
        granted(client.backend().acquire(&request).await).expect("free");
    }
    for index in 0..150 {
        client.set_limit(&format!("a-set/{index}").parse()?, 1).await?;
    }
    client.lock("a-kept").once_for("k").run(async |_| Ok::<_, Error>(())).await?;
    drop(client);
    fleet.litter(3).await?;
    fleet.short_runs(120).await?;
    assert_eq!(fleet.records("values/leasehold:limit/user/"), [""; 0]);
    sleep(HOUR).await;
    fleet.short_runs(120).await?;
    let left = ["order/", "user/", "mail/", "a-held/", "values/leasehold:limit/a-set/", "a-kept"];
    assert_eq!(left.map(|part| fleet.records(part).len()), [0, 0, 0, 600, 150, 2]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_timer_removes_old_records_and_rests_longer_while_it_finds_none() -> Result<(), Error> {
    let fleet = Fleet::new();
    fleet.litter(30).await?;
    let client = fleet.client().await?;
    let last = client.lock("order/0").run(async |lease| lease.token()).await?;
    sleep(SECOND * 590).await;
    client.lock("recent").limit(1).run(async |_| ()).await?;
    sleep(SECOND * 120).await;
    let mut left = fleet.records("/");
    // The leases that the pass itself took are recent too.
    left.retain(|key| !key.starts_with("lease/leasehold:"));
    assert_eq!(left, ["lease/recent#permit-0", "values/leasehold:clean-up", "values/leasehold:limit/recent"]);

    sleep(HOUR * 12).await;
    assert_eq!(fleet.records("/"), ["values/leasehold:clean-up"]);
    fleet.server.lock().lists = 0;
    sleep(HOUR * 24).await;
    let lists = fleet.server.lock().lists;
    assert!((9..=16).contains(&lists), "{lists} requests in four passes");

    fleet.store.contents.lock().boot_us.iter_mut().for_each(|us| *us -= 100 * 3_600_000_000);
    assert!(fleet.client().await?.lock("order/0").run(async |lease| lease.token()).await? > last);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_store_that_falls_silent_delays_an_exit_by_a_second_at_most() -> Result<(), Error> {
    for answers in [0, 1, 3, 10, 20, 40, 60] {
        let fleet = Fleet::new();
        fleet.litter(4).await?;
        let mut took = Duration::ZERO;
        for _ in 0..40 {
            let (client, began) = (fleet.client().await?, Instant::now());
            fleet.server.lock().answers_left = Some(answers);
            client.finish_clean_up(HOUR).await;
            (took, fleet.server.lock().answers_left) = (began.elapsed(), None);
            assert_eq!(client.shutdown(Duration::ZERO).await, 0);
            if !took.is_zero() {
                break;
            }
        }
        let limit_ms = if answers == 0 { 200 } else { 1_000 };
        assert!((200..=limit_ms + 2).contains(&took.as_millis()), "{took:?} after {answers} answers");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn distant_exits_remove_only_free_names() -> Result<(), Error> {
    let fleet = Fleet::new();
    fleet.litter(2).await?;
    fleet.server.lock().round_trip = Duration::from_millis(60);
    fleet.short_runs(40).await?;
    assert_eq!((fleet.records("lease/").len(), fleet.records("values/leasehold:limit/").len()), (1, 2));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_fleet_that_may_not_delete_stops_trying_and_keeps_working() -> Result<(), Error> {
    let fleet = Fleet::new();
    fleet.litter(10).await?;
    fleet.server.lock().denies_deletes = true;
    fleet.short_runs(40).await?;
    let deletes = fleet.server.lock().deletes;
    // One step tries four records and two names, and the backend repeats each denied request once.
    assert_eq!(deletes, 12);
    Ok(fleet.client().await?.lock("user/0").limit(2).try_acquire().await?.complete().await?)
}

#[tokio::test(start_paused = true)]
async fn without_collection_in_the_background_free_names_stay() -> Result<(), Error> {
    let mut fleet = Fleet::new();
    fleet.store.options.collects_in_background = false;
    fleet.litter(10).await?;
    assert!(fleet.short_runs(20).await?[19].is_zero());
    let _client = fleet.client().await?;
    sleep(HOUR * 4).await;
    assert_eq!((fleet.records("lease/order/").len(), fleet.records("values/").len()), (10, 0));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_migration_removes_the_free_names_of_both_stores() -> Result<(), Error> {
    let fleets = [(); 2].map(|()| Fleet::new());
    let store = async |side: usize| Arc::new(fleets[side].backend().await);
    let watchdog = fleets[0].time.watchdog();
    let migration = Migration::new(store(0).await, store(1).await, watchdog.context()).expect("movable");
    let started = migration.step(Goal::Finish { over_strangers: false }).await;
    assert_eq!(started.expect("answered"), Moved::To(Stage::Both));
    let client = LeaseClient::new(
        MigratingBackend::new(store(0).await, store(1).await, watchdog.context())?,
        watchdog,
    );
    let use_name = async || client.lock("order").run(async |lease| lease.token()).await;
    let count = |part| fleets.each_ref().map(|fleet| fleet.records(part).len());
    let before = use_name().await?;
    assert_eq!(count("lease/order"), [1, 1]);
    sleep(HOUR / 2).await;
    assert_eq!([count("lease/order"), count("clean-up")], [[0, 0]; 2]);
    assert!(use_name().await? > before);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_clean_up_keeps_no_reader_out_beside_the_first_reader_of_a_released_client() -> Result<(), Error>
{
    let fleet = Fleet::new();
    // Removing these takes the guard of a limit, and a lease that tells the store's time.
    fleet.litter(2).await?;
    let lock = fleet.client().await?.without_clean_up().lock("doc").shared().ttl(HOUR);
    let first = lock.try_acquire().await?;
    // Release 0.1.4 creates the record with its grant in it.
    if let Some((_, bytes)) = fleet.store.contents.lock().records.get_mut("lease/doc") {
        let mut record: serde_json::Value = serde_json::from_slice(bytes).expect("JSON");
        record["data"]["is_created"] = true.into();
        *bytes = record.to_string().into_bytes();
    }
    fleet.short_runs(40).await?;
    assert_eq!(fleet.records("values/"), ["values/leasehold:clean-up"]);
    assert_eq!(fleet.client().await?.lock("doc").shared().try_acquire().await?.token(), first.token());
    Ok(())
}
