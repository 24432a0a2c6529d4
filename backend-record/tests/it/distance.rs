//! Whole clients on a store that is far away, slow, full or unwilling, in virtual time.

mod admission;
mod burst;
mod combined;
mod crash;
mod crowd;
mod overload;
mod traffic;

use std::collections::{HashMap, VecDeque};

use futures_util::future::{join_all, poll_immediate, try_join_all};
use leasehold_core::testing::TestStore;
use leasehold_core::{
    BackendContext, BootTime, Lease, LeaseClient, Mode, RenewAnswer, Renewal, Settings, TryAcquire,
};
use leasehold_record::{
    Body, Options, Reading, RecordStore, Replacement, StoreError, Swap, Written, async_trait,
};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::*;

const NEAR: Duration = Duration::from_millis(5);

#[derive(Default)]
struct Server {
    records: HashMap<String, (String, Vec<u8>)>,
    round_trip: Duration,
    /// The answer to every request.
    refusal: Option<StoreError>,
    /// Writes that include these keys wait for a lock, and give up.
    locked: &'static [&'static str],
    forbidden: Option<&'static str>,
    /// If set, writes are never answered, and counted here.
    hung_writes: Option<usize>,
    /// The records on the disk, while its flush hangs. Reads then show later writes, which are never answered.
    flushed: Option<HashMap<String, (String, Vec<u8>)>>,
    /// How long each of the remaining calls of the handshake takes.
    handshake: VecDeque<Duration>,
    connections_max: Option<usize>,
    connections: usize,
    logins: usize,
    requests: usize,
}

struct Link {
    /// Added to the server's round trip.
    detour: Duration,
    server: Arc<Mutex<Server>>,
    context: BackendContext,
    is_crowded: bool,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.server.lock().connections -= 1;
    }
}

impl Link {
    async fn ask<T>(
        &self,
        apply: impl FnOnce(&mut Server) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let round_trip = self.server.lock().round_trip + self.detour;
        let result = {
            let mut server = self.server.lock();
            server.requests += 1;
            server.refusal.clone().map_or_else(|| apply(&mut server), Err)
        };
        sleep(round_trip).await;
        result
    }

    async fn swap(&self, writes: &[(&str, Option<&str>, &Body)]) -> Result<usize, StoreError> {
        let hangs = self.server.lock().hung_writes.as_mut().map(|count| *count += 1).is_some();
        if hangs {
            std::future::pending::<()>().await;
        }
        let locked = self.server.lock().locked;
        if writes.iter().any(|write| locked.contains(&write.0)) {
            sleep(Duration::from_secs(1)).await;
            return Err(StoreError::throttled("locked", None));
        }
        let apply = |server: &mut Server| {
            let mut count = 0;
            for &(key, expected, body) in writes {
                if server.records.get(key).map(|(version, _)| version.as_str()) == expected {
                    server.records.insert(key.to_owned(), (body.id.clone(), body.bytes.clone()));
                    count += 1;
                }
            }
            Ok(count)
        };
        let is_stalled = self.server.lock().flushed.is_some();
        match self.ask(apply).await {
            Ok(1..) if is_stalled => std::future::pending().await,
            result => result,
        }
    }
}

