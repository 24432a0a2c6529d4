//! What the shared suite cannot see of this store: its requests, its keys, its tokens.

use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, Effect, ErrorKind, LeaseAdmin, LeaseBackend, LeaseClient, LostCause, Page,
    Released, RenewAnswer, Renewal, Settings, Token, TryAcquire, Watchdog,
};
use leasehold_redis::RedisBackend;
use leasehold_testkit::SlowDisk;
use leasehold_testkit::proxy::{Action, Peer, When};
use leasehold_testkit::redis::{Keep, Persistence, RedisOptions};

use crate::shared;
use crate::support::*;

#[tokio::test]
async fn acquire_release_and_a_batch_of_renewals_are_one_round_trip_each() {
    let fixture = Fixture::new().await;
    // Each script is sent by its text once.
    let first = grant(&fixture.backend, "n", TTL).await;
    refusal(&fixture.backend, "n", TTL).await;
    renew(&fixture.backend, &first).await;
    release(&fixture.backend, &first).await;
    fixture.server.reset_stats();
    let before = fixture.backend.counters().requests;

    const PAIRS: u64 = 50;
    for _ in 0..PAIRS {
        let held = grant(&fixture.backend, "n", TTL).await;
        release(&fixture.backend, &held).await;
    }
    assert_eq!(fixture.backend.counters().requests - before, 2 * PAIRS);
    let stats = fixture.server.command_stats();
    let calls = |command: &str| stats.get(command).map_or(0, |stat| stat.calls);
    assert_eq!(calls("evalsha"), 2 * PAIRS, "{stats:?}");
    assert_eq!(calls("eval"), 0, "{stats:?}");
    // An ordinary grant: TIME, GET, SET, SET; a release for which nobody waits: GETRANGE, DEL.
    assert_eq!(
        [calls("time"), calls("set"), calls("getrange"), calls("del"), calls("get"), calls("publish")],
        [PAIRS, 2 * PAIRS, PAIRS, PAIRS, PAIRS, 0]
    );
    // A refusal writes nothing, and without a waiter the release is not published.
    let held = grant(&fixture.backend, "n", TTL).await;
    for _ in 0..3 {
        refusal(&fixture.backend, "n", TTL).await;
    }
    release(&fixture.backend, &held).await;
    let stats = fixture.server.command_stats();
    let calls = |command: &str| stats.get(command).map_or(0, |stat| stat.calls);
    // Each attempt tries to SET; a grant sets the floor too.
    assert_eq!([calls("set"), calls("publish")], [2 * PAIRS + 2 + 3, 0], "{stats:?}");

    let mut renewals = Vec::new();
    for n in 0..512 {
        let held = grant(&fixture.backend, &format!("batch \"{n}\" \\ 🐂"), TTL).await;
        renewals.push(Renewal::new(held.claim(), TTL, now()));
    }
    let before = fixture.server.calls("evalsha");
    let answers = fixture.backend.renew(&renewals).await;
    assert!(answers.iter().all(|a| matches!(a, Ok(RenewAnswer::Renewed { .. }))), "{answers:?}");
    assert_eq!(fixture.server.calls("evalsha") - before, 1);
}

/// B49: a server that has forgotten the scripts is told them again, at each step alike.
#[tokio::test]
async fn forgotten_scripts_are_sent_again() {
    let fixture = Fixture::new().await;
    let flush = || drop(fixture.server.must(["SCRIPT", "FLUSH"]));
    // One at connect, which shows the right to send scripts.
    let mut before = fixture.server.calls("eval");
    for _ in 0..2 {
        flush();
        let held = grant(&fixture.backend, "n", TTL).await;
        flush();
        assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
        flush();
        assert!(fixture.backend.inspect(&name("n")).await.expect("inspect").holder().is_some());
        flush();
        assert!(matches!(release(&fixture.backend, &held).await, Released::Released));
        assert_eq!(fixture.value(&key("n", 'l')), None);
        let sent = fixture.server.calls("eval");
        assert_eq!(sent - before, 4, "each of the four was forgotten");
        before = sent;
    }
}

