//! Requests and connections on a store that reads one key per request, over a slow or broken link.

use futures_util::future::{Either, join_all, select};
use leasehold_core::{Contention, RenewAnswer, Renewal};

use super::*;

const OP_TIMEOUT: Duration = Duration::from_secs(2);

impl World {
    fn unqueued() -> Self {
        let mut store = Memory::coarse();
        store.options.has_queue = false;
        World::of(store)
    }

    fn request_for(&self, name: impl std::fmt::Display) -> AcquireRequest {
        let mut request = self.request();
        request.name = name.to_string().parse().expect("a name");
        request
    }

    /// Each request advances the clock, even if it is concurrent with others.
    fn slow_down(&self, latency: Duration) {
        let clock = self.clock.clone();
        self.store.contents.lock().during_request = Some(Box::new(move |_| clock.advance(latency)));
    }

    /// Advances the clock by `step` at a time, until the store's contents are as expected.
    async fn until(&self, step: Duration, is_reached: impl Fn(&Contents) -> bool) {
        for _ in 0..30_000 {
            if is_reached(&self.store.contents.lock()) {
                return;
            }
            self.clock.advance(step);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        panic!("the store never got there");
    }
}

#[tokio::test]
async fn an_acquire_takes_three_requests_and_a_renewal_and_a_release_two() {
    let world = World::unqueued();
    let client = world.client().await;
    let since_last = || std::mem::take(&mut world.store.contents.lock().requests);
    since_last();
    let grant = granted(client.acquire(&world.request()).await).expect("free");
    assert_eq!(since_last(), 3);
    client.renew(&[Renewal::new(grant.claim(), TTL, world.clock.now())]).await.remove(0).expect("renewed");
    assert_eq!(since_last(), 2);
    client.release(&ReleaseRequest::new(grant.claim(), world.clock.now())).await.expect("released");
    assert_eq!(since_last(), 2);
}

#[tokio::test]
async fn the_release_of_a_brief_hold_takes_one_request_and_keeps_the_token() {
    for (held, requests) in [(Duration::from_millis(999), 1), (Duration::from_secs(1), 2)] {
        let world = World::unqueued();
        let client = world.client().await;
        let grant = granted(client.acquire(&world.request()).await).expect("free");
        world.clock.advance(held);
        world.store.contents.lock().requests = 0;
        client.release(&ReleaseRequest::new(grant.claim(), world.clock.now())).await.expect("released");
        assert_eq!(world.store.contents.lock().requests, requests);
        let seen = world.client().await.inspect(&name()).await.expect("readable");
        assert_eq!((seen.free_in, seen.token_floor), (None, Some(grant.token)));
    }
}

#[tokio::test]
async fn batches_and_scans_outlast_the_timeout_while_the_store_answers() {
    let world = World::unqueued();
    let (client, mut renewals) = (world.client().await, Vec::new());
    for name in 0..16 {
        let grant = granted(client.acquire(&world.request_for(name)).await).expect("free");
        renewals.push(Renewal::new(grant.claim(), TTL, world.clock.now()));
    }
    world.slow_down(OP_TIMEOUT / 10);
    let answers = client.renew(&renewals).await;
    assert!(answers.iter().all(|answer| matches!(answer, Ok(RenewAnswer::Renewed { .. }))), "{answers:?}");
    let admin = client.facets().admin.expect("offered");
    assert_eq!(admin.list("", &Page::first()).await.expect("listed").len(), 16);
    world.clock.advance(TTL);
    assert_eq!(admin.collect_garbage().await.expect("collected"), 16);
}

#[tokio::test]
async fn polls_leave_connections_for_other_calls() {
    let mut world = World::unqueued();
    world.store.options.op_timeout = Duration::from_secs(3600);
    let client = world.client().await;
    world.store.contents.lock().silent_key = Some("lease/job");
    let waits = (0..8).map(async |_| {
        let mut waiter = client.waiter(&world.request()).await.expect("a waiter");
        waiter.wait(&Contention::new(None, Some(Duration::from_secs(3600)))).await;
    });
    let other = async {
        world.until(Duration::from_millis(100), |contents| contents.unanswered >= 2).await;
        let request = world.request_for("other");
        let attempt = tokio::time::timeout(Duration::from_secs(30), client.acquire(&request)).await;
        granted(attempt.expect("a connection is left")).expect("free");
    };
    assert!(matches!(select(Box::pin(join_all(waits)), Box::pin(other)).await, Either::Right(_)));
    assert_eq!(world.store.contents.lock().unanswered, 2);
}

#[tokio::test]
async fn a_call_that_keeps_conflicting_pauses() {
    const LATENCY: Duration = Duration::from_millis(10);
    let world = World::unqueued();
    let (client, clock) = (world.client().await, world.clock.clone());
    world.store.contents.lock().during_request = Some(Box::new(move |contents| {
        clock.advance(LATENCY);
        put(contents, "values/job", r#"{"values":{}}"#);
        contents.records.get_mut("values/job").expect("planted").0 = contents.requests.to_string();
    }));
    let name = name();
    let advance = client.facets().fenced.expect("offered").advance(&name, Token::FIRST);
    // Too slow to use up the timeout unless the call waits for it.
    let Either::Left((result, _)) = select(advance, Box::pin(world.until(LATENCY / 10, |_| false))).await
    else {
        unreachable!("the clock is advanced for ever")
    };
    assert_eq!(result.expect_err("always overtaken").kind(), ErrorKind::Timeout);
    let requests = world.store.contents.lock().requests;
    assert!(requests < 100, "{requests} requests, of the 200 that fit without a pause");
}

#[tokio::test]
async fn a_call_that_keeps_conflicting_times_out_on_a_single_connection() {
    let mut world = World::of(Memory::coarse());
    world.store.options.connections = 1;
    let (client, clock, request) = (world.client().await, world.clock.clone(), world.request());
    world.store.contents.lock().during_request = Some(Box::new(move |contents| {
        clock.advance(OP_TIMEOUT / 5);
        if contents.requests < 100 {
            put(contents, "lease/job", r#"{"ttl_ns":0,"stamp_us":0,"acquired_unix_ms":0,"info":""}"#);
            contents.records.get_mut("lease/job").expect("planted").0 = contents.requests.to_string();
        }
    }));
    let ticking = Box::pin(world.until(Duration::from_millis(1), |_| false));
    let Either::Left((result, _)) = select(client.acquire(&request), ticking).await else {
        unreachable!("the clock is advanced for ever")
    };
    assert_eq!(result.expect_err("always overtaken").kind(), ErrorKind::Timeout);
}

#[tokio::test]
async fn one_timeout_discards_all_connections_that_were_dropped_silently() {
    let world = World::unqueued();
    let client = world.client().await;
    world.slow_down(Duration::ZERO);
    let names = [name(), name(), name(), name()];
    client.facets().observe.expect("offered").inspect_many(&names).await.expect("inspected");
    world.store.contents.lock().generation += 1;
    let (first, ()) = tokio::join!(client.inspect(&names[0]), async {
        world.until(Duration::ZERO, |contents| contents.unanswered == 1).await;
        world.clock.advance(OP_TIMEOUT);
    });
    assert_eq!(first.expect_err("silent").kind(), ErrorKind::Timeout);
    let second = tokio::time::timeout(Duration::from_secs(30), client.inspect(&names[0])).await;
    second.expect("a new connection").expect("inspected");
}

#[tokio::test]
async fn watches_of_single_keys_are_limited_and_end_when_unused() {
    let open = |contents: &Contents| contents.watchers.iter().filter(|watcher| !watcher.is_closed()).count();
    let mut world = World::unqueued();
    world.store.options.key_watches = 2;
    let (client, mut waiters) = (world.client().await, Vec::new());
    for name in ["a", "a", "b", "c"] {
        waiters.push(client.waiter(&world.request_for(name)).await.expect("a waiter"));
    }
    world.until(Duration::ZERO, |contents| open(contents) == 2).await;
    drop(waiters);
    world.until(Duration::from_secs(1), |contents| open(contents) == 0).await;
    assert_eq!(world.store.contents.lock().watchers.len(), 2);

    let mut request = world.request();
    request.store_ttl = Duration::from_secs(3600);
    granted(client.acquire(&request).await).expect("free");
    world.until(Duration::from_millis(100), |contents| open(contents) == 1).await;
    // Its holder never releases.
    world.until(Duration::from_secs(600), |contents| open(contents) == 0).await;
}
