//! Nothing stays for ever: keys that nobody holds, waiters that sleep, leases, streams and connections.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    Attempt, Contention, Effect, ErrorKind, LeaseBackend, ReleaseRequest, Released, RenewAnswer, Renewal,
    Waiter, Watchdog,
};
use leasehold_etcd::{EtcdBackend, Secret};
use leasehold_testkit::etcd::EtcdOptions;
use leasehold_testkit::proxy::{Action, Ending, Framing, Proxy, When};

use crate::scenarios::{self, RECORD, SOON};
use crate::support::*;

/// Long enough for a shared lease of this ttl to be looked through: once in a quarter of it, with a keep-alive.
const MIDDLE: Duration = Duration::from_secs(4);

/// I7: the first attempt of an owner arrives after its second was answered and released.
#[tokio::test]
async fn a_late_first_attempt_is_refused_whatever_the_second_was_told() {
    scenarios::late_first_attempt().await;
}

/// I9: a watch that broke goes on from where it was.
#[tokio::test]
async fn a_release_is_told_that_falls_into_a_break_of_the_watch() {
    scenarios::release_while_the_watch_is_broken().await;
}

/// Returns how long it takes until a key is gone. Meanwhile `keep` is done twice in a quarter of the ttl, which is when the
/// janitor looks.
async fn gone(end: impl Future<Output = ()>, mut keep: impl AsyncFnMut()) -> Duration {
    let started = now();
    let keeping = async {
        while now() < started + MIDDLE * 4 {
            keep().await;
            // The time between two keep-alives, and no wait for the end: that is an event.
            tokio::time::sleep(MIDDLE / 8).await;
        }
    };
    tokio::select! {
        () = end => now().since(started),
        () = keeping => panic!("the key is still there"),
    }
}

/// Puts a key `n` of a strange owner on the shared lease of `held`, as a late attempt would.
fn stray(fixture: &Fixture, held: &leasehold_core::Grant) {
    stray_on(fixture, held, &fixture.leases().pop().expect("one lease"));
}

/// The same on any lease, with a record like that of `held`.
fn stray_on(fixture: &Fixture, held: &leasehold_core::Grant, lease: &str) {
    let record = fixture.server.must(["get", "--print-value-only", &key(held.name.as_str())]);
    let stray = record.replace(&held.owner.to_hex(), &leasehold_core::OwnerId::random().to_hex());
    // etcdctl cuts off one line end, and adds one when it prints.
    let stray = stray.strip_suffix('\n').unwrap_or(&stray);
    fixture.server.must(["put", &format!("--lease={lease}"), &key("n"), stray]);
}

/// A key of an owner that nobody here knows of, on a shared lease that its neighbour keeps alive: found, and deleted; the
/// neighbour goes on.
#[tokio::test]
async fn a_key_that_nobody_holds_is_found_and_deleted() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let neighbour = grant(&fixture.backend, "neighbour", MIDDLE).await;
    let end = end_of(&fixture.server, key("n")).await;
    stray(&fixture, &neighbour);
    let seen = rival.inspect(&name("n")).await.expect("a look");
    assert!(seen.holder().is_some(), "the danger: a record that all others take for a grant");
    // Without a janitor it stays as long as the neighbour is renewed.
    let took = gone(end, async || {
        let answer = try_renew(&fixture.backend, &neighbour).await;
        assert!(!matches!(answer, Ok(RenewAnswer::Lost(_))), "{answer:?}");
    })
    .await;
    println!("deleted after {took:?}");
    let seen = rival.inspect(&name("neighbour")).await.expect("a look");
    assert_eq!(seen.holder().map(|holder| holder.token), Some(neighbour.token));
}