/// What fewer replicas have than are asked for is not told: a failover could forget it. It can still be given back.
#[tokio::test]
async fn what_too_few_replicas_have_is_not_told() {
    let primary = RedisOptions::new().start().expect("apt-get install redis-server");
    let replica = RedisOptions::new().replica_of(primary.addr()).start().expect("a replica");
    replica.wait_linked();
    let watchdog = Watchdog::start().expect("a watchdog");
    let mut config = config(primary.addr());
    config.wait_replicas = 1;
    let backend = RedisBackend::connect(config, watchdog.context()).await.expect("connect");
    let held = grant(&backend, "n", TTL).await;
    let copy = replica.must(["GET", &key("n", 'l')]);
    assert_eq!(copy, primary.must(["GET", &key("n", 'l')]), "it was told before the replica had it");
    assert!(matches!(renew(&backend, &held).await, RenewAnswer::Renewed { .. }));

    replica.kill();
    let errors = [
        try_renew(&backend, &held).await.expect_err("no replica has it"),
        try_attempt(&backend, &request("m", TTL)).await.expect_err("no replica has it"),
    ];
    for error in errors {
        assert_eq!((error.kind(), error.effect()), (ErrorKind::Unavailable, Effect::Unknown), "{error}");
        assert!(error.message().contains("wait_replicas"), "{error}");
    }
    assert!(matches!(release(&backend, &held).await, Released::Released));
}

/// A service may start beside its replicas, which acknowledge nothing at first.
#[tokio::test(flavor = "multi_thread")]
async fn connecting_waits_for_replicas() {
    let primary = RedisOptions::new().start().expect("apt-get install redis-server");
    let replica = RedisOptions::new().replica_of(primary.addr()).start().expect("a replica");
    replica.wait_linked();
    replica.freeze();
    primary.must(["SET", "x", "what the replica lacks"]);
    let watchdog = Watchdog::start().expect("a watchdog");
    let mut config = config(primary.addr());
    (config.wait_replicas, config.connect_timeout) = (1, Duration::from_secs(20));
    let mut connecting = tokio::spawn(RedisBackend::connect(config, watchdog.context()));
    // Longer than a grant waits. Too short could only hide a failure, never make one.
    let early = tokio::time::timeout(Duration::from_secs(1), &mut connecting).await;
    assert!(early.is_err(), "it did not wait: {early:?}");
    replica.thaw();
    connecting.await.expect("no panic").expect("connected");
}

/// Whoever connects publishes something, to see whether it may. Others who connect meanwhile take that for no answer.
#[tokio::test(flavor = "multi_thread")]
async fn connecting_at_once_mixes_up_no_answers() {
    let fixture = Fixture::new().await;
    let held = fixture.proxy.once(When::request().containing("UNSUBSCRIBE"), Action::Hold);
    let mut config = config(fixture.proxy.addr());
    config.connect_timeout = Duration::from_secs(20);
    let mut connecting = tokio::spawn(RedisBackend::connect(config, fixture.watchdog.context()));
    held.hit().await;
    fixture.rival().await;
    // Too short could only hide a failure, never make one.
    let early = tokio::time::timeout(Duration::from_millis(200), &mut connecting).await;
    assert!(early.is_err(), "it was answered what it had not asked yet: {early:?}");
    held.release();
    let backend = connecting.await.expect("no panic").expect("connected");
    grant(&backend, "n", TTL).await;
}

/// B08, B51: a record is a capability of one acquisition, and never without an end.
#[tokio::test]
async fn every_record_has_an_end_and_an_owner_of_its_own() {
    let fixture = Fixture::new().await;
    let mut seen = std::collections::HashSet::new();
    for ttl in
        [Duration::from_millis(100), Duration::from_nanos(100_000_001), TTL, RedisBackend::PROFILE.ttl_max]
    {
        let held = grant(&fixture.backend, "n", ttl).await;
        let left = fixture.pttl(&key("n", 'l'));
        let ms = i64::try_from(ttl.as_nanos().div_ceil(1_000_000)).expect("fits");
        // B66: rounded up, and never without an end. The server may have taken its time to answer.
        assert!(left <= ms && (left > ms - 90 || ttl > TTL / 2), "{left} of {ms}");
        let floor = fixture.pttl(&key("n", 'f'));
        assert!(
            floor > ms + 20 * 24 * 3_600_000 && floor <= 2 * ms + 30 * 24 * 3_600_000,
            "the floor outlives it: {floor}"
        );
        assert!(seen.insert(fixture.value(&key("n", 'l'))), "a record of an earlier acquisition");
        release(&fixture.backend, &held).await;
    }
    assert_eq!(fixture.keys(), [key("n", 'f')]);
}

