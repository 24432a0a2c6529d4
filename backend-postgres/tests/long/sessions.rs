//! Sessions that are silent, ended or shared: what becomes of the leases that are locks on them.

use std::time::{Duration, Instant};

use leasehold_core::{
    Attempt, Effect, ErrorKind, ForceRelease, LeaseAdmin, LeaseClient, Released, RenewAnswer, Settings,
    TryAcquire, Wait,
};
use leasehold_postgres::Mode;
use leasehold_postgres::xact::{Xact, XactAttempt};
use leasehold_testkit::postgres::PostgresOptions;
use leasehold_testkit::proxy::{Action, Ending, When};
use sqlx::Connection;

use crate::support::*;

/// Long enough for what has to happen on a busy machine, short enough to be waited for.
const LIMIT: Duration = Duration::from_secs(2);
/// Sessions that are leases, among those that may become some.
const HAS_A_LOCK: &str = "pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')";

async fn fixture() -> Fixture {
    Fixture::with(PostgresOptions::new(), |config| {
        (config.mode, config.op_timeout) = (Mode::Advisory, LIMIT);
    })
    .await
}

async fn rival(fixture: &Fixture) -> leasehold_postgres::PostgresBackend {
    let mut config = config(fixture.server.addr());
    config.mode = Mode::Advisory;
    leasehold_postgres::PostgresBackend::connect(config, fixture.watchdog.context()).await.expect("connect")
}

/// The reply to the next request that names `text` never comes, and nobody is told.
fn lose_reply_about(fixture: &Fixture, text: &str) -> leasehold_testkit::proxy::Rule {
    fixture.proxy.once(When::reply_to_request().containing(text), Action::Lose(Ending::Hang))
}

fn locks(fixture: &Fixture) -> usize {
    fixture.server.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'").parse().expect("a number")
}

/// Whoever has the lock while nobody's grant is in the row may be the next holder, just before his commit: he is not ended
/// in the place of the last one.
#[tokio::test(flavor = "multi_thread")]
async fn an_eviction_hits_nobody_else() {
    let fixture = fixture().await;
    let rival = rival(&fixture).await;
    for is_forced in [true, false] {
        let held = grant(&fixture.backend, "n", TTL).await;
        assert_eq!(fixture.server.terminate(HAS_A_LOCK), 1);
        until("the lock is gone", SOON, async || (locks(&fixture) == 0).then_some(())).await;
        let mut next = fixture.user().await;
        run(
            &mut next,
            "SELECT pg_advisory_lock('leasehold.locks'::regclass::oid::int, id) FROM leasehold.locks WHERE name = 'n'",
        )
        .await;
        let released = if is_forced {
            let force =
                ForceRelease::new(name("n"), held.token, "an operator", "a test", Duration::ZERO, now());
            rival.force_release(&force).await.expect("answered")
        } else {
            release(&rival, &held).await
        };
        assert!(matches!(released, Released::Released), "{released:?}");
        run(&mut next, "SELECT 1").await;
        assert_eq!(locks(&fixture), 1, "the danger was there: a lock without a grant");
        next.close().await.expect("closed");
        until("the lock is gone", SOON, async || (locks(&fixture) == 0).then_some(())).await;
    }
}

/// A connection that swallows everything keeps a release no longer than a call may last, and the name is free after it.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_session_is_left_by_a_release() {
    let fixture = fixture().await;
    let rival = rival(&fixture).await;
    for during_renewal in [true, false] {
        let mine = request("quiet", TTL);
        let held = if during_renewal {
            let held = granted(&fixture.backend, &mine).await;
            let lost = lose_reply_about(&fixture, "quiet");
            let error = try_renew(&fixture.backend, &held).await.expect_err("no answer");
            assert_eq!((error.kind(), lost.hits()), (ErrorKind::Timeout, 1), "{error}");
            assert_eq!(locks(&fixture), 1, "the danger was there: the server knows nothing of it");
            held.claim()
        } else {
            let lost = lose_reply_about(&fixture, "quiet");
            let error = try_attempt(&fixture.backend, &mine).await.expect_err("no answer");
            assert_eq!((error.effect(), lost.hits()), (Effect::Unknown, 1), "{error}");
            mine.claim()
        };
        let started = Instant::now();
        let released = leasehold_core::LeaseBackend::release(
            &fixture.backend,
            &leasehold_core::ReleaseRequest::new(held, now()),
        )
        .await;
        assert!(matches!(released, Ok(Released::Released)), "{released:?}");
        assert!(started.elapsed() < TTL / 3, "{:?}", started.elapsed());
        let next = grant(&rival, "quiet", TTL).await;
        release(&rival, &next).await;
        assert_eq!(locks(&fixture), 0);
    }
}