/// The same where nothing is held for longer than a moment: a process of short grants renews nothing, and keeps its shared
/// lease alive by its acquires.
#[tokio::test]
async fn a_process_of_short_grants_keeps_no_stray_key() {
    let fixture = Fixture::new().await;
    let short = grant(&fixture.backend, "short", MIDDLE).await;
    let end = end_of(&fixture.server, key("n")).await;
    stray(&fixture, &short);
    let (calls, lease) = (fixture.backend.counters().0, fixture.leases());
    release(&fixture.backend, &short).await;
    let took = gone(end, async || {
        let held = grant(&fixture.backend, "short", MIDDLE).await;
        release(&fixture.backend, &held).await;
    })
    .await;
    println!("deleted after {took:?} and {} calls", fixture.backend.counters().0 - calls);
    assert_eq!(fixture.leases(), lease, "the danger: its lease is kept alive");
}

/// The same where nothing is held at all: a process that only waits keeps the lease of its place alive.
#[tokio::test]
async fn a_process_that_waits_keeps_no_stray_key() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let busy = grant(&rival, "busy", TTL).await;
    let theirs = fixture.leases();
    let wanted = request("busy", MIDDLE);
    let mut waiter = fixture.backend.waiter(&wanted).await.expect("a waiter");
    let waiting = async {
        while let Attempt::Held(seen) = attempt(&fixture.backend, &wanted).await {
            waiter.wait(&seen).await;
        }
    };
    let looking = async {
        let ours = async || fixture.leases().into_iter().find(|lease| !theirs.contains(lease));
        let (lease, _) = until("a place in the line", SOON, ours).await;
        let end = end_of(&fixture.server, key("n")).await;
        stray_on(&fixture, &busy, &lease);
        gone(end, async || drop(renew(&rival, &busy).await)).await
    };
    tokio::select! {
        took = looking => println!("deleted after {took:?}"),
        () = waiting => panic!("two holders"),
    }
}

/// The janitor leaves alone what somebody holds, asks for, or moves: under its eyes all the time.
#[tokio::test]
async fn the_janitor_deletes_nothing_that_is_held() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let neighbour = grant(&fixture.backend, "neighbour", SHORT).await;
    // Slow answers: much is under way whenever the janitor comes.
    let way = leasehold_testkit::proxy::Direction::ToClient;
    fixture.proxy.latency(way, Duration::from_millis(20), Duration::from_millis(20));
    let started = now();
    let mut rounds = 0_u32;
    while now() < started + SHORT * 3 {
        let mine = grant(&fixture.backend, "n", SHORT).await;
        let longer = Renewal::new(mine.claim(), MIDDLE, now());
        let back = Renewal::new(mine.claim(), SHORT, now());
        for renewal in [longer, back] {
            let answers =
                fixture.backend.renew(&[renewal, Renewal::new(neighbour.claim(), SHORT, now())]).await;
            for answer in answers {
                assert!(matches!(answer, Ok(RenewAnswer::Renewed { .. })), "{answer:?}");
            }
        }
        let seen = rival.inspect(&name("n")).await.expect("a look");
        assert_eq!(seen.holder().map(|holder| holder.token), Some(mine.token), "deleted in round {rounds}");
        release(&fixture.backend, &mine).await;
        rounds += 1;
    }
    println!("{rounds} rounds");
    assert!(rounds >= 5, "too few rounds to mean anything: {rounds}");
}

/// I11: a grant that was moved to another lease, by a request whose answer was lost, ends in time all the same.
#[tokio::test]
async fn a_grant_whose_move_had_no_answer_ends_in_time() {
    let fixture = Fixture::new().await;
    // Keeps the lease alive that the key moves to.
    let neighbour = grant(&fixture.backend, "neighbour", MIDDLE).await;
    let held = grant(&fixture.backend, "n", SHORT).await;
    let end = end_of(&fixture.server, key("n")).await;
    let lost = fixture
        .proxy
        .once(When::reply_to_request().containing(key("n")).containing(RECORD), Action::Lose(Ending::Reset));
    let answer = fixture.backend.renew(&[Renewal::new(held.claim(), MIDDLE, now())]).await.remove(0);
    let error = answer.expect_err("no answer");
    assert_eq!((error.effect(), lost.hits()), (Effect::Unknown, 1), "{error}");
    let took = gone(end, async || {
        let answer = try_renew(&fixture.backend, &neighbour).await;
        assert!(!matches!(answer, Ok(RenewAnswer::Lost(_))), "{answer:?}");
    })
    .await;
    println!("free after {took:?}");
    assert!(took < MIDDLE * 2 + Duration::from_secs(2), "{took:?}");
}

