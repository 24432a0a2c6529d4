//! Leases that are session-level locks: what the server sees of them, and how they end.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    Attempt, ErrorKind, ForceRelease, LeaseAdmin, LeaseBackend, LeaseClient, LostCause, Released,
    RenewAnswer, Renewal, Settings, TryAcquire, Wait, Watchdog,
};
use leasehold_postgres::xact::{Xact, XactAttempt};
use leasehold_postgres::{Mode, Namespace, PostgresBackend};
use leasehold_testkit::postgres::{PgBouncer, PostgresOptions, PostgresServer};
use sqlx::Connection;

use crate::support::*;

/// Short enough to wait for, long enough for a busy machine.
const SHORT: Duration = Duration::from_secs(3);
/// Sessions that are leases, among those that may become some.
const HAS_A_LOCK: &str = "pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory')";

async fn fixture() -> Fixture {
    Fixture::with(PostgresOptions::new(), |config| {
        // Dozens of connections may have to be opened at once, on a busy machine.
        (config.mode, config.op_timeout, config.connect_timeout) = (Mode::Advisory, TTL / 2, TTL / 2);
    })
    .await
}

async fn rival(fixture: &Fixture) -> PostgresBackend {
    let mut config = config(fixture.server.addr());
    config.mode = Mode::Advisory;
    PostgresBackend::connect(config, fixture.watchdog.context()).await.expect("connect")
}

/// How many locks the server knows.
fn locks(server: &PostgresServer) -> usize {
    server.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'").parse().expect("a number")
}

