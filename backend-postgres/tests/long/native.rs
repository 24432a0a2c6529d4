//! What the shared suite cannot see of this store: its statements, its rows, its tokens.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    Attempt, Effect, ErrorKind, LeaseAdmin, LeaseBackend, LeaseClient, LostCause, Page, RenewAnswer, Renewal,
    Settings, Token, Wait,
};
use leasehold_postgres::{Namespace, PostgresBackend, PostgresConfig};
use leasehold_testkit::postgres::PostgresOptions;

use crate::shared;
use crate::support::*;

/// A refused attempt costs no transaction that writes; an acquire, a release and a batch of renewals are one statement.
#[tokio::test]
async fn a_refusal_writes_nothing_and_each_call_is_one_statement() {
    let fixture = Fixture::new().await;
    let next_xid = || fixture.server.sql("SELECT pg_snapshot_xmax(pg_current_snapshot())");
    let held = grant(&fixture.backend, "n", TTL).await;
    let before = (next_xid(), fixture.backend.counters().statements);
    for _ in 0..50 {
        let seen = refusal(&fixture.backend, "n", TTL).await;
        assert_eq!(seen.holder.map(|holder| holder.token), Some(held.token));
    }
    assert_eq!(next_xid(), before.0, "a refusal wrote something");
    assert_eq!(fixture.backend.counters().statements - before.1, 50);
    release(&fixture.backend, &held).await;
    assert_ne!(next_xid(), before.0, "the measure shows what is written");

    let before = fixture.backend.counters().statements;
    for _ in 0..20 {
        let held = grant(&fixture.backend, "n", TTL).await;
        release(&fixture.backend, &held).await;
    }
    assert_eq!(fixture.backend.counters().statements - before, 40);
}

/// Ten thousand held leases are renewed by ten statements.
#[tokio::test]
async fn ten_thousand_leases_are_renewed_by_ten_statements() {
    const COUNT: usize = 10_000;
    let fixture = Fixture::new().await;
    let claims: Vec<_> = (0..COUNT).map(|n| request(&format!("n{n}"), TTL).claim()).collect();
    // Made by one statement: what is measured is their renewal.
    let rows: Vec<String> = claims
        .iter()
        .map(|claim| format!("('{}', '\\x{}')", claim.name.as_str(), claim.owner.to_hex()))
        .collect();
    let mut user = fixture.user().await;
    let insert = format!(
        "INSERT INTO leasehold.leases (name, owner, token, token_at, expires_at, acquired_at)
         SELECT v.name, v.owner::bytea, 7, now(), now() + interval '60 s', now() FROM (VALUES {}) AS v (name, owner)",
        rows.join(",")
    );
    run(&mut user, &insert).await;
    let renewals: Vec<Renewal> = claims.into_iter().map(|claim| Renewal::new(claim, TTL, now())).collect();
    let before = fixture.backend.counters().statements;
    for batch in renewals.chunks(fixture.backend.profile().batch_max) {
        let answers = fixture.backend.renew(batch).await;
        assert_eq!(answers.len(), batch.len());
        assert!(answers.iter().all(|answer| matches!(answer, Ok(RenewAnswer::Renewed { .. }))));
    }
    assert_eq!(fixture.backend.counters().statements - before, 10);
}

/// The watchdog brings together what it renews, however it was granted: after a few periods, ten thousand held leases
/// cost ten statements a period.
#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_held_leases_cost_ten_statements_a_period() {
    const HELD: Duration = Duration::from_secs(12);
    const TASKS: u64 = 20;
    let count = 10_000;
    let fixture = Fixture::new().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let tasks: Vec<_> = (0..TASKS)
        .map(|task| {
            let client = client.clone();
            tokio::spawn(async move {
                let (settings, mut held) = (Settings::new().ttl(HELD), Vec::new());
                for n in 0..count / TASKS {
                    // Asked again where a busy machine does not answer in time.
                    let name = name(&format!("n{task}-{n}"));
                    held.push(client.acquire(&name, &settings, Wait::AtMost(SOON)).await.expect("granted"));
                }
                held
            })
        })
        .collect();
    let mut leases = Vec::new();
    for task in tasks {
        leases.extend(task.await.expect("no panic"));
    }
    let sent = || (fixture.watchdog.stats().renewals_sent, fixture.backend.counters().statements);
    let mut from = sent();
    until("a period of full batches", HELD * 6, async || {
        // A look at the watchdog goes over all its leases.
        fixture.watchdog.context().sleep_until(now() + HELD / 100).await;
        let to = sent();
        let (renewals, statements) = (to.0 - from.0, to.1 - from.1);
        if renewals < count {
            return None;
        }
        println!("{statements} statements for {renewals} renewals");
        from = to;
        (statements <= renewals / 1_000).then_some(())
    })
    .await;
    assert!(leases.iter().all(|lease| lease.check().is_ok()), "some were lost");
    // Ten thousand releases prove nothing here, and the server goes away.
    leases.into_iter().for_each(std::mem::forget);
}