/// The old expiry passes before the answer to a move is read. The key is deleted, so the move must not count.
#[tokio::test]
async fn a_move_that_the_old_expiry_overtakes_renews_nothing() {
    let fixture = Fixture::with(EtcdOptions::new(), |config| config.op_timeout = TTL).await;
    let end = end_of(&fixture.server, key("n")).await;
    let held = grant(&fixture.backend, "n", Duration::from_secs(4)).await;
    let reply =
        fixture.proxy.once(When::reply_to_request().containing(key("n")).containing(RECORD), Action::Hold);
    let renewals = [Renewal::new(held.claim(), TTL, now())];
    let mut moving = fixture.backend.renew(&renewals);
    tokio::select! {
        () = reply.hit() => reply.release(),
        early = &mut moving => panic!("the danger is a move under way: {early:?}"),
    }
    tokio::time::timeout(TTL, end).await.expect("deleted at the old expiry");
    let answer = moving.await.remove(0);
    assert!(matches!(answer, Ok(RenewAnswer::Lost(_))), "two holders are possible: {answer:?}");
}

/// A release of an owner with an attempt of unknown outcome, while the database is full: the key goes, though no
/// tombstone can be written.
#[tokio::test]
async fn a_full_database_keeps_no_key_of_a_released_owner() {
    let fixture = Fixture::with(EtcdOptions::new().arg("--quota-backend-bytes=400000"), |_| {}).await;
    let asking = request("n", TTL);
    grant(&fixture.backend, "warm", TTL).await;
    let lost = fixture.proxy.once(When::reply_to_request().containing(key("n")), Action::Lose(Ending::Reset));
    try_attempt(&fixture.backend, &asking).await.expect_err("no answer");
    assert!(lost.hits() == 1 && fixture.has(&key("n")), "the danger: granted, and nobody knows");
    let filler = "x".repeat(100_000);
    until("the alarm", SOON, async || fixture.server.ctl(["put", "filler", &filler]).is_err().then_some(()))
        .await;
    let (answer, _) = until("a release", SOON, async || {
        fixture.backend.release(&ReleaseRequest::new(asking.claim(), now())).await.ok()
    })
    .await;
    assert!(!fixture.has(&key("n")), "{answer:?}");
    assert!(matches!(answer, Released::Released), "{answer:?}");
}

/// The same where the right to write tombstones was taken away. The name is free, or kept as it was asked for; and the
/// error does not claim that nothing was done.
#[tokio::test]
async fn a_refused_tombstone_keeps_no_key_of_a_released_owner() {
    const PASSWORD: &str = "a password";
    let server = with_logins().start().expect("apt-get install etcd-server etcd-client");
    server.add_user("app", PASSWORD, "leasehold/");
    server.enable_auth();
    let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let watchdog = Watchdog::start().expect("a watchdog");
    let mut config = config(proxy.addr());
    (config.user, config.password) = (Some("app".to_owned()), Some(Secret::new(PASSWORD)));
    let backend = EtcdBackend::connect(config, watchdog.context()).await.expect("let in");
    grant(&backend, "warm", TTL).await;
    let mut endings = Vec::new();
    for (text, keep_for) in [("free", Duration::ZERO), ("kept", TTL)] {
        let asking = request(text, TTL);
        let lost = proxy.once(When::reply_to_request().containing(key(text)), Action::Lose(Ending::Reset));
        try_attempt(&backend, &asking).await.expect_err("no answer");
        let look = async || backend.inspect(&asking.name).await.ok();
        let (seen, _) = until("the connection is back", SOON, look).await;
        assert!(lost.hits() == 1 && seen.holder().is_some(), "the danger: granted, and nobody knows");
        let mut ending = ReleaseRequest::new(asking.claim(), now());
        ending.keep_for = keep_for;
        endings.push(ending);
    }
    // Tombstones may be read, and everything behind them written; only then is the whole taken away.
    let role = |args: &[&str]| server.must([&["role"], args].concat());
    role(&["grant-permission", "app", "read", "leasehold/gone/", "leasehold/gone0"]);
    role(&["grant-permission", "app", "readwrite", "leasehold/gone0", "leasehold0"]);
    role(&["revoke-permission", "app", "leasehold/", "leasehold0"]);
    for ending in &endings {
        let error = backend.release(ending).await.expect_err("no tombstone");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::PermissionDenied, Effect::Unknown), "{error}");
        let seen = backend.inspect(&ending.claim.name).await.expect("a look");
        assert!(seen.holders.is_empty(), "{seen:?}");
        assert_eq!(seen.free_in.is_some(), !ending.keep_for.is_zero(), "{seen:?}");
    }
    role(&["grant-permission", "app", "--prefix=true", "readwrite", "leasehold/"]);
    for ending in &endings {
        let answer = backend.release(ending).await.expect("the right is back");
        assert!(matches!(answer, Released::AlreadyReleased), "{answer:?}");
    }
    let tombstones = server.must(["get", "--keys-only", "--prefix", "leasehold/gone/"]);
    assert_eq!(tombstones.split_whitespace().count(), endings.len(), "{tombstones}");
}