/// The answer to an acquire is lost, and its owner asks again: what he is granted is a lock on a session that his renewals keep
/// alive. The first one was silent, and would be cut off within a ttl.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_asked_for_twice_lasts() {
    let fixture = fixture().await;
    let mine = request("quiet", TTL);
    // Its row is there: the first request that names it is the attempt.
    let warm = grant(&fixture.backend, "quiet", TTL).await;
    release(&fixture.backend, &warm).await;
    let lost = lose_reply_about(&fixture, "quiet");
    try_attempt(&fixture.backend, &mine).await.expect_err("no answer");
    let unheard = "SELECT count(*) FROM leasehold.locks WHERE name = 'quiet' AND owner IS NOT NULL";
    assert_eq!(
        (lost.hits(), &*fixture.server.sql(unheard)),
        (1, "1"),
        "the danger was there: it was granted"
    );
    let held = granted(&fixture.backend, &mine).await;
    let session = fixture.server.sql("SELECT pid FROM pg_locks WHERE locktype = 'advisory'");
    assert!(session.parse::<i32>().is_ok(), "the locks of {session:?}");
    // A renewal is this session's sign of life.
    let last_asked =
        || fixture.server.sql(&format!("SELECT query_start FROM pg_stat_activity WHERE pid = {session}"));
    let before = last_asked();
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    assert_ne!(last_asked(), before, "it was renewed elsewhere");
    release(&fixture.backend, &held).await;
    assert_eq!(locks(&fixture), 0);
}

/// An operator ends a session, or the server is killed: the holder is told long before his next renewal.
#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_session_is_told_at_once() {
    let fixture = fixture().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let mut leases = Vec::new();
    for text in ["other", "first", "second"] {
        let tried = client.try_acquire(&name(text), &Settings::new().ttl(TTL)).await.expect("answered");
        let TryAcquire::Granted(lease) = tried else { panic!("{tried:?}") };
        leases.push(lease);
    }
    let [other, first, second] = &leases[..] else { panic!("three were taken") };
    for (lease, is_killed) in [(first, false), (second, true)] {
        let renewed_at = lease.valid_until().expect("held");
        let ended = Instant::now();
        if is_killed {
            fixture.server.kill();
        } else {
            let its = "pid = (SELECT pid FROM leasehold.locks WHERE name = 'first')";
            assert_eq!(fixture.server.terminate(its), 1);
        }
        let over = tokio::time::timeout(TTL / 5, lease.lost()).await.expect("before a renewal is due");
        println!("told {:?} after the end of its session", ended.elapsed());
        assert!(over.to_string().contains("session"), "{over}");
        assert!(renewed_at > now() + TTL / 2, "the danger was there: it had long to go");
        if !is_killed {
            other.check().expect("the others go on");
        }
    }
    tokio::time::timeout(TTL / 5, other.lost()).await.expect("a server takes all of them along");
}

/// One session is silent: the leases of all others are renewed on time.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_session_costs_no_other_lease() {
    const SHORT: Duration = Duration::from_secs(4);
    let fixture = fixture().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let mut leases = Vec::new();
    for text in ["silent", "a", "b", "c"] {
        let tried = client.try_acquire(&name(text), &Settings::new().ttl(SHORT)).await.expect("answered");
        let TryAcquire::Granted(lease) = tried else { panic!("{tried:?}") };
        leases.push(lease);
    }
    let lost = lose_reply_about(&fixture, "silent");
    lost.wait_hits(1, SOON);
    tokio::time::timeout(SHORT * 2, leases[0].lost()).await.expect("the danger was there");
    let ended = now();
    for lease in &leases[1..] {
        let renewed =
            async || (lease.check().is_ok() && lease.valid_until()? > ended + SHORT / 2).then_some(());
        until("it is renewed beside the silent one", SHORT, renewed).await;
    }
}

/// A user's transaction has a name for long: whoever waits for it looks again at a measured pace.
#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_a_transaction_spins_not() {
    const WAIT: Duration = Duration::from_secs(2);
    let fixture = fixture().await;
    let mut user = fixture.user().await;
    let mut tx = user.begin().await.expect("begun");
    let taken = Xact::default().try_acquire(&mut tx, &name("n")).await.expect("answered");
    assert!(matches!(taken, XactAttempt::Granted(_)));
    let sent = || fixture.proxy.counts().to_server.messages;
    let before = sent();
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let waited = client.acquire(&name("n"), &Settings::new().ttl(TTL), Wait::AtMost(WAIT)).await;
    waited.expect_err("the transaction has it");
    let sent = sent() - before;
    println!("{sent} messages in {WAIT:?}");
    // Each look is up to four attempts and a mark; the pauses grow to a quarter of a second, some shortened by a half.
    assert!((4..250).contains(&sent), "{sent} messages in {WAIT:?}");
    tx.rollback().await.expect("rolled back");
    grant(&fixture.backend, "n", TTL).await;
}