/// The end of a grant is reckoned when its row is locked, not before: a wait eats nothing of the ttl.
#[tokio::test(flavor = "multi_thread")]
async fn a_wait_for_a_lock_eats_nothing_of_the_ttl() {
    let (left, waited) = left_after_a_wait_for_the_lock().await;
    assert!(left > TTL - waited / 4, "{left:?} left of {TTL:?} after a wait of {waited:?}");
}

/// Tokens: the server's clock, epoch, floors and exhaustion, as `Token::next` has it.
#[tokio::test]
async fn tokens_follow_the_one_rule() {
    let fixture = Fixture::new().await;
    let unix_us = || std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_micros() as u64;
    let before = unix_us();
    let held = grant(&fixture.backend, "n", TTL).await;
    assert!((before..=unix_us()).contains(&held.token.get()), "{:?}", held.token);
    release(&fixture.backend, &held).await;

    // The server's clock was an hour ahead when this token was granted, and stepped back: the counter orders.
    let ahead = (unix_us() + 3_600_000_000) | 1;
    fixture.server.sql(&format!("UPDATE leasehold.leases SET token = {ahead}"));
    let next = grant(&fixture.backend, "n", TTL).await;
    assert_eq!(next.token.get(), ahead + 1);
    release(&fixture.backend, &next).await;
    assert_eq!(grant(&fixture.backend, "n", TTL).await.token.get(), ahead + 2);

    // An epoch: above everything, also of names that are new, and the clock goes on below it.
    assert_eq!(fixture.backend.raise_epoch().await.expect("raised"), 1);
    let rival = fixture.rival().await;
    for (backend, text) in [(&fixture.backend, "a"), (&rival, "b")] {
        let raised = grant(backend, text, TTL).await;
        assert_eq!(raised.token.epoch(), 1, "{text}");
        assert!((before..=unix_us()).contains(&raised.token.native()), "{:?}", raised.token);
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
        mine.token_floor = Some(before_last);
        let held = granted(&fixture.backend, &mine).await;
        assert_eq!(held.token, last);
        // One renewal of a batch that finds no token spoils no other.
        let other = grant(&fixture.backend, &format!("beside {text}"), TTL).await;
        let mut exhausted = Renewal::new(held.claim(), TTL, now());
        exhausted.token_floor = Some(last);
        let answers = fixture.backend.renew(&[exhausted, Renewal::new(other.claim(), TTL, now())]).await;
        assert!(
            matches!(&answers[..], [Err(e), Ok(RenewAnswer::Renewed { .. })] if e.kind() == ErrorKind::TokenRegression),
            "{answers:?}"
        );
        release(&fixture.backend, &held).await;
    }
    assert_eq!(fixture.backend.raise_epoch().await.expect("raised"), 2);
    assert_eq!(grant(&fixture.backend, "known", TTL).await.token.epoch(), 2);
}

/// B01, B51: whatever is deleted, by leasehold or by a person, later tokens are larger; a row always has an end.
#[tokio::test]
async fn tokens_grow_across_deleted_rows() {
    let fixture = Fixture::new().await;
    // An epoch of the row alone: nothing of the clock makes up for it.
    let in_epoch = |epoch: u64| {
        let low = Token::from_parts(epoch, 5).expect("legal").get();
        fixture.server.sql(&format!("UPDATE leasehold.leases SET token = {low} WHERE name = 'n'"));
        token(low)
    };
    let held = grant(&fixture.backend, "n", TTL).await;
    let mut highest = in_epoch(3);
    fixture.server.sql("DELETE FROM leasehold.leases");
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Lost(LostCause::StoreForgot { .. })));
    let held = grant(&fixture.backend, "n", TTL).await;
    assert!(held.token > highest, "{:?} after {highest:?}", held.token);
    highest = in_epoch(4);
    // Held, fresh and noted rows stay; free ones go, and their token stays behind as the floor.
    fixture.backend.collect(Duration::ZERO).await.expect("collected");
    assert_eq!(fixture.field("n", "token"), highest.to_string(), "a held row was collected");
    release(&fixture.backend, &held).await;
    fixture.backend.collect(TTL).await.expect("collected");
    assert_ne!(fixture.field("n", "token"), "", "a fresh row was collected");
    fixture.backend.collect(Duration::ZERO).await.expect("collected");
    assert_eq!(fixture.field("n", "token"), "");
    let held = grant(&fixture.backend, "n", TTL).await;
    assert!(held.token > highest, "{:?} after {highest:?}", held.token);
    assert_eq!(fixture.server.sql("SELECT count(*) FROM leasehold.leases WHERE expires_at IS NULL"), "0");
}