/// Compacts every revision that a waiter has seen, and some more.
fn compact(fixture: &Fixture) {
    for n in 0..5 {
        fixture.server.must(["put", "elsewhere", &n.to_string()]);
    }
    let said = fixture.server.must(["get", "elsewhere", "-w", "fields"]);
    let revision = said.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).expect("a revision");
    fixture.server.must(["compact", revision]);
}

/// I9: what a waiter has not seen was compacted, and the holder has let go meanwhile: told at once.
#[tokio::test]
async fn a_watch_that_begins_anew_has_its_caller_look() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    let asking = request("n", TTL);
    let mut waiter = fixture.backend.waiter(&asking).await.expect("a waiter");
    let seen = refusal(&fixture.backend, "n", TTL).await;
    assert!(seen.remaining > Some(TTL / 2), "{seen:?}");
    scenarios::wait_while(&mut *waiter, &seen, || fixture.proxy.reset()).await;
    release(&rival, &held).await;
    compact(&fixture);
    until("the connection is back", SOON, async || fixture.backend.inspect(&name("n")).await.ok()).await;
    let started = now();
    tokio::time::timeout(SOON, waiter.wait(&seen)).await.expect("it returns");
    let took = now().since(started);
    // A waiter sleeps for 2.5 s at least before it looks by itself.
    assert!(took < Duration::from_secs(2), "it slept: {took:?}");
    granted(&fixture.backend, &asking).await;
}

/// I9: the holder lets go after the look that a compaction caused, and before the next watch begins.
#[tokio::test]
async fn a_release_between_a_compacted_watch_and_the_next_is_told() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    let mut waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("a waiter");
    let seen = refusal(&fixture.backend, "n", TTL).await;
    scenarios::wait_while(&mut *waiter, &seen, || fixture.proxy.reset()).await;
    compact(&fixture);
    until("the connection is back", SOON, async || fixture.backend.inspect(&name("n")).await.ok()).await;
    tokio::time::timeout(SOON, waiter.wait(&seen)).await.expect("the compaction is told");
    let seen = refusal(&fixture.backend, "n", TTL).await;
    release(&rival, &held).await;
    // A waiter sleeps for 2.5 s at least before it looks by itself.
    let told = tokio::time::timeout(Duration::from_secs(2), waiter.wait(&seen)).await;
    assert!(told.is_ok(), "it slept through the release");
}

