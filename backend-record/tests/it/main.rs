//! What the conformance suite cannot arrange: exact interleavings and stored bytes.

mod clean_up;
mod distance;
mod drivers;
mod endurance;
mod golden;
mod keys;
mod link;
mod lying;
mod mark;
mod readers;
mod recovery;
mod standby;
#[path = "../support/mod.rs"]
mod support;
mod third_party;
mod unproven;
mod upkeep;
mod verify;
mod waiters;

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Clock, Effect, ErrorKind, Grant, LeaseBackend, LeaseName,
    ManualClock, OwnerId, Page, ReleaseRequest, Token, Watchdog,
};
use leasehold_quorum::QuorumBackend;
use leasehold_record::RecordBackend;
use support::{Contents, Memory};

const TTL: Duration = Duration::from_secs(30);

struct World {
    store: Memory,
    clock: ManualClock,
    watchdog: Watchdog,
}

impl World {
    fn of(store: Memory) -> Self {
        let clock = ManualClock::new();
        let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("a watchdog");
        World { store, clock, watchdog }
    }

    /// A process that has just started.
    async fn client(&self) -> RecordBackend {
        self.store.connect(self.watchdog.context(), None).await.expect("connected")
    }

    fn request(&self) -> AcquireRequest {
        AcquireRequest::new(name(), OwnerId::random(), TTL, self.clock.now())
    }

    async fn try_once(&self) -> Option<Grant> {
        granted(self.client().await.acquire(&self.request()).await)
    }
}

fn name() -> LeaseName {
    "job".parse().expect("a name")
}

fn granted(attempt: Result<Attempt, BackendError>) -> Option<Grant> {
    match attempt.expect("an answer") {
        Attempt::Granted(grant) => Some(grant),
        Attempt::Held(_) => None,
    }
}