/// B85, B86, B89: whoever races for a few names leaves no lock behind, and two tasks of a process never share one.
#[tokio::test(flavor = "multi_thread")]
async fn races_leave_no_lock() {
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
    /// Rounds of each task, and more where too few of them met.
    const ROUNDS: u32 = 6;
    const ROUNDS_MAX: u32 = 200;
    let fixture = fixture().await;
    let inside = Arc::new([const { AtomicU64::new(0) }; 5]);
    // How many attempts were granted, and how many were refused.
    let counts = Arc::new([const { AtomicU64::new(0) }; 2]);
    let tasks: Vec<_> = (0..50_usize)
        .map(|task| {
            let (backend, inside, counts) =
                (fixture.backend.clone(), Arc::clone(&inside), Arc::clone(&counts));
            tokio::spawn(async move {
                for round in 0..ROUNDS_MAX {
                    if round >= ROUNDS && counts.iter().all(|count| count.load(SeqCst) >= 20) {
                        break;
                    }
                    match attempt(&backend, &request(&format!("n{}", task % 5), TTL)).await {
                        Attempt::Granted(grant) => {
                            assert_eq!(inside[task % 5].fetch_add(1, SeqCst), 0, "overlap: two are inside");
                            tokio::task::yield_now().await;
                            inside[task % 5].fetch_sub(1, SeqCst);
                            assert!(matches!(release(&backend, &grant).await, Released::Released));
                            counts[0].fetch_add(1, SeqCst);
                        }
                        Attempt::Held(_) => _ = counts[1].fetch_add(1, SeqCst),
                    }
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("no panic");
    }
    let [won, refused] = [0, 1].map(|which| counts[which].load(SeqCst));
    println!("{won} granted, {refused} refused");
    assert!(won >= 20 && refused >= 20, "the danger was there: {won} granted, {refused} refused");
    assert_eq!(locks(&fixture.server), 0);
    let held = grant(&fixture.backend, "n0", TTL).await;
    assert_eq!(locks(&fixture.server), 1, "the measure shows what is held");
    // The same owner asking again counts the lock twice; a release gives it up all the same.
    let mut mine = request("n0", TTL);
    mine.owner = held.owner;
    assert_eq!(granted(&fixture.backend, &mine).await.token, held.token);
    release(&fixture.backend, &held).await;
    assert_eq!(locks(&fixture.server), 0);
}

/// An acquire and a release on a session that is there are one statement each.
#[tokio::test]
async fn a_pair_is_two_round_trips() {
    let fixture = fixture().await;
    // A name's first acquire and its second one each prepare a statement.
    for _ in 0..2 {
        release(&fixture.backend, &grant(&fixture.backend, "n", TTL).await).await;
    }
    let messages = || fixture.proxy.counts().to_server.messages;
    let sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold lock'";
    let before = messages();
    for _ in 0..20 {
        let held = grant(&fixture.backend, "n", TTL).await;
        release(&fixture.backend, &held).await;
    }
    assert_eq!(fixture.server.sql(sessions), "1");
    assert_eq!(messages() - before, 40);
}

/// B57: an operator ends the session. Its holder is told, nobody locks it again behind him, and the name is free only when
/// the time is over that he counted on.
#[tokio::test(flavor = "multi_thread")]
async fn an_ended_session_is_a_lost_lease_and_its_name_waits() {
    let fixture = fixture().await;
    let rival = rival(&fixture).await;
    let held = grant(&fixture.backend, "n", SHORT).await;
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
    let renewed = std::time::Instant::now();
    assert_eq!(fixture.server.terminate(HAS_A_LOCK), 1);
    until("the lock is gone", SOON, async || (locks(&fixture.server) == 0).then_some(())).await;
    let seen = refusal(&rival, "n", SHORT).await;
    assert_eq!(seen.holder.map(|holder| holder.token), Some(held.token), "the holder may still believe");
    for _ in 0..3 {
        let answer = renew(&fixture.backend, &held).await;
        assert!(matches!(answer, RenewAnswer::Lost(LostCause::SessionEnded)), "{answer:?}");
    }
    assert_eq!(locks(&fixture.server), 0, "locked again behind the holder's back");
    let (next, _) =
        until("the name is free", TTL, async || match attempt(&rival, &request("n", TTL)).await {
            Attempt::Granted(grant) => Some(grant),
            Attempt::Held(_) => None,
        })
        .await;
    // The row was dated after this clock was read; the server's steps are microseconds.
    assert!(renewed.elapsed() >= SHORT - Duration::from_millis(100), "{:?}", renewed.elapsed());
    assert!(next.token > held.token);
    assert!(matches!(release(&fixture.backend, &held).await, Released::NotHeld { .. }));
}

/// A holder that is silent for a ttl is cut off by the server, and another one is granted the name.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_holder_is_cut_off() {
    let fixture = fixture().await;
    let rival = rival(&fixture).await;
    let held = grant(&fixture.backend, "n", SHORT).await;
    let (_, took) = until("it is cut off", TTL, async || (locks(&fixture.server) == 0).then_some(())).await;
    assert!(took > SHORT / 2, "cut off after {took:?}");
    let client = LeaseClient::new(rival, &fixture.watchdog);
    let lease =
        client.acquire(&name("n"), &Settings::new().ttl(SHORT), Wait::AtMost(TTL)).await.expect("granted");
    assert!(lease.token() > held.token);
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Lost(_)));
    // Kept alive by the watchdog for longer than a ttl.
    let later = now() + SHORT * 2;
    until("it is renewed", TTL, async || (lease.valid_until().expect("still held") > later).then_some(()))
        .await;
    assert_eq!(locks(&fixture.server), 1);
    lease.release().await.expect("released");
}

/// While the session lives its lock holds, whatever the server's clock makes of the row.
#[tokio::test]
async fn a_clock_that_steps_frees_no_lock() {
    let fixture = fixture().await;
    let rival = rival(&fixture).await;
    let held = grant(&fixture.backend, "n", TTL).await;
    fixture.server.sql("UPDATE leasehold.locks SET expires_at = now() - interval '1 h'");
    refusal(&rival, "n", TTL).await;
    // Neither a renewal that comes too late nor the owner's next acquire frees it through another client.
    assert!(matches!(renew(&rival, &held).await, RenewAnswer::Lost(_)));
    refusal(&rival, "n", TTL).await;
    let mut again = request("n", TTL);
    again.owner = held.owner;
    assert!(matches!(attempt(&rival, &again).await, Attempt::Held(_)));
    refusal(&rival, "n", TTL).await;
    // Collecting leaves a name alone whose lock is held: it would get another number.
    fixture.server.sql("UPDATE leasehold.locks SET token_at = now() - interval '1 h'");
    fixture.backend.collect(Duration::ZERO).await.expect("collected");
    assert_eq!(fixture.server.sql("SELECT count(*) FROM leasehold.locks"), "1");
    assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Lost(_)));
    // The session was closed by that; the server needs a moment to notice.
    let (next, _) =
        until("the lock is given up", SOON, async || match attempt(&rival, &request("n", TTL)).await {
            Attempt::Granted(grant) => Some(grant),
            Attempt::Held(_) => None,
        })
        .await;
    assert!(next.token > held.token);
}