/// B10: a renewal that comes too late revives nothing, whoever came after.
#[tokio::test]
async fn late_renewals_and_releases_touch_nobody() {
    let fixture = Fixture::new().await;
    let record = || format!("{:?}", ['l', 'f'].map(|what| fixture.value(&key("n", what))));
    shared::late_calls(&fixture, || fixture.value(&key("n", 'l')).is_none(), record).await;
}

/// The rule of `Token::next`, in Lua: server clock, epoch, floors and exhaustion, without a lost digit.
#[tokio::test]
async fn tokens_follow_the_one_rule() {
    let fixture = Fixture::new().await;
    let unix_us = || std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_micros() as u64;
    let before = unix_us();
    let held = grant(&fixture.backend, "n", TTL).await;
    assert!((before..=unix_us()).contains(&held.token.get()), "{:?}", held.token);
    assert_eq!(fixture.value(&key("n", 'f')), Some(format!("{:020}", held.token.get())));
    release(&fixture.backend, &held).await;

    // The server's clock was an hour ahead when this token was granted, and stepped back: the counter orders. Its
    // digits are odd, so that rounding shows.
    let ahead = (unix_us() + 3_600_000_000) | 1;
    fixture.server.must(["SET", &key("n", 'f'), &format!("{ahead:020}")]);
    let next = grant(&fixture.backend, "n", TTL).await;
    assert_eq!(next.token.get(), ahead + 1);
    // It outlives the hour by which it is ahead.
    assert!(fixture.pttl(&key("n", 'f')) > 3_590_000 + 30 * 24 * 3_600_000);
    release(&fixture.backend, &next).await;
    assert_eq!(grant(&fixture.backend, "n", TTL).await.token.get(), ahead + 2);

    // An epoch: above everything, also of names that are new, and the clock goes on below it.
    assert_eq!(fixture.backend.raise_epoch().await.expect("raised"), 1);
    let rival = fixture.rival().await;
    for (backend, text) in [(&fixture.backend, "a"), (&rival, "b"), (&rival, "c"), (&fixture.backend, "d")] {
        let raised = grant(backend, text, TTL).await;
        assert_eq!(raised.token.epoch(), 1, "{text}");
        assert!((before..unix_us()).contains(&raised.token.native()), "{:?}", raised.token);
    }

    // The last token of the epoch is granted, and then none; what is refused leaves nothing.
    let last = Token::from_parts(1, Token::NATIVE_MAX).expect("legal");
    let before_last = Token::from_parts(1, Token::NATIVE_MAX - 1).expect("legal");
    for text in ["known", "fresh"] {
        if text == "known" {
            let held = grant(&fixture.backend, text, TTL).await;
            release(&fixture.backend, &held).await;
        }
        let mut mine = request(text, TTL);
        mine.token_floor = Some(last);
        let error = try_attempt(&fixture.backend, &mine).await.expect_err("there is none above it");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::TokenRegression, Effect::None), "{error}");
        assert_eq!(fixture.value(&key(text, 'l')), None);
        mine.token_floor = Some(before_last);
        let held = granted(&fixture.backend, &mine).await;
        assert_eq!(held.token, last);
        release(&fixture.backend, &held).await;
        let error = try_attempt(&fixture.backend, &request(text, TTL)).await.expect_err("exhausted");
        assert_eq!(error.kind(), ErrorKind::TokenRegression);
    }
    assert_eq!(fixture.backend.raise_epoch().await.expect("raised"), 2);
    assert_eq!(grant(&fixture.backend, "known", TTL).await.token.epoch(), 2);
}