#[async_trait]
impl RecordStore for Link {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        Ok(self.read_many(&[key.to_owned()]).await?.remove(0))
    }

    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        let now_us = self.context.clock().unix_micros();
        let read = |server: &mut Server| match keys.iter().any(|key| Some(key.as_str()) == server.forbidden) {
            true => Err(StoreError::refused(ErrorKind::PermissionDenied, "not this name")),
            false => {
                Ok(keys.iter().map(|key| Reading::new(server.records.get(key).cloned(), now_us)).collect())
            }
        };
        self.ask(read).await
    }

    async fn read_durably(&mut self, key: &str) -> Result<Reading, StoreError> {
        if self.server.lock().flushed.is_some() {
            std::future::pending::<()>().await;
        }
        self.read(key).await
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let count = self.swap(&[(key, expected, body)]).await?;
        Ok(if count == 1 { Written::Done(body.id.clone()) } else { Written::Conflict })
    }

    async fn replace_many(&mut self, records: &[Replacement]) -> Result<usize, StoreError> {
        let writes: Vec<_> = records.iter().map(|it| (&*it.key, Some(&*it.expected), &it.body)).collect();
        self.swap(&writes).await
    }

    async fn write_many(
        &mut self,
        swaps: &[Swap],
        then: &[String],
    ) -> Result<(Vec<Result<Written, StoreError>>, Vec<Reading>), StoreError> {
        let writes: Vec<_> = swaps.iter().map(|it| (&*it.key, it.expected.as_deref(), &it.body)).collect();
        self.swap(&writes).await?;
        let (server, now_us) = (self.server.lock(), self.context.clock().unix_micros());
        let result = |Swap { key, body, .. }: &Swap| match server.records.get(key) {
            Some((version, _)) if *version == body.id => Ok(Written::Done(body.id.clone())),
            _ => Ok(Written::Conflict),
        };
        let readings = then.iter().map(|key| Reading::new(server.records.get(key).cloned(), now_us));
        Ok((swaps.iter().map(result).collect(), readings.collect()))
    }

    async fn handshake(&mut self) -> Result<bool, StoreError> {
        let Some(takes) = self.server.lock().handshake.pop_front() else { return Ok(true) };
        sleep(takes).await;
        Ok(false)
    }

    fn is_crowded(&self) -> bool {
        self.is_crowded
    }

    async fn is_overcrowded(&mut self) -> Result<bool, StoreError> {
        self.ask(|server| Ok(server.connections_max.is_some_and(|most| server.connections * 100 > most * 85)))
            .await
    }
}

struct Far {
    /// Of the clients that connect from now on.
    /// Added to the server's round trip.
    detour: Duration,
    server: Arc<Mutex<Server>>,
    options: Options,
    time: TestStore,
}

impl Far {
    /// `batch` is the number of records per request.
    fn new(round_trip: Duration, batch: usize) -> Self {
        // The clients draw their jitter on this thread.
        fastrand::seed(1);
        let mut options = Options::new("far");
        (options.keys_per_read, options.keys_per_write, options.has_queue) = (batch, batch, batch > 1);
        let server = Arc::new(Mutex::new(Server { round_trip, ..Server::default() }));
        Far { detour: Duration::ZERO, server, options, time: TestStore::on_tokio_clock() }
    }

    async fn backend(&self) -> RecordBackend {
        self.connect().await.expect("connected")
    }

    async fn connect(&self) -> Result<RecordBackend, BackendError> {
        let (server, context) = (Arc::clone(&self.server), self.time.watchdog().context());
        let detour = self.detour;
        let log_in = move || {
            let mut state = server.lock();
            let most = state.connections_max.unwrap_or(usize::MAX);
            if state.connections >= most {
                return std::future::ready(Err(StoreError::connection_limit("full")));
            }
            (state.connections, state.logins) = (state.connections + 1, state.logins + 1);
            let is_crowded = state.connections > most / 2;
            std::future::ready(Ok(Link {
                detour,
                server: Arc::clone(&server),
                context: context.clone(),
                is_crowded,
            }))
        };
        RecordBackend::connect(self.options.clone(), self.time.watchdog().context(), log_in).await
    }

    async fn client(&self) -> LeaseClient {
        LeaseClient::new(self.backend().await, self.time.watchdog())
    }

    async fn hold(&self, count: usize, ttl: Duration) -> Vec<Lease> {
        let (client, settings) = (self.client().await, Settings::new().ttl(ttl));
        let take = async |at: usize| {
            let name = at.to_string().parse().expect("a name");
            match client.try_acquire(&name, &settings).await.expect("an answer") {
                TryAcquire::Granted(lease) => lease,
                TryAcquire::Held(_) => panic!("{name} is free"),
            }
        };
        join_all((0..count).map(take)).await
    }

    /// A new client that waits for the first name of [`Far::hold`].
    async fn standby(&self) -> tokio::task::JoinHandle<Result<(), leasehold_core::Error>> {
        let lock = self.client().await.lock("0");
        tokio::spawn(async move { lock.run(async |_| ()).await })
    }
}

