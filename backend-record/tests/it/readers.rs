//! The readers in a lease record, and what a client of 0.1.3 makes of them.

use leasehold_core::{
    ForceRelease, HolderInfo, LostCause, Mode, Released, RenewAnswer, Renewal, queue_ticket,
};
use serde_json::{Value, json};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_nanos(1);
const COLLECTED: u64 = Token::NATIVE_MAX - 100;

impl World {
    fn shared(&self, ttl: Duration) -> AcquireRequest {
        let mut request = self.request();
        (request.mode, request.store_ttl) = (Mode::Shared, ttl);
        request
    }

    async fn read(&self, client: &RecordBackend, ttl: Duration) -> Grant {
        granted(client.acquire(&self.shared(ttl)).await).expect("admitted")
    }

    async fn try_renew(&self, client: &RecordBackend, grant: &Grant) -> RenewAnswer {
        let renewal = Renewal::new(grant.claim(), grant.ttl, self.clock.now());
        client.renew(&[renewal]).await.remove(0).expect("an answer")
    }

    async fn release(&self, client: &RecordBackend, grant: &Grant) -> Released {
        client.release(&ReleaseRequest::new(grant.claim(), self.clock.now())).await.expect("an answer")
    }

    fn edit(&self, key: &str, change: impl FnOnce(&mut Value)) {
        let mut contents = self.store.contents.lock();
        let (_, bytes) = contents.records.get_mut(key).expect("written");
        let mut record: Value = serde_json::from_slice(bytes).expect("JSON");
        change(&mut record["data"]);
        *bytes = record.to_string().into_bytes();
    }
}

async fn holders(client: &RecordBackend) -> usize {
    client.inspect(&name()).await.expect("readable").holders.len()
}