#[tokio::test]
async fn the_same_owner_gets_the_same_token_and_a_fresh_end() {
    let fixture = Fixture::new().await;
    shared::same_owner(&fixture, || fixture.pttl(&key("n", 'l')) > 31_000).await;
}

/// B01, B02: whatever is deleted, later tokens are larger, and a holder gets its floor back.
#[tokio::test]
async fn tokens_grow_across_deleted_keys() {
    let fixture = Fixture::new().await;
    let mut highest = token(1);
    for round in 0..12 {
        let held = grant(&fixture.backend, "n", TTL).await;
        assert!(held.token > highest, "round {round}: {:?} after {highest:?}", held.token);
        highest = held.token;
        match round % 4 {
            0 => drop(release(&fixture.backend, &held).await),
            1 => drop(fixture.server.must(["DEL", &key("n", 'l')])),
            2 => drop(fixture.server.must(["DEL", &key("n", 'l'), &key("n", 'f')])),
            _ => drop(fixture.server.must(["FLUSHALL"])),
        }
    }
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.server.must(["DEL", &key("n", 'f')]);
    let error = fixture.backend.inspect(&name("n")).await.expect_err("the token is lost with the floor");
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    let seen = fixture.backend.inspect(&name("n")).await.expect("inspect");
    assert_eq!(seen.holder().map(|h| h.token), Some(held.token), "the renewal brought it back");
}

/// B02: names that nobody uses any more leave one key that ends, and nothing for ever.
#[tokio::test]
async fn used_names_leave_nothing_for_ever() {
    let fixture = Fixture::new().await;
    for n in 0..500 {
        let held = grant(&fixture.backend, &format!("n{n}"), TTL).await;
        release(&fixture.backend, &held).await;
    }
    let keys = fixture.keys();
    assert_eq!(keys.len(), 500);
    for left in keys {
        assert!(left.ends_with(":f") && fixture.pttl(&left) > 0, "{left} stays for ever");
    }
}

/// A floor's life begins anew with a grant that comes long after the one before, and not with each.
#[tokio::test]
async fn a_used_floor_stays() {
    let fixture = Fixture::new().await;
    let floor = key("n", 'f');
    let mut life = Vec::new();
    let earlier = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_micros() as u64 - 10_001_000_000;
    for last in [None, Some(earlier), None] {
        fixture.server.must(["PEXPIRE", &floor, "60000"]);
        if let Some(last) = last {
            fixture.server.must(["SET", &floor, &format!("{last:020}"), "KEEPTTL"]);
        }
        let held = grant(&fixture.backend, "n", TTL).await;
        life.push(fixture.pttl(&floor) > 60_000);
        release(&fixture.backend, &held).await;
    }
    assert_eq!(life[..2], [true, true], "made, and made anew after 10,000 s");
    fixture.server.must(["PEXPIRE", &floor, "60000"]);
    grant(&fixture.backend, "n", TTL * 100_000).await;
    assert!(fixture.pttl(&floor) > 60_000, "a long lease sets it each time");
}

/// A kept name is freed by its time, or by force with the token that `inspect` shows.
#[tokio::test]
async fn kept_names_have_no_owner_and_an_end() {
    let fixture = Fixture::new().await;
    shared::kept_name(&fixture, async |held| {
        let answer = renew(&fixture.backend, held).await;
        assert!(matches!(answer, RenewAnswer::Lost(LostCause::ExpiredInStore)), "{answer:?}");
    })
    .await;
}

