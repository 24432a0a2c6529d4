//! Waiting over one connection that listens, gets lost and comes back.

use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_core::{Contention, LeaseBackend, LeaseClient, Settings, Wait};
use leasehold_testkit::postgres::PostgresOptions;
use sqlx::postgres::{PgListener, PgPoolOptions};

use crate::support::*;

fn client(fixture: &Fixture) -> LeaseClient {
    LeaseClient::with_backend(Arc::new(fixture.backend.clone()), &fixture.watchdog)
}

fn settings() -> Settings {
    Settings::new().ttl(TTL)
}

async fn woken_within(
    waiter: &mut Box<dyn leasehold_core::Waiter>,
    seen: &Contention,
    bound: Duration,
) -> bool {
    tokio::time::timeout(bound, waiter.wait(seen)).await.is_ok()
}

/// A release in another client wakes the first waiter and no other.
#[tokio::test(flavor = "multi_thread")]
async fn a_release_wakes() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    for _ in 0..3 {
        let held = grant(&rival, "n", TTL).await;
        let wanted = request("n", TTL);
        let mut first = fixture.backend.waiter(&wanted).await.expect("listening");
        let mut second = fixture.backend.waiter(&request("n", TTL)).await.expect("listening");
        let seen = refusal(&fixture.backend, "n", TTL).await;
        assert!(!woken_within(&mut first, &seen, Duration::from_millis(100)).await, "woken by nothing");
        release(&rival, &held).await;
        assert!(woken_within(&mut first, &seen, SOON).await && first.lag().is_some(), "not notified");
        assert!(!woken_within(&mut second, &seen, Duration::from_millis(100)).await, "the second was woken");
        first.leave().await;
        assert!(
            woken_within(&mut second, &seen, SOON).await && second.lag().is_some(),
            "the turn was not passed on"
        );
        second.leave().await;
        assert_eq!(fixture.field("n", "queue IS NULL"), "t");
    }
}

/// Nobody is told of a release that nobody waits for.
#[tokio::test(flavor = "multi_thread")]
async fn a_release_without_waiters_tells_nobody() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let url = format!("postgres://postgres@{}/postgres", fixture.server.addr());
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await.expect("connect");
    let mut listener = PgListener::connect_with(&pool).await.expect("connect");
    listener.listen("leasehold.leasehold").await.expect("listening");
    for _ in 0..5 {
        let held = grant(&rival, "n", TTL).await;
        refusal(&fixture.backend, "n", TTL).await;
        release(&rival, &held).await;
    }
    let held = grant(&rival, "told", TTL).await;
    let mut waiter = fixture.backend.waiter(&request("told", TTL)).await.expect("listening");
    let seen = refusal(&fixture.backend, "told", TTL).await;
    let waiting = tokio::spawn(async move {
        waiter.wait(&seen).await;
        waiter.leave().await;
    });
    until("the row is marked", SOON, async || (fixture.field("told", "waited") == "t").then_some(())).await;
    release(&rival, &held).await;
    let first = tokio::time::timeout(SOON, listener.recv()).await.expect("told").expect("heard");
    assert!(first.payload().ends_with("\ntold"), "a release that nobody waited for was told");
    waiting.await.expect("woken");
    // The mark is the grant's: the next holder begins without.
    let held = grant(&rival, "told", TTL).await;
    assert_eq!(fixture.field("told", "waited"), "f");
    release(&rival, &held).await;
}

/// B37: fifty wait on one name in one process, and all get it, with one connection that listens.
#[tokio::test(flavor = "multi_thread")]
async fn fifty_waiters_share_one_connection() {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    let tasks: Vec<_> = (0..50)
        .map(|_| {
            let client = client(&fixture);
            tokio::spawn(async move {
                let lease = client.acquire(&name("n"), &settings(), Wait::AtMost(TTL)).await?;
                lease.release().await.expect("released");
                Ok::<(), leasehold_core::AcquireError>(())
            })
        })
        .collect();
    until("somebody waits", SOON, async || (fixture.field("n", "waited") == "t").then_some(())).await;
    release(&rival, &held).await;
    for task in tasks {
        task.await.expect("no panic").expect("granted");
    }
    assert_eq!(fixture.backend.counters().listener_connects, 1);
    assert_eq!(fixture.backend.waited_names(), 0);
    // Nobody waits any more: the connection is given up.
    let listening = || {
        fixture
            .server
            .sql("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold waiting'")
    };
    until("disconnected", TTL, async || (listening() == "0").then_some(())).await;
}