/// Names that come and go leave a bounded number of rows.
#[tokio::test]
async fn used_names_are_collected() {
    const NAMES: usize = 3_000;
    let fixture = Fixture::new().await;
    fixture.server.sql(&format!(
        "INSERT INTO leasehold.leases (name, token, token_at, expires_at, acquired_at)
         SELECT 'used/' || n, 7, now() - interval '1 h', 'epoch', now() FROM generate_series(1, {NAMES}) AS n"
    ));
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog).with_hurried_clean_up();
    client.lock("n").run(async |_| ()).await.expect("ran");
    let left =
        || fixture.server.sql("SELECT count(*) FROM leasehold.leases").parse::<usize>().expect("a number");
    until("they are collected", SOON, async || (left() < NAMES / 2).then_some(())).await;
}

#[tokio::test]
async fn the_same_owner_gets_the_same_token_and_a_fresh_end() {
    let fixture = Fixture::new().await;
    let left = || fixture.field("n", "extract(epoch FROM expires_at - clock_timestamp())::int");
    shared::same_owner(&fixture, || left().parse::<i64>().expect("a number") > 31).await;
}

/// B09, B10: a renewal or release that comes too late changes nothing of anybody's.
#[tokio::test]
async fn late_renewals_and_releases_touch_nobody() {
    let fixture = Fixture::new().await;
    let row = || fixture.field("n", "(owner, token, expires_at, acquired_at, info, waited)");
    let gone = || fixture.field("n", "expires_at <= clock_timestamp()") == "t";
    shared::late_calls(&fixture, gone, row).await;
}

/// A kept name is freed by its time, or by force with the token that `inspect` shows.
#[tokio::test]
async fn kept_names_have_no_owner_and_an_end() {
    shared::kept_name(&Fixture::new().await, async |_| {}).await;
}

/// A row that somebody's transaction has locked is skipped: its renewal is unknown, and the others are done.
#[tokio::test(flavor = "multi_thread")]
async fn a_locked_row_delays_no_other_renewal() {
    let fixture = Fixture::new().await;
    let (locked, free) =
        (grant(&fixture.backend, "locked", TTL).await, grant(&fixture.backend, "free", TTL).await);
    let mut user = fixture.user().await;
    run(&mut user, "BEGIN; SELECT FROM leasehold.leases WHERE name = 'locked' FOR UPDATE").await;
    let renewals = [Renewal::new(locked.claim(), TTL, now()), Renewal::new(free.claim(), TTL, now())];
    let started = std::time::Instant::now();
    let answers = fixture.backend.renew(&renewals).await;
    assert!(
        matches!(&answers[..], [Err(e), Ok(RenewAnswer::Renewed { .. })]
            if e.kind() == ErrorKind::Unavailable && e.effect() == Effect::Unknown && e.message().contains("locked")),
        "{answers:?}"
    );
    assert!(started.elapsed() < PostgresConfig::OP_TIMEOUT, "{:?}", started.elapsed());
    // Looking and being refused wait for no lock.
    assert!(fixture.backend.inspect(&name("locked")).await.expect("inspect").holder().is_some());
    refusal(&fixture.backend, "locked", TTL).await;
    run(&mut user, "COMMIT").await;
    assert!(matches!(renew(&fixture.backend, &locked).await, RenewAnswer::Renewed { .. }));
}

/// A server whose clock was set forward refuses an attempt as late once, and grants it in the same call.
#[tokio::test]
async fn a_stepped_server_clock_costs_a_second_statement() {
    let fixture = Fixture::new().await;
    // As if the server's clock had been an hour behind when it was last heard of.
    fixture.backend.learn_server_time(Duration::from_secs(3600));
    let before = fixture.backend.counters().statements;
    let held = grant(&fixture.backend, "n", TTL).await;
    assert_eq!(fixture.backend.counters().statements - before, 2);
    release(&fixture.backend, &held).await;
    grant(&fixture.backend, "n", TTL).await;
    assert_eq!(fixture.backend.counters().statements - before, 4, "it is known now");
}