/// The holder's session has an idle timeout of a minute, which the other client cannot change.
#[tokio::test]
async fn a_grant_that_another_client_shortens_ends_in_time() {
    let fixture = fixture().await;
    let rival = rival(&fixture).await;
    for (text, renews) in [("renewed", true), ("acquired again", false)] {
        let held = grant(&fixture.backend, text, Duration::from_secs(60)).await;
        let mut again = request(text, Duration::from_secs(1));
        again.owner = held.owner;
        if renews {
            let answers = rival.renew(&[Renewal::new(held.claim(), again.store_ttl, now())]).await;
            assert!(matches!(answers[..], [Ok(RenewAnswer::Renewed { .. })]), "{answers:?}");
        } else {
            assert_eq!(granted(&rival, &again).await.token, held.token);
        }
        let is_over =
            async || rival.inspect(&held.name).await.expect("a look").holders.is_empty().then_some(());
        until("the grant expires", SOON, is_over).await;
        assert!(grant(&rival, text, TTL).await.token > held.token);
        assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Lost(_)));
    }
}

/// The holder's session is cut off after the first TTL, which the other client cannot change.
#[tokio::test]
async fn a_grant_that_another_client_extends_outlives_its_session() {
    let fixture = fixture().await;
    let rival = rival(&fixture).await;
    let held = grant(&fixture.backend, "n", SHORT).await;
    let extend = async |backend: &PostgresBackend| {
        let answers = backend.renew(&[Renewal::new(held.claim(), TTL, now())]).await;
        assert!(matches!(answers[..], [Ok(RenewAnswer::Renewed { .. })]), "{answers:?}");
    };
    extend(&rival).await;
    until("the session is cut off", TTL, async || (locks(&fixture.server) == 0).then_some(())).await;
    for backend in [&rival, &fixture.backend, &fixture.backend] {
        extend(backend).await;
        refusal(&rival, "n", TTL).await;
    }
    assert!(matches!(release(&fixture.backend, &held).await, Released::Released));
    assert!(grant(&rival, "n", TTL).await.token > held.token);
}

/// A forced release ends that lease alone, at once: its session is ended too.
#[tokio::test]
async fn a_forced_release_ends_one_session() {
    let fixture = fixture().await;
    let rival = rival(&fixture).await;
    let (held, other) =
        (grant(&fixture.backend, "n", TTL).await, grant(&fixture.backend, "other", TTL).await);
    let force = ForceRelease::new(name("n"), held.token, "an operator", "a test", Duration::ZERO, now());
    assert!(matches!(rival.force_release(&force).await, Ok(Released::Released)));
    let next =
        until("the session is ended", SOON, async || match attempt(&rival, &request("n", TTL)).await {
            Attempt::Granted(grant) => Some(grant),
            Attempt::Held(_) => None,
        });
    assert!(next.await.0.token > held.token);
    let answer = renew(&fixture.backend, &held).await;
    assert!(
        matches!(&answer, RenewAnswer::Lost(LostCause::Revoked { by, .. }) if by == "an operator"),
        "{answer:?}"
    );
    assert!(matches!(renew(&fixture.backend, &other).await, RenewAnswer::Renewed { .. }));
}