/// I9: a waiter looks every few seconds, whatever its watch does.
#[tokio::test]
async fn a_waiter_looks_every_few_seconds() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    grant(&rival, "n", TTL).await;
    let mut waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("a waiter");
    let seen = refusal(&fixture.backend, "n", TTL).await;
    let started = now();
    // 5 s at most; without a look of its own it sleeps until the holder's end.
    scenarios::wait_while(&mut *waiter, &seen, || fixture.proxy.black_hole()).await;
    assert!(now().since(started) < Duration::from_secs(8), "it does not look by itself");
    println!("looked after {:?}", now().since(started));
}

/// I10: what ended is forgotten: ttl classes, etcd leases, and their streams.
#[tokio::test]
async fn ended_leases_leave_no_class_no_lease_and_no_stream() {
    let fixture = Fixture::new().await;
    const TTLS: u64 = 20;
    let mut held = Vec::new();
    for n in 0..TTLS {
        let ttl = Duration::from_secs(2 + n % 8) + Duration::from_secs(n / 8 * 8);
        let grant = grant(&fixture.backend, &format!("n{n}"), ttl).await;
        renew(&fixture.backend, &grant).await;
        held.push(grant);
    }
    let (classes, chunks, streams, _) = fixture.backend.sizes();
    assert!(classes >= 15 && chunks >= 15 && streams >= 15, "the danger: {classes} {chunks} {streams}");
    for grant in &held {
        release(&fixture.backend, grant).await;
    }
    let longest = held.iter().map(|grant| grant.ttl).max().expect("some");
    let (_, took) =
        until("the streams are closed", SOON, async || (fixture.backend.sizes().2 == 0).then_some(())).await;
    println!("streams closed after {took:?}");
    let (_, took) = until("all is forgotten", longest + SOON, async || {
        let (classes, chunks, ..) = fixture.backend.sizes();
        (classes == 0 && chunks == 0).then_some(())
    })
    .await;
    println!("forgotten after {took:?}");
}

/// One stall does not make every later acquire dearer.
#[tokio::test]
async fn a_pair_is_two_calls_again_after_a_stall() {
    let fixture = Fixture::new().await;
    grant(&fixture.backend, "warm", TTL).await;
    let before = fixture.backend.counters().1;
    fixture.server.freeze();
    let stalled = try_attempt(&fixture.backend, &request("n", TTL)).await;
    assert!(stalled.is_err(), "{stalled:?}");
    fixture.server.thaw();
    until("another connection", SOON, async || {
        let answer = try_attempt(&fixture.backend, &request("m", TTL)).await;
        (answer.is_ok() && fixture.backend.counters().1 > before).then_some(())
    })
    .await;
    until("a pair is two calls", SOON, async || {
        let before = fixture.backend.counters().0;
        let held = grant(&fixture.backend, "pair", TTL).await;
        release(&fixture.backend, &held).await;
        (fixture.backend.counters().0 - before == 2).then_some(())
    })
    .await;
}

/// As many connections as a backend has that is called now and then.
async fn one_connection(fixture: &Fixture) {
    let is_one = async || (fixture.proxy.connections() == 1).then_some(());
    until("one connection", SOON, is_one).await;
}

async fn pairs(fixture: &Fixture, count: u64) {
    for _ in 0..count {
        let held = grant(&fixture.backend, "n", TTL).await;
        release(&fixture.backend, &held).await;
    }
}

/// A runtime that calls often has a connection of its own, so that its pairs wake no other thread. It is closed with that
/// runtime, and the others go on.
#[test]
fn a_busy_runtime_wakes_no_other_thread() {
    const PAIRS: u64 = 50;
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).enable_all().build().expect("a runtime")
    };
    let (idle, busy) = (runtime(), runtime());
    let fixture = idle.block_on(Fixture::new());
    idle.block_on(async {
        pairs(&fixture, 1).await;
        one_connection(&fixture).await;
    });
    busy.block_on(async {
        let io = fixture.watchdog.context().io().metrics();
        let quiet = async || {
            let before = io.worker_park_count(0);
            pairs(&fixture, PAIRS).await;
            // Now and then that thread has work of its own.
            Some(io.worker_park_count(0) - before).filter(|woken| *woken < PAIRS / 5)
        };
        let (woken, took) = until("pairs leave the I/O thread asleep", SOON, quiet).await;
        println!("{PAIRS} pairs woke it {woken} times, after {took:?}");
        // One that a stall cost may still be closing.
        let is_one_more = async || (fixture.proxy.connections() == 2).then_some(());
        until("one more connection, for all of them", SOON, is_one_more).await;
    });
    drop(busy);
    idle.block_on(async {
        one_connection(&fixture).await;
        pairs(&fixture, 1).await;
    });
}