/// Many tasks race for a few names at each isolation level that a role may have: nobody overlaps, tokens rise.
#[tokio::test(flavor = "multi_thread")]
async fn races_are_decided_at_every_isolation_level() {
    for level in ["read committed", "repeatable read", "serializable"] {
        let options = PostgresOptions::new().set("default_transaction_isolation", level);
        let fixture = Fixture::with(options, |_| {}).await;
        let inside = Arc::new([const { std::sync::atomic::AtomicU64::new(0) }; 2]);
        let highest = Arc::new([const { std::sync::atomic::AtomicU64::new(0) }; 2]);
        let tasks: Vec<_> = (0..32_usize)
            .map(|task| {
                let (backend, inside, highest) =
                    (fixture.backend.clone(), Arc::clone(&inside), Arc::clone(&highest));
                tokio::spawn(async move {
                    use std::sync::atomic::Ordering::SeqCst;
                    let (which, mut won, mut refused) = (task % 2, 0_u32, 0_u32);
                    for _ in 0..20 {
                        match attempt(&backend, &request(&format!("n{which}"), TTL)).await {
                            Attempt::Granted(grant) => {
                                assert_eq!(inside[which].fetch_add(1, SeqCst), 0, "overlap: two are inside");
                                let before = highest[which].swap(grant.token.get(), SeqCst);
                                assert!(before < grant.token.get(), "{before} before {:?}", grant.token);
                                tokio::task::yield_now().await;
                                inside[which].fetch_sub(1, SeqCst);
                                release(&backend, &grant).await;
                                won += 1;
                            }
                            Attempt::Held(_) => refused += 1,
                        }
                    }
                    (won, refused)
                })
            })
            .collect();
        let (mut won, mut refused) = (0, 0);
        for task in tasks {
            let (w, r) = task.await.expect("no panic");
            (won, refused) = (won + w, refused + r);
        }
        println!("{level}: {won} granted, {refused} refused");
        assert!(won > 20 && refused > 20, "the danger was there: {won} granted, {refused} refused");
    }
}

/// B77: two namespaces of one database know nothing of each other.
#[tokio::test]
async fn namespaces_are_independent() {
    let fixture = Fixture::new().await;
    let mut other = config(fixture.server.addr());
    other.namespace = Namespace::new("other").expect("legal");
    let other = PostgresBackend::connect(other, fixture.watchdog.context()).await.expect("connect");
    let held = grant(&fixture.backend, "n", TTL).await;
    let also = grant(&other, "n", TTL).await;
    release(&other, &also).await;
    assert!(fixture.backend.inspect(&name("n")).await.expect("inspect").holder().is_some());
    other.raise_epoch().await.expect("raised");
    release(&fixture.backend, &held).await;
    assert_eq!(grant(&fixture.backend, "n", TTL).await.token.epoch(), 0);
}

/// Names of all kinds are listed as they are, page by page, beside what leasehold did not write.
#[tokio::test]
async fn lists_show_what_is_there() {
    let fixture = Fixture::new().await;
    let names =
        ["a", "a/b", "a%2Fb", "{a}", "a*", "a?", "é", "🐂", "[a-z]", "a%", "a_", "a'; DROP SCHEMA leasehold"];
    for text in names {
        grant(&fixture.backend, text, TTL).await;
    }
    fixture.server.sql(
        "INSERT INTO leasehold.leases (name, format, token, token_at, expires_at, acquired_at) VALUES
         ('broken', 2, 7, now(), now(), now()), (E'a\\nb', 1, 7, now(), now() + interval '1 h', now()),
         ('endless', 1, 7, now(), 'infinity', now())",
    );
    let listed = fixture.backend.list("", &Page::first()).await.expect("listed");
    let mut expected: Vec<&str> = names.to_vec();
    expected.extend(["broken", "endless"]);
    expected.sort_unstable();
    assert_eq!(listed.iter().map(|i| i.name.as_str()).collect::<Vec<_>>(), expected);
    for shown in &listed {
        let is_ours = names.contains(&shown.name.as_str());
        assert_eq!(shown.holder().is_some(), is_ours, "{shown:?}");
        assert_eq!(shown.free_in == Some(Duration::MAX), !is_ours, "{shown:?}");
    }
    let mut page = Page::first();
    page.limit = 4;
    page.after = Some(name("a"));
    let listed = fixture.backend.list("a", &page).await.expect("listed");
    assert_eq!(
        listed.iter().map(|i| i.name.as_str()).collect::<Vec<_>>(),
        ["a%", "a%2Fb", "a'; DROP SCHEMA leasehold", "a*"]
    );
    assert!(matches!(attempt(&fixture.backend, &request("endless", TTL)).await, Attempt::Held(_)));
}

/// It may vote in a quorum.
#[tokio::test]
async fn a_database_can_be_a_node_of_a_quorum() {
    let fixture = Fixture::new().await;
    serve_a_quorum(&fixture.backend).await;
}