/// The server is killed: no session lock survives, and the rows keep the names until their time is over.
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_frees_no_name_early() {
    let fixture = fixture().await;
    let held = grant(&fixture.backend, "n", SHORT * 2).await;
    let granted_at = std::time::Instant::now();
    fixture.server.restart().expect("it starts again");
    let (answer, _) = until("an answer", TTL, async || try_renew(&fixture.backend, &held).await.ok()).await;
    assert!(matches!(answer, RenewAnswer::Lost(LostCause::SessionEnded)), "{answer:?}");
    let (_, _) = until("the name is free", TTL, async || {
        match try_attempt(&fixture.backend, &request("n", TTL)).await {
            Ok(Attempt::Granted(grant)) => {
                assert!(grant.token > held.token);
                Some(())
            }
            _ => None,
        }
    })
    .await;
    assert!(granted_at.elapsed() >= SHORT * 2 - Duration::from_millis(100), "{:?}", granted_at.elapsed());
}

/// So many leases as there are connections, and then a typed error; names and namespaces never share a lock.
#[tokio::test]
async fn sessions_are_bounded_and_locks_are_not_shared() {
    let fixture = Fixture::with(PostgresOptions::new(), |config| {
        (config.mode, config.connections) = (Mode::Advisory, Some(2));
    })
    .await;
    let first = grant(&fixture.backend, "a", TTL).await;
    let _second = grant(&fixture.backend, "b", TTL).await;
    let error = try_attempt(&fixture.backend, &request("c", TTL)).await.expect_err("no connection");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.message().contains("connections"), "{error}");
    release(&fixture.backend, &first).await;
    grant(&fixture.backend, "c", TTL).await;
    let mut other = config(fixture.server.addr());
    (other.mode, other.namespace) = (Mode::Advisory, Namespace::new("other").expect("legal"));
    let other = PostgresBackend::connect(other, fixture.watchdog.context()).await.expect("connect");
    grant(&other, "b", TTL).await;
    // The first name of this schema has the number of the first name of the other.
    grant(&other, "c", TTL).await;
    assert_eq!(locks(&fixture.server), 4);
}

/// B85: session locks behind a pooler in transaction mode are refused when connecting.
#[tokio::test]
async fn a_pooler_is_refused() {
    let server = PostgresServer::plain().expect("apt-get install postgresql");
    let watchdog = Watchdog::start().expect("a watchdog");
    for settings in ["", "ignore_startup_parameters = options"] {
        let pooler = PgBouncer::start(&server, 2, settings).expect("apt-get install pgbouncer");
        let mut config = config(pooler.addr());
        config.mode = Mode::Advisory;
        let error = PostgresBackend::connect(config, watchdog.context()).await.expect_err("refused");
        assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{error}");
        assert!(error.message().contains("pooler"), "{error}");
    }
}

/// B90: whenever the caller goes away, neither lock nor grant is left.
#[tokio::test(flavor = "multi_thread")]
async fn dropped_attempts_leave_nothing_behind() {
    let fixture = fixture().await;
    let rival = rival(&fixture).await;
    let client = LeaseClient::with_backend(Arc::new(fixture.backend.clone()), &fixture.watchdog);
    let warm = grant(&fixture.backend, "warm", TTL).await;
    release(&fixture.backend, &warm).await;
    let (mut round, mut dropped, mut granted, mut late) = (0_u32, 0_u32, 0_u32, 0_u32);
    // How long an attempt takes is the machine's affair: fifty rounds more are cut off later than those before.
    while round < 50 || (dropped.min(granted) < 5 && round < 1_000) {
        let text = format!("n{}", round % 7);
        let tried = tokio::time::timeout(
            Duration::from_micros(800) * (round % 50) * (round / 50 + 1),
            client.try_acquire(&name(&text), &Settings::new().ttl(TTL * 2)),
        )
        .await;
        match tried {
            Err(_) => dropped += 1,
            Ok(Ok(TryAcquire::Granted(lease))) => {
                granted += 1;
                drop(lease);
            }
            // An attempt that was dropped some rounds ago got the name only now: it is cleaned up all the same.
            Ok(Ok(TryAcquire::Held(_))) => late += 1,
            Ok(Err(error)) => panic!("{error}"),
        }
        let (free, took) =
            until("the name is free", TTL, async || match attempt(&rival, &request(&text, TTL)).await {
                Attempt::Granted(grant) => Some(grant),
                Attempt::Held(_) => None,
            })
            .await;
        assert!(took < SOON, "round {round}: {took:?}");
        release(&rival, &free).await;
        round += 1;
    }
    println!("{dropped} dropped, {granted} granted, {late} behind a late one");
    assert!(dropped >= 5 && granted >= 5, "the danger was there: {dropped} dropped, {granted} granted");
    until("no lock is left", SOON, async || (locks(&fixture.server) == 0).then_some(())).await;
}