/// Restarts: with its data the server goes on; without them held leases are told that it forgot, and tokens rise.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_forgot_is_told_from_one_that_was_away() {
    let fixture = Fixture::with(RedisOptions::new().persistence(Persistence::AppendAlways), |_| {}).await;
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.server.kill();
    fixture.server.restart(Keep::Data).expect("restarted");
    let (answer, took) =
        until("the renewal", TTL, async || try_renew(&fixture.backend, &held).await.ok()).await;
    assert!(matches!(answer, RenewAnswer::Renewed { .. }), "{answer:?} after {took:?}");

    fixture.server.kill();
    fixture.server.restart(Keep::Nothing).expect("restarted");
    let (answer, _) = until("the renewal", TTL, async || try_renew(&fixture.backend, &held).await.ok()).await;
    assert!(matches!(&answer, RenewAnswer::Lost(LostCause::StoreForgot { .. })), "{answer:?}");
    let (next, _) =
        until("a grant", TTL, async || try_attempt(&fixture.backend, &request("n", TTL)).await.ok()).await;
    let Attempt::Granted(next) = next else { panic!("held by nobody: {next:?}") };
    assert!(next.token > held.token, "{:?} after {:?}", next.token, held.token);
}

/// B14, I7: a delayed acquire that arrives after its client gave up is refused by the server.
#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_acquire_leaves_nothing_behind() {
    let fixture = Fixture::with(RedisOptions::new(), |config| config.op_timeout = shared::LIMIT).await;
    let acquire_of = |text: &str| When::request().containing("EVALSHA").containing(format!("{{{text}}}"));
    let is_free = |text: &str| fixture.value(&key(text, 'l')).is_none();
    shared::delayed_acquire(&fixture, Duration::from_secs(2), acquire_of, is_free).await;
}

/// B14: the reply is lost, the client gives up, and the name is free again within the operation timeout.
#[tokio::test(flavor = "multi_thread")]
async fn lost_replies_leave_nothing_behind() {
    let fixture = Fixture::with(RedisOptions::new(), |config| config.op_timeout = shared::LIMIT).await;
    shared::lost_replies(&fixture, Duration::from_secs(2), || fixture.value(&key("n", 'f')).is_some()).await;
}

/// A server whose clock was set forward refuses an attempt as late once, and grants it in the same call.
#[tokio::test]
async fn a_stepped_server_clock_costs_a_second_request() {
    let fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    release(&fixture.backend, &held).await;
    // As if the server's clock had been an hour behind when it was last heard of.
    fixture.backend.learn_server_time(Duration::from_secs(3600));
    let before = fixture.backend.counters().requests;
    let held = grant(&fixture.backend, "n", TTL).await;
    assert_eq!(fixture.backend.counters().requests - before, 2);
    release(&fixture.backend, &held).await;
    let held = grant(&fixture.backend, "n", TTL).await;
    assert_eq!(fixture.backend.counters().requests - before, 4, "it is known now");
    release(&fixture.backend, &held).await;
}

/// Every call of a backend ends within its time limit when the link swallows everything, and it recovers.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_link_ends_every_call_and_is_made_anew() {
    const LIMIT: Duration = Duration::from_millis(1_200);
    let fixture = Fixture::with(RedisOptions::new(), |config| config.op_timeout = LIMIT).await;
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.proxy.half_open(leasehold_testkit::proxy::Peer::Server);
    let started = std::time::Instant::now();
    let error = try_attempt(&fixture.backend, &request("m", TTL)).await.expect_err("nobody answers");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Timeout, Effect::Unknown), "{error}");
    let error = try_renew(&fixture.backend, &held).await.expect_err("nobody answers");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Timeout, Effect::Unknown), "{error}");
    assert!(started.elapsed() < LIMIT * 2 + Duration::from_secs(5), "{:?}", started.elapsed());
    // The silent connections were closed by that: the next calls go through.
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    grant(&fixture.backend, "m", TTL).await;
}

/// One attempt is all that a short lease has time for on a connection that has gone silent, whether it stands or is
/// being opened. What a black hole has held back arrives when it is gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_went_silent_costs_no_short_lease() {
    shared::silent_connections("INFO").await;
}