/// A lock that came without a grant cannot be given back in time: the attempt ends all the same.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_without_a_grant_delays_nobody() {
    let fixture = fixture().await;
    let first = grant(&fixture.backend, "n", TTL).await;
    release(&fixture.backend, &first).await;
    // Without a floor nothing is granted, although the lock is free.
    fixture.server.sql("DELETE FROM leasehold.meta WHERE key = 'floor'");
    let held_back = fixture
        .proxy
        .once(When::request().containing("pg_advisory_unlock_all()::text AS unlocked, set"), Action::Hold);
    let started = Instant::now();
    try_attempt(&fixture.backend, &request("n", TTL)).await.expect_err("no floor");
    assert_eq!(held_back.hits(), 1, "the danger was there");
    assert!(started.elapsed() < TTL / 3, "{:?}", started.elapsed());
    fixture.backend.prepare().await.expect("mended");
    grant(&fixture.backend, "other", TTL).await;
}

/// A renewal that the server cancels is unknown, and tried again on the same session: the lease goes on.
#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_renewal_costs_no_lease() {
    let fixture = fixture().await;
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.server.sql(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(60); RETURN NEW; END $$;
         CREATE TRIGGER slow BEFORE UPDATE ON leasehold.locks FOR EACH ROW EXECUTE FUNCTION slow()",
    );
    let (backend, claim) = (fixture.backend.clone(), held.clone());
    let renewing = tokio::spawn(async move { try_renew(&backend, &claim).await });
    let cancel = "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE application_name = 'leasehold lock' AND wait_event = 'PgSleep'";
    until("it is cancelled", SOON, async || (fixture.server.sql(cancel) == "1").then_some(())).await;
    let error = renewing.await.expect("no panic").expect_err("cancelled");
    assert_eq!((error.kind(), error.effect()), (ErrorKind::Timeout, Effect::Unknown), "{error}");
    fixture.server.sql("DROP TRIGGER slow ON leasehold.locks");
    let answer = renew(&fixture.backend, &held).await;
    assert!(matches!(answer, RenewAnswer::Renewed { .. }), "{answer:?}");
}

/// An owner who has the name asks again, too late for the server: his session stays his.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_second_attempt_leaves_the_lease_its_session() {
    let fixture = fixture().await;
    let mine = request("n", TTL);
    let held = granted(&fixture.backend, &mine).await;
    fixture.backend.learn_server_time(Duration::from_secs(3600));
    assert_eq!(granted(&fixture.backend, &mine).await.token, held.token);
    // Whoever is given a session that has a lock gives that up too.
    let other = grant(&fixture.backend, "other", TTL).await;
    release(&fixture.backend, &other).await;
    assert_eq!(locks(&fixture), 1, "the lease has lost its lock");
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    release(&fixture.backend, &held).await;
    assert_eq!(locks(&fixture), 0);
}

/// Two attempts of one owner at once are one lease on one session.
#[tokio::test(flavor = "multi_thread")]
async fn two_attempts_of_one_owner_share_a_session() {
    let fixture = fixture().await;
    for round in 0..12 {
        // Sessions are opened, not taken from those that lie idle.
        fixture.server.terminate("application_name = 'leasehold lock'");
        let mine = request(&format!("n{round}"), TTL);
        let both = || async {
            until("an answer", SOON, async || try_attempt(&fixture.backend, &mine).await.ok()).await.0
        };
        let (one, two) = tokio::join!(both(), both());
        let (Attempt::Granted(one), Attempt::Granted(two)) = (one, two) else { panic!("held by itself") };
        assert_eq!(one.token, two.token);
        for _ in 0..3 {
            let answer = renew(&fixture.backend, &one).await;
            assert!(matches!(answer, RenewAnswer::Renewed { .. }), "round {round}: {answer:?}");
        }
        release(&fixture.backend, &one).await;
        until("no lock is left", SOON, async || (locks(&fixture) == 0).then_some(())).await;
    }
}