/// A user's transaction that has a name keeps whoever raises the epoch waiting until it ends. No renewal stands behind that.
#[tokio::test(flavor = "multi_thread")]
async fn raising_the_epoch_beside_an_open_transaction_delays_no_renewal() {
    for mode in [Mode::Rows, Mode::Advisory] {
        // A statement may wait for a lock for three quarters of this.
        let fixture = Fixture::with(PostgresOptions::new(), |config| {
            (config.mode, config.op_timeout) = (mode, TTL);
        })
        .await;
        let held = grant(&fixture.backend, "held", TTL).await;
        let mut user = fixture.user().await;
        let mut tx = user.begin().await.expect("begun");
        let taken = Xact::default().try_acquire(&mut tx, &name("n")).await.expect("answered");
        assert!(matches!(taken, XactAttempt::Granted(_)), "{taken:?}");
        let backend = fixture.backend.clone();
        let raising = tokio::spawn(async move { backend.raise_epoch().await });
        until_blocked(&fixture.server, Duration::ZERO).await;
        let started = std::time::Instant::now();
        for _ in 0..5 {
            assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }));
        }
        assert!(started.elapsed() < SOON, "{mode:?}: {:?}", started.elapsed());
        assert!(!raising.is_finished(), "the danger was there");
        tx.commit().await.expect("committed");
        assert_eq!(raising.await.expect("no panic").expect("raised"), 1);
    }
}

/// It may vote in a quorum: what it is asked then is about its locks.
#[tokio::test]
async fn locks_can_be_a_node_of_a_quorum() {
    let fixture = fixture().await;
    serve_a_quorum(&fixture.backend).await;
}

/// A name for the length of a user's transaction: it excludes leases, and ends with the transaction.
#[tokio::test]
async fn a_transaction_is_a_lease() {
    let fixture = fixture().await;
    let xact = Xact::default();
    let (mut one, mut two) = (fixture.user().await, fixture.user().await);
    let mut tx = one.begin().await.expect("begun");
    let XactAttempt::Granted(first) = xact.try_acquire(&mut tx, &name("n")).await.expect("answered") else {
        panic!("held by nobody")
    };
    tx.commit().await.expect("committed");

    let mut tx = one.begin().await.expect("begun");
    let XactAttempt::Granted(second) = xact.try_acquire(&mut tx, &name("n")).await.expect("answered") else {
        panic!("held by nobody")
    };
    assert!(second > first);
    let mut other = two.begin().await.expect("begun");
    assert_eq!(xact.try_acquire(&mut other, &name("n")).await.expect("answered"), XactAttempt::Held);
    other.rollback().await.expect("rolled back");
    refusal(&fixture.backend, "n", TTL).await;
    tx.rollback().await.expect("rolled back");

    let held = grant(&fixture.backend, "n", TTL).await;
    assert!(held.token > second, "also above what was rolled back");
    let mut tx = one.begin().await.expect("begun");
    assert_eq!(xact.try_acquire(&mut tx, &name("n")).await.expect("answered"), XactAttempt::Held);
    tx.rollback().await.expect("rolled back");
    release(&fixture.backend, &held).await;
    let mut tx = one.begin().await.expect("begun");
    assert!(
        matches!(xact.try_acquire(&mut tx, &name("n")).await, Ok(XactAttempt::Granted(token)) if token > held.token)
    );
    tx.commit().await.expect("committed");
    assert_eq!(locks(&fixture.server), 0);
}