/// B34: the connection that listens is ended again and again, and the server restarted: waiters get their name soon
/// after the release, and nobody spins.
#[tokio::test(flavor = "multi_thread")]
async fn waiters_survive_the_loss_of_their_connection() {
    let fixture = Fixture::with(PostgresOptions::new().set("idle_session_timeout", "1500ms"), |_| {}).await;
    for restarts in [false, true] {
        let rival = fixture.rival().await;
        let held = grant(&rival, "n", TTL * 2).await;
        let waiting = client(&fixture);
        let acquiring =
            tokio::spawn(
                async move { waiting.acquire(&name("n"), &settings(), Wait::AtMost(TTL * 2)).await },
            );
        let listening = || {
            fixture.server.try_sql(
                "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'leasehold waiting' AND state = 'idle' AND query <> ''",
            )
        };
        for _ in 0..3 {
            until("it listens", SOON, async || (listening().ok()? == "1").then_some(())).await;
            if restarts {
                fixture.server.restart().expect("it starts again");
            } else {
                assert!(fixture.server.terminate("application_name = 'leasehold waiting'") >= 1);
            }
        }
        assert!(!acquiring.is_finished());
        until("the release", SOON, async || {
            rival.release(&leasehold_core::ReleaseRequest::new(held.claim(), now())).await.ok()
        })
        .await;
        let released = Instant::now();
        let lease = acquiring.await.expect("no panic").expect("granted");
        assert!(released.elapsed() < SOON, "{:?}", released.elapsed());
        assert!(lease.token() > held.token);
        lease.release().await.expect("released");
    }
    let tries = fixture.backend.counters().listener_connects;
    assert!((2..60).contains(&tries), "{tries} tries to listen");
}

/// A row that somebody has locked cannot be marked: the waiter looks again by itself.
#[tokio::test(flavor = "multi_thread")]
async fn a_row_that_cannot_be_marked_is_looked_at_again() {
    let fixture =
        Fixture::with(PostgresOptions::new(), |config| config.op_timeout = Duration::from_millis(400)).await;
    let rival = fixture.rival().await;
    let held = grant(&rival, "n", TTL).await;
    let seen = refusal(&fixture.backend, "n", TTL).await;
    let mut user = fixture.user().await;
    run(&mut user, "BEGIN; SELECT FROM leasehold.leases WHERE name = 'n' FOR UPDATE").await;
    let mut waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("listening");
    assert!(woken_within(&mut waiter, &seen, SOON).await, "it trusts a mark that it could not leave");
    run(&mut user, "COMMIT").await;
    // A waiter polls until the backoff after its failed refresh is over.
    let began = Instant::now();
    while woken_within(&mut waiter, &seen, Duration::from_millis(300)).await {
        assert!(began.elapsed() < SOON, "the mark is never left");
    }
    release(&rival, &held).await;
    assert!(woken_within(&mut waiter, &seen, SOON).await);
}

/// The server cannot be asked: joining says so within the time limit, and nothing is left behind.
#[tokio::test(flavor = "multi_thread")]
async fn joining_ends_in_time_when_nobody_answers() {
    let fixture =
        Fixture::with(PostgresOptions::new(), |config| config.op_timeout = Duration::from_millis(500)).await;
    fixture.proxy.black_hole();
    let started = Instant::now();
    fixture.backend.waiter(&request("n", TTL)).await.expect_err("nobody answers");
    assert!(started.elapsed() < SOON, "{:?}", started.elapsed());
    assert_eq!(fixture.backend.waited_names(), 0);
}

/// Whoever is woken runs code of the user, here one that drops another waiter: the thread that wakes, which renews too, goes
/// on.
#[tokio::test(flavor = "multi_thread")]
async fn a_waker_may_drop_waiters() {
    type Slot = Arc<std::sync::Mutex<Option<Box<dyn leasehold_core::Waiter>>>>;
    struct Dropping(Slot, std::task::Waker);
    impl std::task::Wake for Dropping {
        fn wake(self: Arc<Self>) {
            // The answers to its calls come on this test's own threads.
            let is_told = std::thread::current().name() == Some("leasehold-io");
            let other = self.0.lock().expect("no panic").take_if(|_| is_told);
            drop(other);
            self.1.wake_by_ref();
        }
    }
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let other = grant(&rival, "other", TTL).await;
    let dropped = fixture.backend.waiter(&request("other", TTL)).await.expect("listening");
    let slot = Slot::new(std::sync::Mutex::new(Some(dropped)));
    // A release that is quicker than the waiter falls asleep wakes nobody.
    for _ in 0..20 {
        let held = grant(&rival, "n", TTL).await;
        let mut waiter = fixture.backend.waiter(&request("n", TTL)).await.expect("listening");
        let seen = refusal(&fixture.backend, "n", TTL).await;
        let of_waker = Arc::clone(&slot);
        let waiting = tokio::spawn(async move {
            let mut waking = std::pin::pin!(waiter.wait(&seen));
            std::future::poll_fn(|cx| {
                let waker = Arc::new(Dropping(Arc::clone(&of_waker), cx.waker().clone())).into();
                waking.as_mut().poll(&mut std::task::Context::from_waker(&waker))
            })
            .await;
        });
        until("it leaves its mark", SOON, async || (fixture.field("n", "waited") == "t").then_some(())).await;
        release(&rival, &held).await;
        tokio::time::timeout(SOON, waiting).await.expect("woken").expect("no panic");
        until("it has left", SOON, async || (fixture.field("n", "queue IS NULL") == "t").then_some(())).await;
        if slot.lock().expect("no panic").is_none() {
            break;
        }
    }
    assert!(slot.lock().expect("no panic").is_none(), "the danger was there");
    let renewed = tokio::time::timeout(SOON, try_renew(&fixture.backend, &other)).await;
    assert!(matches!(renewed, Ok(Ok(_))), "the thread that renews is blocked: {renewed:?}");
    assert_eq!(fixture.backend.waited_names(), 0);
}