/// Calls until this runtime has a connection of its own, and uses it.
async fn own_connection(fixture: &Fixture) {
    one_connection(fixture).await;
    let is_there = async || {
        pairs(fixture, 1).await;
        (fixture.proxy.connections() == 2).then_some(())
    };
    until("a connection of its own", SOON, is_there).await;
    // It is used as soon as the member has answered there.
    pairs(fixture, 20).await;
}

/// The connection of a runtime hangs: a call that was sent over it is answered over another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_call_outlives_the_connection_of_its_runtime() {
    let fixture = Fixture::new().await;
    own_connection(&fixture).await;
    let rule = fixture.proxy.once(When::reply_to_request().containing(RECORD), Action::Lose(Ending::Hang));
    let started = now();
    // Each of its calls has to be answered within its time limit.
    pairs(&fixture, 1).await;
    println!("answered after {:?}", now().since(started));
    assert_eq!(rule.hits(), 1, "the danger: an answer was lost");
}

/// The connection that keeps leases alive hangs, while that of a busy runtime answers: it is left all the same.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_busy_runtime_hides_no_connection_that_hangs() {
    let fixture = Fixture::with(EtcdOptions::new(), |config| config.op_timeout = SOON).await;
    own_connection(&fixture).await;
    let looked = When::reply_to_request().containing(key("looked"));
    let rule = fixture.proxy.once(looked, Action::Lose(Ending::Hang));
    let backend = fixture.backend.clone();
    let looking = async move { backend.inspect(&name("looked")).await };
    let looking = fixture.watchdog.context().io().spawn(looking);
    while !looking.is_finished() {
        // Either may fall into the change of connections.
        if let Ok(Attempt::Granted(held)) = try_attempt(&fixture.backend, &request("n", TTL)).await {
            let _ = fixture.backend.release(&ReleaseRequest::new(held.claim(), now())).await;
        }
    }
    looking.await.expect("no panic").expect("answered over a new connection");
    assert_eq!(rule.hits(), 1, "the danger: an answer was lost");
}

/// A closed backend keeps no connection, though its waiters and clones are still there.
#[tokio::test]
async fn a_closed_backend_keeps_no_connection() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    renew(&fixture.backend, &held).await;
    let clone = fixture.backend.clone();
    assert!(fixture.proxy.connections() > 0);
    fixture.backend.close().await;
    until("the connection is closed", SOON, async || (fixture.proxy.connections() == 0).then_some(())).await;
    assert!(try_attempt(&clone, &request("n", TTL)).await.is_err());
}

/// I5: a backend that is closed while a grant is under way does not claim that nothing was done.
#[tokio::test]
async fn a_grant_that_a_close_cuts_off_has_an_unknown_outcome() {
    let fixture = Fixture::with(EtcdOptions::new(), |config| config.op_timeout = SOON).await;
    fixture.proxy.always(When::reply_to_request().containing(key("n")), Action::Hold);
    let asking = request("n", TTL);
    let closing = async {
        let granted = async || fixture.has(&key("n")).then_some(());
        until("the danger: it is granted, and nobody knows", SOON, granted).await;
        fixture.backend.close().await;
    };
    let both = async { tokio::join!(try_attempt(&fixture.backend, &asking), closing) };
    let (answer, ()) = tokio::time::timeout(SOON * 2, both).await.expect("an answer");
    let error = answer.expect_err("closed");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Closed, Effect::Unknown), "{error}");
}