/// One round trip fits into a renewal's time limit. The two of a handshake do not.
#[tokio::test(flavor = "multi_thread")]
async fn a_handshake_longer_than_a_renewal_costs_no_lease() {
    let (ttl, ms) = (Duration::from_secs(10), Duration::from_millis);
    let fixture = Fixture::new().await;
    let client = LeaseClient::with_backend(std::sync::Arc::new(fixture.backend.clone()), &fixture.watchdog);
    let settings = Settings::new().ttl(ttl).renew_every(ms(1_000)).attempt_timeout(ms(550));
    let granted = client.try_acquire(&name("n"), &settings).await;
    let Ok(TryAcquire::Granted(lease)) = granted else { panic!("{granted:?}") };
    fixture.proxy.latency(leasehold_testkit::proxy::Direction::ToClient, ms(300), Duration::ZERO);
    assert!(fixture.proxy.reset() > 0);
    let before = lease.valid_until();
    until("a renewal over a new connection", ttl * 2, async || {
        lease.check().expect("still held");
        (lease.valid_until() > before).then_some(())
    })
    .await;
}

/// Calls that are given up sooner than a silent connection is closed find it out together.
#[tokio::test(flavor = "multi_thread")]
async fn short_time_limits_do_not_keep_a_silent_connection() {
    const LIMIT: Duration = Duration::from_millis(400);
    let fixture = Fixture::with(RedisOptions::new(), |config| config.op_timeout = LIMIT).await;
    grant(&fixture.backend, "warm", TTL).await;
    assert!(fixture.proxy.half_open(Peer::Server) > 0);
    // After a second, which are three calls; the rest is for a slow machine.
    let ask = async || try_attempt(&fixture.backend, &request("n", TTL)).await.ok();
    until("a call on a new connection", Duration::from_secs(10), ask).await;
}

/// However many call, a server that is away is asked at most once a pause.
#[tokio::test(flavor = "multi_thread")]
async fn reconnects_are_bounded() {
    const WAIT: Duration = Duration::from_secs(3);
    let fixture =
        Fixture::with(RedisOptions::new(), |config| config.op_timeout = Duration::from_secs(1)).await;
    let held = grant(&fixture.backend, "n", TTL).await;
    let waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("subscribed");
    let before = fixture.backend.counters();
    let failures = shared::calls_during_an_outage(&fixture, &held, WAIT).await;
    let after = fixture.backend.counters();
    let (connects, subscriptions) =
        (after.connects - before.connects, after.subscription_connects - before.subscription_connects);
    println!("{failures} calls failed, {connects} connects, {subscriptions} for the subscription");
    assert!(failures >= 40, "the danger was there: {failures}");
    // Two links: 25, 50, … 800 ms and then once a second, each shortened by up to a half.
    assert!((4..=30).contains(&connects), "{connects} tries to connect in {WAIT:?}");
    assert!((2..=15).contains(&subscriptions), "{subscriptions} tries to subscribe in {WAIT:?}");
    fixture.proxy.heal();
    let (answer, took) = until("renewed", TTL, async || try_renew(&fixture.backend, &held).await.ok()).await;
    assert!(matches!(answer, RenewAnswer::Renewed { .. }), "{answer:?}");
    assert!(took < Duration::from_secs(3), "back after {took:?}");
    drop(waiter);
}

/// B90: whenever the caller goes away, nothing is left: another client gets the name within the operation timeout.
#[tokio::test(flavor = "multi_thread")]
async fn dropped_attempts_leave_nothing_behind() {
    shared::dropped_attempts(Duration::from_micros(200), 10).await;
}

/// Names of all kinds are listed as they are, page by page, beside what leasehold did not write.
#[tokio::test]
async fn lists_show_what_is_there() {
    let fixture = Fixture::new().await;
    let names = ["a", "a/b", "a%2Fb", "{a}", "a*", "a?", "é", "🐂", "[a-z]", "lh:default:{a}:l"];
    for text in names {
        grant(&fixture.backend, text, TTL).await;
    }
    fixture.server.must(["SET", &key("broken", 'l'), "garbage"]);
    fixture.server.must(["LPUSH", &key("wrong-type", 'l'), "x"]);
    fixture.server.must(["SET", "lh:default:{a b}:l", "no name of ours"]);
    fixture.server.must(["SET", "lh:other:{a}:l", "another namespace"]);
    let listed = fixture.backend.list("", &Page::first()).await.expect("listed");
    let mut expected: Vec<&str> = names.to_vec();
    expected.extend(["broken", "wrong-type"]);
    expected.sort_unstable();
    assert_eq!(listed.iter().map(|i| i.name.as_str()).collect::<Vec<_>>(), expected);
    for shown in &listed {
        let is_ours = names.contains(&shown.name.as_str());
        assert_eq!(shown.holder().is_some(), is_ours, "{shown:?}");
        assert_eq!(shown.free_in == Some(Duration::MAX), !is_ours, "{shown:?}");
    }
    let mut page = Page::first();
    page.limit = 5;
    page.after = Some(name("a"));
    let listed = fixture.backend.list("a", &page).await.expect("listed");
    assert_eq!(listed.iter().map(|i| i.name.as_str()).collect::<Vec<_>>(), ["a%2Fb", "a*", "a/b", "a?"]);
}