fn seal(contents: &mut Contents) {
    put(contents, "meta", &format!(r#"{{"floor":"{}","epoch":0}}"#, Token::NATIVE_MAX));
}

fn collect(contents: &mut Contents) {
    put(contents, "meta", &format!(r#"{{"floor":"{COLLECTED}","collected":"{COLLECTED}","epoch":0}}"#));
}

#[tokio::test]
async fn the_writes_of_others_neither_shorten_a_reader_nor_keep_a_dead_one() {
    // At different phases of the store's second.
    for phase in 0..10 {
        let world = World::of(Memory::coarse());
        world.clock.advance(SECOND / 10 * phase);
        world.read(&world.client().await, TTL).await;
        let (watcher, lag) = (world.client().await, world.store.options.profile().expiry_lag);
        assert_eq!(holders(&watcher).await, 1);
        let brief = world.read(&world.client().await, SECOND * 5).await;
        // Each write is by a client that knows nothing but the record.
        let pass = async |pause| {
            world.clock.advance(pause);
            assert!(matches!(
                world.try_renew(&world.client().await, &brief).await,
                RenewAnswer::Renewed { .. }
            ));
            (holders(&watcher).await, holders(&world.client().await).await)
        };
        for pause in [[SECOND; 29].as_slice(), &[SECOND - TICK]].concat() {
            assert_eq!(pass(pause).await, (2, 2), "ended early in phase {phase}");
        }
        assert_eq!(pass(TICK).await.0, 1, "who has watched needs no margin");
        assert_eq!(pass(lag).await, (1, 1));
        world.release(&watcher, &brief).await;
        assert!(world.try_once().await.is_some());
    }
}

#[tokio::test]
async fn a_step_of_the_stores_clock_changes_no_readers_time() {
    for step in [3_600_000_000, -3_600_000_000] {
        let world = World::of(Memory::coarse());
        let client = world.client().await;
        world.read(&world.client().await, TTL).await;
        world.store.contents.lock().boot_us.iter_mut().for_each(|us| *us = us.saturating_add_signed(step));
        for pause in [TTL / 2, TTL / 2 - TICK, TICK] {
            world.release(&client, &world.read(&client, SECOND).await).await;
            assert!(granted(client.acquire(&world.request()).await).is_none(), "taken early after {step}");
            world.clock.advance(pause);
        }
        assert!(granted(client.acquire(&world.request()).await).is_some(), "not free after {step}");
    }
}

#[tokio::test]
async fn a_client_that_knows_no_readers_sees_a_writer_until_the_last_one_expires() {
    // The longest TTL and the latest expiry are those of one reader, and then of two.
    for (later, end) in [(SECOND * 5, TTL), (SECOND * 20, SECOND * 40)] {
        let world = World::of(Memory::coarse());
        let client = world.client().await;
        let longest = world.read(&client, TTL * 10).await;
        world.read(&client, TTL).await;
        world.clock.advance(SECOND * 20);
        let last = world.read(&client, later).await;
        world.release(&client, &longest).await;
        world.edit("lease/job", |lease| drop(lease.as_object_mut().expect("an object").remove("readers")));

        let seen = world.client().await.inspect(&name()).await.expect("readable");
        let holder = seen.holder().expect("held");
        assert_eq!((holder.token, holder.info.label(), holder.is_shared), (last.token, "readers", false));
        world.clock.advance(end - SECOND * 20 - TICK);
        for _ in 0..10 {
            assert!(world.try_once().await.is_none());
        }
        world.clock.advance(client.profile().expiry_lag);
        assert!(world.try_once().await.expect("expired").token > last.token);
    }
}

#[tokio::test]
async fn an_entry_has_its_mode_in_its_ticket() {
    let world = World::of(Memory::exact());
    let client = world.client().await;
    let writer = granted(client.acquire(&world.request()).await).expect("free");
    let (first, second, old, last) =
        (world.shared(TTL), world.shared(TTL), world.request(), world.shared(TTL));
    let _waiters =
        [client.waiter(&first).await.expect("queued"), client.waiter(&second).await.expect("queued")];
    world.edit("queue/job", |queue| {
        let known = |entry: &Value| json!({"ticket": entry["ticket"], "expires_us": entry["expires_us"]});
        let mut entries: Vec<Value> =
            queue["entries"].as_array().expect("a list").iter().map(known).collect();
        entries.push(json!({"ticket": queue_ticket(&old.owner), "expires_us": entries[0]["expires_us"]}));
        *queue = json!({"entries": entries});
    });
    world.release(&client, &writer).await;
    let readers = [client.acquire(&second).await, client.acquire(&first).await].map(granted);
    assert!(matches!(client.acquire(&last).await, Ok(Attempt::Held(seen)) if seen.is_behind_writer));
    for reader in readers {
        world.release(&client, &reader.expect("admitted in any order")).await;
    }
    assert!(granted(client.acquire(&last).await).is_none() && granted(client.acquire(&old).await).is_some());
}

#[tokio::test]
async fn readers_are_forgotten_only_once_no_delayed_renewal_can_revive_them() {
    let world = World::of(Memory::exact());
    let (client, readers) = (world.client().await, "leasehold:reader-notes/job".parse().expect("a name"));
    let token = world.read(&client, TTL).await.token;
    client.facets().fenced.expect("offered").put(&readers, "1", b"", token).await.expect("written");
    let forget = async || {
        client.facets().admin.expect("offered").forget_fenced(&readers, token).await.expect("an answer")
    };
    let version = || world.store.contents.lock().records["lease/job"].0.clone();
    assert!(!forget().await);
    let expected_by_the_renewal = version();
    world.clock.advance(TTL);
    assert!(forget().await);
    assert_ne!(version(), expected_by_the_renewal);
}

#[tokio::test]
async fn a_lone_reader_takes_a_writers_requests_and_those_for_a_fresh_floor() {
    // Each key counts. One write creates the record, and three reads follow. Without batches, the next grant also reads `meta`.
    for (store, more) in [(Memory::exact as fn() -> Memory, 4), (Memory::coarse, 5)] {
        let mut counts = Vec::new();
        for mode in [Mode::Exclusive, Mode::Shared] {
            let world = World::of(store());
            let (client, mut request) = (world.client().await, world.request());
            request.mode = mode;
            world.release(&client, &granted(client.acquire(&request).await).expect("free")).await;
            request.owner = OwnerId::random();
            let grant = granted(client.acquire(&request).await).expect("free");
            world.try_renew(&client, &grant).await;
            world.release(&client, &grant).await;
            counts.push(world.store.contents.lock().requests);
        }
        assert_eq!(counts[0] + more, counts[1]);
    }
}

#[tokio::test]
async fn a_reader_that_overlaps_a_seal_withdraws() {
    for earlier in [0, 1] {
        let world = World::of(Memory::exact());
        let client = world.client().await;
        world.release(&client, &world.read(&client, TTL).await).await;
        for _ in 0..earlier {
            world.read(&client, TTL).await;
        }
        world.store.contents.lock().before_lease_write = Some(seal);
        let error = client.acquire(&world.shared(TTL)).await.expect_err("sealed");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::TokenRegression, Effect::Unknown));
        assert_eq!(holders(&client).await, earlier);
    }
}

#[tokio::test]
async fn nobody_adopts_the_token_of_a_create_that_arrived_after_a_collection() {
    for (store, loses_reply) in [(Memory::exact(), false), (Memory::exact(), true), (Memory::coarse(), true)]
    {
        let world = World::of(store);
        let (first, second, request) = (world.client().await, world.client().await, world.shared(TTL));
        world.store.contents.lock().before_lease_write = Some(collect);
        if loses_reply {
            world.store.contents.lock().lose_reply.insert("lease/job".to_owned());
            first.acquire(&request).await.expect_err("no reply");
            assert!(world.read(&second, TTL).await.token.get() > COLLECTED);
        }
        let token = granted(first.acquire(&request).await).expect("its own").token;
        assert!(token.get() > COLLECTED);
        assert_eq!(world.read(&second, TTL).await.token, token);
    }
}

#[tokio::test]
async fn the_delayed_create_of_an_earlier_attempt_undoes_no_forced_release() {
    for mode in [Mode::Shared, Mode::Exclusive] {
        let world = World::of(Memory::exact());
        let (client, operator, mut request) = (world.client().await, world.client().await, world.request());
        request.mode = mode;
        world.store.contents.lock().lose_reply.insert("lease/job".to_owned());
        client.acquire(&request).await.expect_err("no reply");
        let delayed = world.store.contents.lock().records.remove("lease/job").expect("written");
        world.clock.advance(SECOND);
        let grant = granted(client.acquire(&request).await).expect("free");

        world.clock.advance(SECOND);
        let admin = operator.facets().admin.expect("offered");
        let force = ForceRelease::new(
            name(),
            grant.token,
            "ops",
            "rack 7",
            std::time::Duration::ZERO,
            world.clock.now(),
        );
        admin.force_release(&force).await.expect("forced");
        assert_eq!(admin.collect_garbage().await.expect("collected"), 1);
        world.store.contents.lock().records.insert("lease/job".to_owned(), delayed);

        let answer = world.try_renew(&client, &grant).await;
        assert!(matches!(answer, RenewAnswer::Lost(_)), "{mode:?}: {answer:?}");
        // A reader's create has no grant.
        let is_above =
            granted(operator.acquire(&world.shared(TTL)).await).map(|next| next.token > grant.token);
        assert_eq!(is_above, (mode == Mode::Shared).then_some(true), "its token was adopted");
    }
}

#[tokio::test]
async fn a_collection_of_other_names_keeps_no_reader_out() {
    for store in [Memory::exact(), Memory::coarse()] {
        let world = World::of(store);
        let (client, other) = (world.client().await, world.client().await);
        let first = world.read(&client, TTL).await;
        collect(&mut world.store.contents.lock());
        assert_eq!(world.read(&other, TTL).await.token, first.token);
    }
}

#[tokio::test]
async fn a_first_reader_is_served_although_each_empty_record_is_deleted() {
    fn delete(contents: &mut Contents) {
        contents.records.remove("lease/job");
        assert!(contents.requests < 50, "the reader keeps creating its record");
        contents.before_lease_write = Some(delete);
    }
    for store in [Memory::exact(), Memory::coarse()] {
        let world = World::of(store);
        let client = world.client().await;
        world.store.contents.lock().before_lease_write = Some(delete);
        world.read(&client, TTL).await;
        assert_eq!(holders(&client).await, 1);
    }
}

#[tokio::test]
async fn nobody_adopts_an_unchecked_token_of_a_released_client_after_a_collection() {
    for (field, value) in [("is_created", json!(true)), ("guessed_by", json!(7))] {
        let world = World::of(Memory::exact());
        let (client, other) = (world.client().await, world.client().await);
        let first = world.read(&client, TTL).await;
        world.edit("lease/job", |lease| lease[field] = value);
        collect(&mut world.store.contents.lock());
        assert!(granted(other.acquire(&world.shared(TTL)).await).is_none(), "{field}");
        world.try_renew(&client, &first).await;
        assert_eq!(world.read(&other, TTL).await.token, first.token, "{field}");
    }
}

#[tokio::test]
async fn a_release_stops_the_delayed_write_of_a_reader_that_it_does_not_find() {
    let world = World::of(Memory::exact());
    let client = world.client().await;
    let version = || world.store.contents.lock().records["lease/job"].0.clone();
    world.read(&client, TTL).await;
    let expired = world.read(&client, SECOND).await;
    world.clock.advance(SECOND);
    for claim in [expired.claim(), world.shared(TTL).claim()] {
        let expected_by_the_write = version();
        client.release(&ReleaseRequest::new(claim, world.clock.now())).await.expect("an answer");
        assert_ne!(version(), expected_by_the_write);
    }
    assert_eq!(client.inspect(&name()).await.expect("readable").free_in, Some(TTL - SECOND));
}

#[tokio::test]
async fn readers_that_are_forced_out_one_by_one_learn_why() {
    let world = World::of(Memory::exact());
    let client = world.client().await;
    let (stays, ended) =
        (world.read(&client, TTL).await, [world.read(&client, TTL).await, world.read(&client, TTL).await]);
    for reader in &ended {
        let mut force = ForceRelease::new(
            name(),
            reader.token,
            "ops",
            "rack 7",
            std::time::Duration::ZERO,
            world.clock.now(),
        );
        force.fingerprint = Some(reader.owner.fingerprint());
        client.facets().admin.expect("offered").force_release(&force).await.expect("forced");
        assert!(matches!(world.try_renew(&client, &stays).await, RenewAnswer::Renewed { .. }));
    }
    for reader in &ended {
        let answer = world.try_renew(&client, reader).await;
        assert!(
            matches!(&answer, RenewAnswer::Lost(LostCause::Revoked { by, .. }) if by == "ops"),
            "{answer:?}"
        );
    }
}

#[tokio::test]
async fn a_full_record_refuses_further_readers_and_keeps_its_own() {
    let mut store = Memory::exact();
    store.options.record_bytes_max = 8_000;
    let world = World::of(store);
    let (client, mut readers) = (world.client().await, Vec::new());
    let error = loop {
        let mut request = world.shared(TTL);
        request.holder_info = HolderInfo::new("\"".repeat(100), [("k", "v")]).expect("legal");
        match client.acquire(&request).await {
            Err(error) => break error,
            attempt => readers.push(granted(attempt).expect("admitted")),
        }
    };
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::None));
    assert!(error.message().contains("too many readers") && readers.len() > 5, "{error}");
    assert!(matches!(world.try_renew(&client, &readers[0]).await, RenewAnswer::Renewed { .. }));
    world.release(&client, &readers[0]).await;
    world.read(&client, TTL).await;
}