/// Numbers of locks begin anew when they have run out, and never two names have one.
#[tokio::test]
async fn numbers_of_locks_begin_anew() {
    let fixture = fixture().await;
    let first = grant(&fixture.backend, "first", TTL).await;
    fixture.server.sql("ALTER SEQUENCE leasehold.locks_id_seq RESTART WITH 2147483647");
    let mut held = vec![first];
    for text in ["last", "lowest", "next"] {
        held.push(grant(&fixture.backend, text, TTL).await);
    }
    assert_eq!(
        fixture.server.sql("SELECT string_agg(id::text, ' ' ORDER BY token) FROM leasehold.locks"),
        "1 2147483647 -2147483648 -2147483647"
    );
    // The number of a name that is still there is not given away.
    fixture.server.sql("ALTER SEQUENCE leasehold.locks_id_seq RESTART WITH 1");
    held.push(grant(&fixture.backend, "beside", TTL).await);
    let unknown = leasehold_core::ReleaseRequest::new(request("unknown", TTL).claim(), now());
    fixture.server.sql("ALTER SEQUENCE leasehold.locks_id_seq RESTART WITH 1");
    let released = leasehold_core::LeaseBackend::release(&fixture.backend, &unknown).await;
    assert!(matches!(released, Ok(Released::AlreadyReleased)), "{released:?}");
    assert_eq!(locks(&fixture), held.len());
    for lease in &held {
        assert!(matches!(renew(&fixture.backend, lease).await, RenewAnswer::Renewed { .. }));
        refusal(&rival(&fixture).await, lease.name.as_str(), TTL).await;
    }
}

/// A server that refuses connections is asked at a measured pace, however many want a lease.
#[tokio::test(flavor = "multi_thread")]
async fn tries_to_connect_are_bounded() {
    const FOR: Duration = Duration::from_secs(2);
    let fixture = fixture().await;
    fixture.proxy.refuse();
    fixture.proxy.cut();
    let before = fixture.backend.counters().connects;
    let until = Instant::now() + FOR;
    let callers: Vec<_> = (0..20)
        .map(|n| {
            let backend = fixture.backend.clone();
            tokio::spawn(async move {
                let mut failures = 0_u32;
                while Instant::now() < until {
                    failures +=
                        u32::from(try_attempt(&backend, &request(&format!("n{n}"), TTL)).await.is_err());
                }
                failures
            })
        })
        .collect();
    let mut failures = 0;
    for caller in callers {
        failures += caller.await.expect("no panic");
    }
    let connects = fixture.backend.counters().connects - before;
    println!("{failures} attempts failed, {connects} tries to connect");
    assert!(failures >= 20, "the danger was there: {failures}");
    // All twenty at once, and then one after the other with growing pauses.
    assert!((2..=40).contains(&connects), "{connects} tries to connect in {FOR:?}");
}

/// The token of a transaction is larger than what others wrote while it waited for the row.
#[tokio::test(flavor = "multi_thread")]
async fn a_transactions_token_is_above_the_rows_latest() {
    let fixture = fixture().await;
    let first = grant(&fixture.backend, "n", TTL).await;
    release(&fixture.backend, &first).await;
    let ahead = first.token.get() + 1_000_000_000_000;
    let (mut one, mut two) = (fixture.user().await, fixture.user().await);
    run(&mut one, &format!("BEGIN; UPDATE leasehold.locks SET token = {ahead} WHERE name = 'n'")).await;
    let asking = tokio::spawn(async move {
        let mut tx = two.begin().await.expect("begun");
        let taken = Xact::default().try_acquire(&mut tx, &name("n")).await.expect("answered");
        tx.commit().await.expect("committed");
        taken
    });
    let waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    until("it waits for the row", SOON, async || (fixture.server.sql(waits) == "1").then_some(())).await;
    run(&mut one, "COMMIT").await;
    let taken = asking.await.expect("no panic");
    assert!(matches!(taken, XactAttempt::Granted(token) if token.get() > ahead), "{taken:?}");
}

/// A burst of leases reuses the sessions of the one before. Afterwards the server gets its connections back.
#[tokio::test]
async fn sessions_of_a_burst_are_reused_and_then_closed() {
    let fixture = fixture().await;
    let logins_of_a_burst = async || {
        let before = fixture.backend.counters().connects;
        let mut held = Vec::new();
        for n in 0..16 {
            held.push(grant(&fixture.backend, &format!("n{n}"), TTL).await);
        }
        for grant in &held {
            release(&fixture.backend, grant).await;
        }
        fixture.backend.counters().connects - before
    };
    assert!(logins_of_a_burst().await >= 15);
    // On a busy machine a session may be idle for long enough to be closed.
    until("a burst without a login", SOON, async || (logins_of_a_burst().await == 0).then_some(())).await;
    let count = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold lock'";
    until("eight stay", SOON, async || (fixture.server.sql(count).trim() == "8").then_some(())).await;
}