/// With more runtimes than have a connection of their own nothing is connected anew for each call.
#[test]
fn many_runtimes_keep_their_connections() {
    const RUNTIMES: usize = 12;
    const ROUNDS: usize = 30;
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let first = runtime();
    let fixture = first.block_on(Fixture::new());
    let runtimes: Vec<_> = (0..RUNTIMES).map(|_| runtime()).collect();
    for round in 0..ROUNDS {
        for (i, runtime) in runtimes.iter().enumerate() {
            runtime.block_on(async {
                let held = grant(&fixture.backend, &format!("n{i}"), TTL).await;
                release(&fixture.backend, &held).await;
            });
        }
        // All that will be connected is, after one round.
        if round == 0 {
            let connects = fixture.backend.counters().connects;
            assert!(connects <= 11, "one a runtime up to eight, one shared, one for renewals: {connects}");
        }
    }
    let counters = fixture.backend.counters();
    println!("{RUNTIMES} runtimes, {ROUNDS} rounds: {counters:?}");
    assert!(counters.requests >= (2 * RUNTIMES * ROUNDS) as u64);
    assert!(counters.connects <= 11, "{counters:?}");
    // A runtime that ended gives its place up: another one gets a connection of its own.
    drop(runtimes);
    let (again, _) = first.block_on(until("another place", TTL, async || {
        let next = std::thread::scope(|scope| {
            let ask = || {
                runtime().block_on(async {
                    let held = grant(&fixture.backend, "next", TTL).await;
                    release(&fixture.backend, &held).await;
                })
            };
            scope.spawn(ask).join()
        });
        next.expect("no panic");
        Some(fixture.backend.counters().connects).filter(|connects| *connects > counters.connects)
    }));
    assert!(again > counters.connects);
}

/// It may vote in a quorum.
#[tokio::test]
async fn a_server_can_be_a_node_of_a_quorum() {
    let fixture = Fixture::new().await;
    serve_a_quorum(&fixture.backend).await;
}

/// The client remembers the epoch of a server that has lost its data, so that tokens go on rising. Who asks unaided is told.
#[tokio::test(flavor = "multi_thread")]
async fn who_asks_unaided_learns_that_the_server_forgot() {
    let fixture = Fixture::new().await;
    let epoch = fixture.backend.raise_epoch().await.expect("the server answers");
    assert_eq!(grant(&fixture.backend, "n", TTL).await.token.epoch(), epoch);
    fixture.server.restart(Keep::Nothing).expect("restarted");
    let ask = async |request: &AcquireRequest| {
        let ask = async || try_attempt(&fixture.backend, request).await.ok();
        match until("a grant", TTL, ask).await.0 {
            Attempt::Granted(grant) => grant.token.epoch(),
            held => panic!("{held:?}"),
        }
    };
    assert_eq!(ask(&request("n", TTL)).await, epoch, "tokens would go back");
    let mut unaided = request("m", TTL);
    unaided.unaided = true;
    assert_eq!(ask(&unaided).await, 0);
}

#[tokio::test]
async fn nothing_is_confirmed_before_its_flush() {
    let flush = Duration::from_millis(100);
    SlowDisk::for_servers(flush).expect("a C compiler");
    let fixture = Fixture::with(RedisOptions::new().persistence(Persistence::AppendAlways), |_| {}).await;
    repeat_waits_for_the_flush(&fixture.backend, &fixture.rival().await, flush).await;
}