/// A waiter behind the holder of `n`. Its watch is open, and nobody polls it.
async fn idle_waiter(fixture: &Fixture) -> (Box<dyn Waiter>, Contention) {
    grant(&fixture.backend, "n", TTL).await;
    let mut waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("a place");
    // It returns when it is time to poll, and keeps its watch.
    waiter.wait(&Contention::new(None, Some(Duration::ZERO))).await;
    (waiter, refusal(&fixture.backend, "n", TTL).await)
}

/// A waiter watches its own key: it wakes when that is deleted, while the holder's key stays.
#[tokio::test]
async fn a_waiter_wakes_when_its_own_place_is_deleted() {
    let fixture = Fixture::new().await;
    let (mut waiter, seen) = idle_waiter(&fixture).await;
    assert_eq!(fixture.server.must(["del", "--prefix", "leasehold/wait/"]).trim(), "1");
    // A waiter sleeps for 2.5 s at least before it polls.
    tokio::time::timeout(Duration::from_millis(2_400), waiter.wait(&seen))
        .await
        .expect("woken by the delete");
}

/// etcd serves a watch late if a write raced with its creation, so a waiter that sees such a write watches again.
#[tokio::test]
async fn a_write_beside_a_new_watch_makes_the_waiter_watch_again() {
    let fixture = Fixture::new().await;
    let watchers = || fixture.server.metric("etcd_debugging_mvcc_watcher_total");
    let before = watchers();
    grant(&fixture.backend, "n", TTL).await;
    let mut waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("a place");
    grant(&fixture.backend, "other", TTL).await;
    waiter.wait(&Contention::new(None, Some(Duration::ZERO))).await;
    let what = "two watches on the holder's key, and one on the waiter's own";
    until(what, SOON, async || (watchers() == before + 3).then_some(())).await;
}

/// The watch of a waiter that outlives its backend ends with the backend.
#[tokio::test]
async fn an_idle_waiter_keeps_no_connection_after_close() {
    let fixture = Fixture::new().await;
    let _waiter = idle_waiter(&fixture).await;
    assert!(fixture.proxy.connections() > 0);
    fixture.backend.close().await;
    until("the connection is closed", SOON, async || (fixture.proxy.connections() == 0).then_some(())).await;
}

/// Calls that are under way when the backend is closed neither keep a connection nor open one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_amid_calls_leaves_no_connection() {
    let fixture = Fixture::new().await;
    fixture.backend.close().await;
    let mut patient = config(fixture.proxy.addr());
    (patient.connect_timeout, patient.op_timeout) = (SOON, SOON);
    for _ in 0..20 {
        let backend = EtcdBackend::connect(patient.clone(), fixture.watchdog.context()).await;
        let backend: Arc<dyn LeaseBackend> = Arc::new(backend.expect("connect"));
        assert!(fixture.proxy.connections() > 0);
        close_amid_calls(&backend).await;
        until("nothing is open", SOON, async || (fixture.proxy.connections() == 0).then_some(())).await;
    }
}

/// A runtime that cannot drive a connection is served by the I/O thread.
#[test]
fn a_runtime_without_io_is_served() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().expect("a runtime");
    runtime.block_on(async {
        let fixture = Fixture::new().await;
        pairs(&fixture, 40).await;
        assert!(fixture.backend.counters().1 > 1, "the danger: it tried to open a connection of its own");
    });
}

/// A keep-alive that is answered after the backend was closed does not keep its stream.
#[tokio::test]
async fn a_keep_alive_under_way_keeps_no_connection_after_close() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    renew(&fixture.backend, &held).await;
    let reply = fixture.proxy.always(When::reply(), Action::Hold);
    let calls = fixture.backend.counters().0;
    let closing = async {
        until("it is sent", SOON, async || (fixture.backend.counters().0 > calls).then_some(())).await;
        fixture.backend.close().await;
        reply.release();
    };
    let (answer, ()) = tokio::join!(try_renew(&fixture.backend, &held), closing);
    answer.expect_err("the danger: it was under way");
    until("the connection is closed", SOON, async || (fixture.proxy.connections() == 0).then_some(())).await;
}