#[tokio::test]
async fn a_posted_renewal_is_carried_only_for_the_countdown_that_it_names_and_until_it_lapses() {
    for (change, delay, left) in [
        ("none", SECOND, Some(TTL - SECOND)),
        ("none", SECOND * 6, Some(TTL - SECOND * 16)),
        ("shortened", SECOND, Some(SECOND * 4)),
        ("released", SECOND, None),
    ] {
        let world = World::of(Memory::exact());
        let (poster, carrier) = (world.client().await, world.client().await);
        let (mut posted, other) = (world.read(&poster, TTL).await, world.read(&carrier, TTL).await);
        let mut entry = Value::Null;
        world.edit("lease/job", |lease| entry = lease["readers"][0].clone());
        world.clock.advance(SECOND * 10);
        let stamp_us = entry["stamp_us"].as_u64().expect("a stamp") + 10_000_000;
        let ticket = format!("{}/{}/7/{stamp_us}", queue_ticket(&posted.owner), entry["start_id"]);
        let mailbox = json!({"entries": [{"ticket": ticket, "expires_us": stamp_us + 5_000_000}]});
        put(&mut world.store.contents.lock(), "queue/leasehold:renewals-3/job", &mailbox.to_string());
        posted.ttl = SECOND * 5;
        match change {
            "shortened" => drop(world.try_renew(&poster, &posted).await),
            "released" => drop(world.release(&poster, &posted).await),
            _ => {}
        }
        world.clock.advance(delay);
        world.try_renew(&carrier, &other).await;
        world.release(&carrier, &other).await;

        let observer = world.client().await;
        let free_in = observer.inspect(&name()).await.expect("readable").free_in;
        assert_eq!(free_in.map(|it| it.as_secs()), left.map(|it| it.as_secs()), "{change}, after {delay:?}");
        world.clock.advance(TTL * 2);
        observer.facets().admin.expect("offered").collect_garbage().await.expect("collected");
        assert_eq!(Vec::from_iter(world.store.contents.lock().records.keys()), ["meta"]);
    }
}