fn put(contents: &mut Contents, key: &str, data: &str) {
    let text = format!(r#"{{"format":1,"key":"{key}","write_id":"planted","data":{data}}}"#);
    contents.records.insert(key.to_owned(), ("planted".to_owned(), text.into_bytes()));
}

#[tokio::test]
async fn a_single_try_takes_over_from_a_dead_holder_and_never_from_a_live_one() {
    // At different phases of the store's second.
    for phase in 0..20 {
        let world = World::of(Memory::coarse());
        world.clock.advance(Duration::from_millis(50) * phase);
        let dead = world.try_once().await.expect("free");
        world.clock.advance(TTL - Duration::from_nanos(1));
        for _ in 0..10 {
            assert!(world.try_once().await.is_none(), "taken early in phase {phase}");
        }
        world.clock.advance(world.client().await.profile().expiry_lag);
        assert!(world.try_once().await.expect("expired").token > dead.token);
    }
}

#[tokio::test]
async fn a_step_of_the_stores_clock_expires_nothing_early_for_a_running_client() {
    for step in [3_600_000_000, -3_600_000_000] {
        let world = World::of(Memory::coarse());
        let rival = world.client().await;
        world.try_once().await.expect("free");
        world.store.contents.lock().boot_us.iter_mut().for_each(|us| *us = us.saturating_add_signed(step));
        for pause in [TTL - Duration::from_nanos(1), Duration::from_nanos(1)] {
            assert!(granted(rival.acquire(&world.request()).await).is_none(), "taken early after {step}");
            world.clock.advance(pause);
        }
        assert!(granted(rival.acquire(&world.request()).await).is_some(), "not free after {step}");
    }
}

#[tokio::test]
async fn a_small_step_of_the_stores_clock_keeps_only_the_grants_that_may_be_live() {
    for (idle, is_free) in [(TTL - Duration::from_nanos(1), false), (TTL * 100, true)] {
        let world = World::of(Memory::coarse());
        let rival = world.client().await;
        world.try_once().await.expect("free");
        world.clock.advance(idle);
        world.store.contents.lock().boot_us.iter_mut().for_each(|us| *us += 12_000_000);
        assert_eq!(granted(rival.acquire(&world.request()).await).is_some(), is_free, "after {idle:?}");
    }
}

#[tokio::test]
async fn an_acquire_that_overlaps_a_seal_withdraws_its_grant() {
    let world = World::of(Memory::exact());
    world.store.contents.lock().before_lease_write = Some(|contents| {
        put(contents, "meta", &format!(r#"{{"floor":"{}","epoch":0}}"#, Token::NATIVE_MAX));
    });
    let client = world.client().await;
    let error = client.acquire(&world.request()).await.expect_err("sealed");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::TokenRegression, Effect::Unknown));
    assert!(client.inspect(&name()).await.expect("readable").free_in.is_none());
}

#[tokio::test]
async fn a_create_that_arrives_after_a_collection_gets_a_larger_token() {
    const COLLECTED: u64 = Token::NATIVE_MAX - 100;
    for loses_reply in [false, true] {
        let world = World::of(Memory::exact());
        world.store.contents.lock().before_lease_write = Some(|contents| {
            put(
                contents,
                "meta",
                &format!(r#"{{"floor":"{COLLECTED}","collected":"{COLLECTED}","epoch":0}}"#),
            );
        });
        let (client, request) = (world.client().await, world.request());
        if loses_reply {
            world.store.contents.lock().lose_reply.insert("lease/job".to_owned());
            assert_eq!(client.acquire(&request).await.expect_err("no reply").effect(), Effect::Unknown);
        }
        assert!(granted(client.acquire(&request).await).expect("free").token.get() > COLLECTED);
    }
}

#[tokio::test]
async fn an_acquire_that_loses_four_races_is_refused() {
    /// Takes and frees the name before each write. The record's version counts its grants.
    fn rival(contents: &mut Contents) {
        let last = contents.records.get("lease/job").map(|(version, _)| version.parse::<u64>());
        let grants = last.map_or(1, |last| last.expect("the rival's version") + 1);
        let free =
            format!(r#"{{"token":"{grants}","ttl_ns":0,"stamp_us":0,"acquired_unix_ms":0,"info":""}}"#);
        put(contents, "lease/job", &free);
        contents.records.get_mut("lease/job").expect("written").0 = grants.to_string();
        contents.before_lease_write = Some(rival);
    }
    for store in [Memory::exact(), Memory::coarse()] {
        let world = World::of(store);
        let (client, request) = (world.client().await, world.request());
        world.store.contents.lock().before_lease_write = Some(rival);
        assert!(granted(client.acquire(&request).await).is_none());
        assert_eq!(world.store.contents.lock().records["lease/job"].0, "4");

        world.store.contents.lock().before_lease_write = None;
        assert!(granted(client.acquire(&request).await).expect("free").token.get() > 4);
    }
}

#[tokio::test]
async fn records_of_format_1_are_read() {
    let world = World::of(Memory::exact());
    let (owner, now_us) = (OwnerId::from_bytes([7; 16]), world.clock.unix_micros());
    let lease = format!(
        r#"{{"token":"42","owner":"{}","ttl_ns":30000000000,"stamp_us":{now_us},"acquired_unix_ms":5,"info":"","revoked":null}}"#,
        owner.to_hex()
    );
    let queue = format!(r#"{{"entries":[{{"ticket":"01020304","expires_us":{}}}]}}"#, now_us + 1_000_000);
    let values = r#"{"mark":"42","values":{"k":{"token":"41","base64":"dg=="}}}"#;
    for (key, data) in [("lease/job", &*lease), ("queue/job", &queue), ("values/job", values)] {
        put(&mut world.store.contents.lock(), key, data);
    }
    let client = world.client().await;
    let seen = client.inspect(&name()).await.expect("readable");
    let holder = seen.holder().map(|holder| (holder.token.get(), holder.fingerprint.clone()));
    assert_eq!((holder, seen.free_in, seen.waiting), (Some((42, owner.fingerprint())), Some(TTL), Some(1)));
    let value = client.facets().fenced.expect("offered").get(&name(), "k").await.expect("readable");
    assert_eq!(value.map(|it| (it.token.get(), it.value)), Some((41, b"v".to_vec())));
}

#[tokio::test]
async fn a_record_of_a_newer_format_is_refused_and_kept() {
    let world = World::of(Memory::exact());
    world.try_once().await.expect("free");
    let before = {
        let records = &mut world.store.contents.lock().records;
        let (_, bytes) = records.get_mut("lease/job").expect("written");
        *bytes = String::from_utf8_lossy(bytes).replace(r#""format":1"#, r#""format":2"#).into_bytes();
        records.clone()
    };
    world.clock.advance(TTL * 2);
    let error = world.client().await.acquire(&world.request()).await.expect_err("a newer format");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Corrupt, Effect::None));
    assert_eq!(world.store.contents.lock().records, before);
}

#[tokio::test]
async fn a_value_that_overfills_its_record_is_refused_and_changes_nothing() {
    let mut store = Memory::exact();
    store.options.record_bytes_max = 2_000;
    let world = World::of(store);
    let client = world.client().await;
    let fenced = client.facets().fenced.expect("offered");
    fenced.put(&name(), "a", &[0; 1_000], Token::FIRST).await.expect("it fits");
    let before = world.store.contents.lock().records.clone();
    let error = fenced.put(&name(), "b", &[0; 1_000], Token::LAST).await.expect_err("too large");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None));
    assert_eq!(world.store.contents.lock().records, before);
}

#[tokio::test]
async fn values_of_the_size_that_the_profile_declares_fit() {
    let mut store = Memory::exact();
    store.options.record_bytes_max = 2_000;
    let world = World::of(store);
    let client = world.client().await;
    let declared = client.profile().fenced_bytes_max.expect("a limit");
    let room = declared - (name().as_str().len() + 2) - (3 + 48);
    assert!(room > 1_700, "{room}");
    let fenced = client.facets().fenced.expect("offered");
    fenced.put(&name(), "a", &vec![0; room / 4 * 3], Token::LAST).await.expect("it fits");
}

#[tokio::test]
async fn a_collection_removes_free_records_and_keeps_held_and_foreign_ones_listed() {
    let world = World::of(Memory::exact());
    let client = world.client().await;
    let mut other = world.request();
    other.name = "other".parse().expect("a name");
    drop(client.waiter(&other).await.expect("queued"));
    let released = granted(client.acquire(&other).await).expect("free");
    client.release(&ReleaseRequest::new(released.claim(), world.clock.now())).await.expect("released");
    world.clock.advance(TTL);
    world.try_once().await.expect("free");
    world.store.contents.lock().records.insert("lease/foreign".to_owned(), ("1".to_owned(), b"x".to_vec()));
    assert_eq!(client.facets().admin.expect("offered").collect_garbage().await.expect("collected"), 1);
    let keys: Vec<_> = world.store.contents.lock().records.keys().cloned().collect();
    assert_eq!(keys, ["lease/foreign", "lease/job", "meta"]);
    let listed = client.facets().admin.expect("offered").list("", &Page::first()).await.expect("listed");
    let listed: Vec<_> = listed.iter().map(|seen| (seen.name.as_str(), seen.free_in)).collect();
    assert_eq!(listed, [("foreign", Some(Duration::MAX)), ("job", Some(TTL))]);
}

#[tokio::test]
async fn a_missing_table_is_prepared_at_connect_only_on_request() {
    for prepares in [false, true] {
        let mut world = World::of(Memory::exact());
        world.store.options.prepares_on_connect = prepares;
        world.store.contents.lock().lacks_table = true;
        assert_eq!(world.store.connect(world.watchdog.context(), None).await.is_ok(), prepares);
    }
}

#[tokio::test]
async fn a_cached_floor_or_seal_that_is_out_of_date_decides_nothing() {
    let world = World::of(Memory::coarse());
    let (client, other) = (world.client().await, world.client().await);
    let raise =
        async |floor| other.facets().admin.expect("offered").raise_floor(None, floor).await.expect("raised");
    for epoch in [1, 2] {
        let floor = Token::from_parts(epoch, 1).expect("a token");
        raise(floor).await;
        assert!(granted(client.acquire(&world.request()).await).expect("free").token > floor);
        world.clock.advance(TTL);
        raise(Token::from_parts(epoch, Token::NATIVE_MAX).expect("a seal")).await;
        let error = client.acquire(&world.request()).await.expect_err("sealed");
        assert_eq!(error.kind(), ErrorKind::TokenRegression);
    }
}

#[tokio::test]
async fn a_retry_does_not_return_a_token_that_was_made_from_an_outdated_floor() {
    let world = World::of(Memory::coarse());
    let (client, other, request) = (world.client().await, world.client().await, world.request());
    let floor = Token::from_parts(0, Token::NATIVE_MAX - 100).expect("a token");
    other.facets().admin.expect("offered").raise_floor(None, floor).await.expect("raised");
    world.store.contents.lock().lose_reply.insert("lease/job".to_owned());
    assert_eq!(client.acquire(&request).await.expect_err("no reply").effect(), Effect::Unknown);
    assert!(granted(client.acquire(&request).await).expect("its own").token > floor);

    // A token that was returned stays, whichever client asks again.
    for (name, again) in [("a", &client), ("b", &other)] {
        let mut request = world.request();
        request.name = name.parse().expect("a name");
        let token = granted(client.acquire(&request).await).expect("free").token;
        other.facets().admin.expect("offered").raise_floor(None, token).await.expect("raised");
        assert_eq!(granted(again.acquire(&request).await).expect("its own").token, token);
    }
}

#[tokio::test]
async fn a_quorum_refuses_record_stores() {
    let world = World::of(Memory::exact());
    let mut nodes: Vec<Arc<dyn LeaseBackend>> = Vec::new();
    for _ in 0..3 {
        nodes.push(Arc::new(
            Memory::exact().connect(world.watchdog.context(), None).await.expect("connected"),
        ));
    }
    let error = QuorumBackend::connect(nodes, TTL, world.watchdog.context()).await.expect_err("refused");
    assert_eq!(error.kind(), ErrorKind::Unsupported);
}