fn lost(leases: &[Lease]) -> Vec<&Lease> {
    leases.iter().filter(|lease| lease.check().is_err()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_thousand_leases_survive_and_a_batch_takes_two_requests() {
    for (batch, requests_max) in [(1, 2_000 * 6), (128, 150)] {
        let far = Far::new(NEAR, batch);
        let leases = far.hold(1_000, TTL).await;
        far.server.lock().requests = 0;
        sleep(TTL + TTL / 3).await;
        assert_eq!(lost(&leases).len(), 0, "in batches of {batch}");
        let requests = far.server.lock().requests;
        assert!(requests <= requests_max, "{requests} requests in batches of {batch}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_leases_that_the_store_cannot_renew_are_lost_and_they_say_why() {
    let far = Far::new(NEAR, 1);
    let leases = far.hold(600, TTL).await;
    // Four connections now renew 300 leases per TTL.
    far.server.lock().round_trip = Duration::from_millis(200);
    sleep(TTL * 4).await;
    let lost = lost(&leases);
    assert!((300..450).contains(&lost.len()), "{} were lost", lost.len());
    for lease in lost {
        let why = lease.renewal_error().map(|error| error.to_string()).unwrap_or_default();
        assert!(why.contains("more leases than the store can renew"), "{why:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_overload_does_not_spend_every_renewal_on_a_lease_that_is_about_to_expire() {
    let far = Far::new(NEAR, 1);
    let (client, mut leases) = (far.client().await, Vec::new());
    // One after the other, so that their deadlines pass about as fast as the queue of renewals moves.
    for name in 0..1_000 {
        leases.push(client.lock(name.to_string()).ttl(TTL).try_acquire().await.expect("free"));
    }
    // Four connections now renew 240 leases per TTL.
    far.server.lock().round_trip = Duration::from_millis(250);
    sleep(TTL * 3).await;
    let kept = leases.len() - lost(&leases).len();
    assert!((40..=240).contains(&kept), "{kept} were kept");
}

#[tokio::test(start_paused = true)]
async fn a_holder_stays_when_every_request_takes_most_of_its_timeout() {
    let far = Far::new(Duration::from_millis(1_900), 1);
    let leases = far.hold(1, TTL).await;
    sleep(TTL * 3).await;
    assert_eq!(lost(&leases).len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_login_that_reports_its_answers_outlasts_the_timeouts() {
    const SLOW: Duration = Duration::from_millis(1_500);
    let far = Far::new(SLOW, 16);
    let context = far.time.watchdog().context();
    let (server, timer) = (Arc::clone(&far.server), context.clone());
    let log_in = move || {
        let (server, context) = (Arc::clone(&server), timer.clone());
        async move {
            for _ in 0..7 {
                sleep(SLOW).await;
                context.restart_timeouts(context.now());
            }
            server.lock().connections += 1;
            Ok::<_, StoreError>(Link { detour: Duration::ZERO, server, context, is_crowded: false })
        }
    };
    let connecting = RecordBackend::connect(far.options.clone(), context.clone(), log_in);
    let connected = context.request_timeout(LeaseClient::OPERATION_TIMEOUT, connecting).await;
    connected.expect("in time").expect("connected");
}

#[tokio::test(start_paused = true)]
async fn a_clients_readers_never_conflict_and_share_their_renewals() {
    const READERS: usize = 100;
    for (batch, per_reader) in [(1, 6), (128, 5)] {
        let mut far = Far::new(NEAR, batch);
        far.options.has_queue = true;
        let lock = far.client().await.lock("doc").shared().ttl(TTL);
        let since_last = || std::mem::take(&mut far.server.lock().requests);
        since_last();
        let leases = try_join_all((0..READERS).map(|_| lock.try_acquire())).await.expect("shared");
        let acquiring = since_last();
        far.server.lock().round_trip = Duration::from_millis(200);
        sleep(TTL + TTL / 6).await;
        let renewing = since_last();
        assert_eq!(lost(&leases).len(), 0, "in batches of {batch}");
        far.server.lock().round_trip = NEAR;
        try_join_all(leases.into_iter().map(Lease::complete)).await.expect("released");
        let counts = [acquiring, renewing, since_last()];
        assert!(
            counts[0] < READERS * per_reader && counts[1] < 60 && counts[2] < READERS * 3,
            "{counts:?} in batches of {batch}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_that_is_no_longer_polled_holds_up_no_other() {
    let far = Far::new(NEAR, 16);
    let (client, mut request) =
        (far.backend().await, AcquireRequest::new(name(), OwnerId::random(), TTL, BootTime::ZERO));
    request.mode = Mode::Shared;
    let mut other = request.clone();
    other.owner = OwnerId::random();
    let mut frozen = client.acquire(&request);
    assert!(poll_immediate(&mut frozen).await.is_none());
    granted(tokio::time::timeout(TTL / 10, client.acquire(&other)).await.expect("in time")).expect("shared");
}

#[tokio::test(start_paused = true)]
async fn a_renewal_is_refused_once_the_stores_clock_shows_the_grant_as_expired() {
    let far = Far::new(Duration::from_millis(500), 16);
    let (holder, context) = (far.backend().await, far.time.watchdog().context());
    let request = AcquireRequest::new(name(), OwnerId::random(), TTL, context.now());
    let grant = granted(holder.acquire(&request).await).expect("free");
    // The holder's own countdown began half a second after the stamp.
    context.sleep_until(request.sent_at + TTL + Duration::from_millis(100)).await;
    let answer = holder.renew(&[Renewal::new(grant.claim(), TTL, context.now())]).await.remove(0);
    assert!(matches!(answer, Ok(RenewAnswer::Lost(_))), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn an_acquire_whose_written_grant_was_overtaken_is_not_simply_refused() {
    let mut far = Far::new(Duration::from_millis(1_500), 16);
    far.options.can_list = true;
    let (slow, rival) = (far.backend().await, far.backend().await);
    let request =
        |ttl| AcquireRequest::new(name(), OwnerId::random(), ttl, far.time.watchdog().context().now());
    let overtake = async {
        // The grant has been written and has expired, and the reply is still on its way.
        sleep(Duration::from_secs(2)).await;
        far.server.lock().round_trip = Duration::ZERO;
        rival.facets().admin.expect("a facet").raise_epoch().await.expect("raised");
        granted(rival.acquire(&request(TTL)).await).expect("expired");
    };
    let short = request(Duration::from_millis(200));
    let error = tokio::join!(slow.acquire(&short), overtake).0.expect_err("others may have seen its grant");
    assert!(error.is_retryable() && error.effect() == leasehold_core::Effect::Unknown, "{error}");
}

#[tokio::test(start_paused = true)]
async fn locked_records_do_not_hold_up_the_confirmed_renewals_of_a_short_ttl() {
    // The first four occupy all connections, and all twelve use up a whole attempt.
    const LOCKED: [&str; 12] = [
        "lease/1", "lease/2", "lease/3", "lease/4", "lease/5", "lease/6", "lease/7", "lease/8", "lease/9",
        "lease/10", "lease/11", "lease/12",
    ];
    for (locked, ttl) in [(&LOCKED[..4], Duration::from_secs(12)), (&LOCKED[..], Duration::from_secs(18))] {
        let far = Far::new(NEAR, 128);
        let leases = far.hold(100, ttl).await;
        far.server.lock().locked = locked;
        sleep(ttl * 2).await;
        let lost: Vec<_> = lost(&leases).iter().map(|lease| format!("lease/{}", lease.name())).collect();
        assert_eq!(lost, locked);
    }
}

#[tokio::test(start_paused = true)]
async fn a_locked_record_costs_only_its_own_lease_and_no_connection() {
    let far = Far::new(NEAR, 128);
    let leases = far.hold(100, TTL).await;
    far.server.lock().locked = &["lease/7"];
    let logins = far.server.lock().logins;
    sleep(TTL * 2).await;
    assert_eq!(lost(&leases).iter().map(|lease| lease.name().as_str()).collect::<Vec<_>>(), ["7"]);
    assert_eq!(far.server.lock().logins, logins);
}

#[tokio::test(start_paused = true)]
async fn holder_and_standby_outlast_denials_throttling_and_time_limits() {
    let denied = StoreError::refused(ErrorKind::PermissionDenied, "starting");
    for (refusal, requests_max) in [
        (denied, 1_000),
        (StoreError::throttled("busy", Some(Duration::from_secs(4))), 9),
        (StoreError::interrupted("too slow"), 1_000),
    ] {
        let far = Far::new(NEAR, 1);
        let (leases, standby) = (far.hold(1, TTL).await, far.standby().await);
        sleep(TTL / 4).await;
        let (requests, logins) = {
            let mut server = far.server.lock();
            server.refusal = Some(refusal);
            (server.requests, server.logins)
        };
        sleep(Duration::from_secs(10)).await;
        let requests = far.server.lock().requests - requests;
        assert!((2..=requests_max).contains(&requests), "{requests} requests");
        assert_eq!(far.server.lock().logins, logins);
        far.server.lock().refusal = None;
        sleep(TTL).await;
        // The standby may open a second connection, if its attempt at the holder's expiry overlaps a poll.
        let (logins, open) = {
            let server = far.server.lock();
            (server.logins, server.connections)
        };
        assert_eq!((lost(&leases).len(), standby.is_finished(), open), (0, false, logins));
        drop(leases);
        standby.await.expect("no panic").expect("it takes over");
    }
}

#[tokio::test(start_paused = true)]
async fn a_handshake_that_has_begun_backs_off_and_continues_after_timeouts() {
    const NEVER: Duration = Duration::from_secs(3_600);
    for (answered, late, connects) in [(1, 4, true), (1, 5, false), (0, 1, false)] {
        let (far, began) = (Far::new(NEAR, 1), tokio::time::Instant::now());
        far.server.lock().handshake = [vec![NEAR; answered], vec![NEVER; late]].concat().into();
        let error = far.connect().await.err().map(|error| error.kind());
        assert_eq!(error, (!connects).then_some(ErrorKind::Timeout), "{answered}, then {late} late");
        // Four timeouts, and pauses of at least seven more.
        assert_eq!(began.elapsed() > far.options.op_timeout * 11, answered > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_denial_of_the_name_alone_ends_a_wait() {
    let far = Far::new(NEAR, 1);
    far.server.lock().forbidden = Some("lease/0");
    let ended = tokio::time::timeout(TTL, far.standby().await).await.expect("it ends").expect("no panic");
    assert!(ended.is_err_and(|error| error.to_string().contains("not this name")));
}

#[tokio::test(start_paused = true)]
async fn waiters_leave_connections_to_others_and_all_get_their_turn() {
    const LIMIT: usize = 20;
    let far = Far::new(NEAR, 16);
    far.server.lock().connections_max = Some(LIMIT);
    let (leases, mut standbys) = (far.hold(1, TTL).await, Vec::new());
    for _ in 0..LIMIT * 2 {
        standbys.push(far.standby().await);
        sleep(Duration::from_millis(100)).await;
    }
    for _ in 0..40 {
        sleep(Duration::from_secs(1)).await;
        let connections = far.server.lock().connections;
        assert!(connections < LIMIT, "{connections} connections");
    }
    assert_eq!(lost(&leases).len(), 0);
    drop(leases);
    for standby in standbys {
        standby.await.expect("no panic").expect("its turn");
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_give_their_connections_back_when_the_application_fills_the_server() {
    const LIMIT: usize = 20;
    const APPLICATION: usize = 11;
    let mut far = Far::new(NEAR, 1);
    far.options.has_connection_limit = true;
    far.server.lock().connections_max = Some(LIMIT);
    let (leases, mut standbys) = (far.hold(1, TTL).await, Vec::new());
    for _ in 1..LIMIT - APPLICATION {
        standbys.push(far.standby().await);
    }
    sleep(Duration::from_secs(1)).await;
    far.server.lock().connections += APPLICATION;
    assert_eq!(far.server.lock().connections, LIMIT);
    sleep(Duration::from_secs(11)).await;
    // A poll briefly takes a connection.
    let mut fewest = LIMIT;
    for _ in 0..10 {
        sleep(Duration::from_millis(70)).await;
        fewest = fewest.min(far.server.lock().connections);
    }
    assert!(fewest <= LIMIT * 85 / 100, "{fewest} connections");
    assert_eq!(lost(&leases).len(), 0);
    drop(leases);
    for standby in standbys {
        standby.await.expect("no panic").expect("its turn");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_without_room_polls_a_slow_server_less_often() {
    let far = Far::new(NEAR, 1);
    let request = || AcquireRequest::new(name(), OwnerId::random(), TTL, far.time.watchdog().context().now());
    let holder = far.backend().await;
    granted(holder.acquire(&request()).await).expect("free");
    far.server.lock().connections += 10;
    far.server.lock().connections_max = Some(20);
    let (standby, request) = (far.backend().await, request());
    let Ok(Attempt::Held(seen)) = standby.acquire(&request).await else { panic!("it is held") };
    let mut waiter = standby.waiter(&request).await.expect("a waiter");
    far.server.lock().round_trip = Duration::from_millis(500);
    far.server.lock().logins = 0;
    tokio::time::timeout(Duration::from_secs(20), waiter.wait(&seen)).await.expect_err("still held");
    // The pauses grow to between 3 and 4 s.
    let logins = far.server.lock().logins;
    assert!((3..=9).contains(&logins), "{logins} logins");
}

#[tokio::test(start_paused = true)]
async fn a_timeout_on_a_full_server_costs_no_lease() {
    // The only connection answers late, or one of two never does.
    for (connections, delay) in [(1, Duration::from_secs(3)), (2, Duration::from_secs(3_600))] {
        let mut far = Far::new(NEAR, 16);
        far.options.has_connection_limit = true;
        let (backend, name) = (far.backend().await, name());
        let client = LeaseClient::new(backend.clone(), far.time.watchdog());
        let lease = client.lock(&name).ttl(TTL).try_acquire().await.expect("free");
        try_join_all((0..connections).map(|_| backend.inspect(&name))).await.expect("inspected");
        {
            let mut server = far.server.lock();
            assert_eq!(server.connections, connections);
            (server.connections_max, server.round_trip) = (Some(0), delay);
        }
        assert_eq!(backend.inspect(&name).await.expect_err("too late").kind(), ErrorKind::Timeout);
        far.server.lock().round_trip = NEAR;
        sleep(TTL * 2).await;
        assert!(lease.check().is_ok(), "with {connections} connections");
    }
}

#[tokio::test(start_paused = true)]
async fn writes_that_are_never_answered_become_rare_and_resume() {
    let mut far = Far::new(NEAR, 16);
    far.options.has_connection_limit = true;
    let (backend, context) = (far.backend().await, far.time.watchdog().context());
    let request = || AcquireRequest::new(name(), OwnerId::random(), TTL, context.now());
    far.server.lock().hung_writes = Some(0);
    let end = context.now() + Duration::from_secs(60);
    while context.now() < end {
        let error = backend.acquire(&request()).await.expect_err("no write is answered");
        assert!(error.is_retryable(), "{error}");
        sleep(Duration::from_millis(100)).await;
    }
    let hung = far.server.lock().hung_writes.take().expect("counted");
    assert!((4..=9).contains(&hung), "{hung} writes, of the 28 that fit without a pause");
    sleep(far.options.op_timeout * 8).await;
    granted(backend.acquire(&request()).await).expect("free");
}

#[tokio::test(start_paused = true)]
async fn a_retry_after_that_is_longer_than_the_ttl_costs_no_lease() {
    const SHORT: Duration = Duration::from_secs(9);
    let far = Far::new(NEAR, 1);
    let leases = far.hold(1, SHORT).await;
    far.server.lock().refusal = Some(StoreError::throttled("busy", Some(Duration::from_secs(10))));
    far.server.lock().requests = 0;
    sleep(SHORT / 2).await;
    assert_eq!(far.server.lock().requests, 1, "the first renewal is told to wait");
    far.server.lock().refusal = None;
    sleep(SHORT * 2).await;
    assert_eq!(lost(&leases).len(), 0);
}
