//! Tests that Redis and PostgreSQL share. Each includes this file in its `tests/long`, and provides `support::Fixture`.
#![allow(clippy::future_not_send)] // awaited by the test itself, never spawned

use std::time::{Duration, Instant};

use leasehold_core::{
    Attempt, ForceRelease, Grant, LeaseAdmin, LeaseBackend, LeaseClient, LostCause, ReleaseRequest, Released,
    RenewAnswer, Settings, TryAcquire,
};
use leasehold_testkit::proxy::{Action, Direction, Ending, Peer, Proxy, When};

use crate::support::*;

/// The operation timeout of the tests that let it pass.
pub(crate) const LIMIT: Duration = Duration::from_millis(400);
/// Far more than a round trip on a busy machine, far less than the TTL.
const SOON: Duration = Duration::from_secs(10);

fn impatient_client(fixture: &Fixture) -> LeaseClient {
    LeaseClient::with_operation_timeout(
        std::sync::Arc::new(fixture.backend.clone()),
        &fixture.watchdog,
        LIMIT,
    )
}

/// Caches the script or statement, so that one request is one attempt.
async fn warm_up(fixture: &Fixture) {
    let warm = grant(&fixture.backend, "warm", TTL).await;
    release(&fixture.backend, &warm).await;
}

/// Polls until `rival` is granted the name, and returns how long that took.
async fn until_free(rival: &dyn LeaseBackend, text: &str) -> Duration {
    let is_granted =
        async || matches!(attempt(rival, &request(text, TTL)).await, Attempt::Granted(_)).then_some(());
    until("the name is free", TTL, is_granted).await.1
}

/// A user's runtime may come and go: its connections go with it, and the next one makes its own.
#[test]
fn runtimes_come_and_go() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let first = runtime();
    let fixture = first.block_on(Fixture::new());
    let held = first.block_on(grant(&fixture.backend, "n", TTL));
    // The first runtime is there, and nobody drives it.
    let second = runtime();
    second.block_on(async {
        assert!(matches!(renew(&fixture.backend, &held).await, RenewAnswer::Renewed { .. }))
    });
    second.block_on(refusal(&fixture.backend, "n", TTL));
    drop(second);
    drop(first);
    for _ in 0..20 {
        let next = runtime();
        next.block_on(refusal(&fixture.backend, "n", TTL));
    }
    runtime().block_on(release(&fixture.backend, &held));
    let open: usize = fixture.proxy.connections();
    assert!(open <= 12, "{open} connections are left");
}

/// A runtime that was built without I/O and timers takes leases all the same.
#[test]
fn a_bare_runtime_takes_leases() {
    let fixture = tokio::runtime::Runtime::new().expect("a runtime").block_on(Fixture::new());
    let bare = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    bare.block_on(async {
        let held = grant(&fixture.backend, "n", TTL).await;
        assert!(matches!(release(&fixture.backend, &held).await, Released::Released));
        assert!(fixture.backend.waiter(&request("n", TTL)).await.is_ok());
    });
}

/// `greeting` is in the first request of a connection for renewals.
pub(crate) async fn silent_connections(greeting: &str) {
    // All are there before the first lease is: a server's start blocks whoever looks after the others.
    let [standing, opening, hole] = [Fixture::new().await, Fixture::new().await, Fixture::new().await];
    tokio::join!(
        outlives("dead while it stands", &standing, |link| _ = link.half_open(Peer::Server)),
        outlives("dead while it is opened", &opening, |link| {
            link.once(When::request().containing(greeting), Action::Lose(Ending::Hang));
            link.cut();
        }),
        outlives("opened in a black hole", &hole, |link| {
            link.black_hole();
            link.reset();
        }),
    );
}

/// A lease is held for two ttls more after `fault` has met one of its connections.
async fn outlives(what: &str, fixture: &Fixture, fault: impl FnOnce(&Proxy)) {
    const SHORT: Duration = Duration::from_secs(3);
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let tried = client.try_acquire(&name("n"), &Settings::new().ttl(SHORT)).await;
    let Ok(TryAcquire::Granted(lease)) = tried else { panic!("{what}: {tried:?}") };
    fault(&fixture.proxy);
    // The first renewal comes after a third of the ttl.
    until(what, SHORT, async || {
        let counts = fixture.proxy.counts();
        (counts.half_open + counts.hung + counts.to_server.lost > 0).then_some(())
    })
    .await;
    fixture.proxy.heal();
    let end = now() + SHORT * 2;
    until(what, SHORT * 3, async || {
        lease.check().expect(what);
        (now() >= end).then_some(())
    })
    .await;
}

/// `acquire_of` matches the request for a name. The client gives up at most `slack` after its timeout.
pub(crate) async fn delayed_acquire(
    fixture: &Fixture,
    slack: Duration,
    acquire_of: impl Fn(&str) -> When,
    is_free: impl Fn(&str) -> bool,
) {
    let rival = fixture.rival().await;
    let client = impatient_client(fixture);
    for delay in [LIMIT / 8, LIMIT * 2, LIMIT * 4] {
        let text = format!("n{}", delay.as_millis());
        warm_up(fixture).await;
        let late = fixture.proxy.once(acquire_of(&text), Action::Delay(delay));
        let started = Instant::now();
        let tried = client.try_acquire(&name(&text), &Settings::new()).await;
        let took = started.elapsed();
        assert_eq!(late.hits(), 1, "the danger was there");
        if delay < LIMIT {
            assert!(matches!(tried, Ok(TryAcquire::Granted(_))), "{tried:?}");
            continue;
        }
        assert!(tried.is_err(), "{tried:?}");
        assert!(took < LIMIT + slack, "it took {took:?}");
        // When the request has arrived, and for a while after, the name is free.
        tokio::time::sleep((delay + LIMIT).saturating_sub(started.elapsed())).await;
        assert!(is_free(&text), "delayed by {delay:?}");
        let free = grant(&rival, &text, TTL).await;
        release(&rival, &free).await;
    }
}

/// `was_granted` asks the server about the name `n`. `slack` allows for a backoff, a reconnect and the call.
pub(crate) async fn lost_replies(fixture: &Fixture, slack: Duration, was_granted: impl Fn() -> bool) {
    let rival = fixture.rival().await;
    let client = impatient_client(fixture);
    warm_up(fixture).await;
    fixture.proxy.block(Direction::ToClient);
    let tried = client.try_acquire(&name("n"), &Settings::new()).await;
    assert!(tried.is_err(), "{tried:?}");
    assert!(was_granted(), "the danger was there: it was granted");
    fixture.proxy.heal();
    let took = until_free(&rival, "n").await;
    assert!(took < LIMIT * 2 + slack, "{took:?}");
}

/// Drops each attempt one `step` later than the last, until `enough` were dropped and as many granted.
pub(crate) async fn dropped_attempts(step: Duration, enough: u32) {
    let fixture = Fixture::new().await;
    let rival = fixture.rival().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    fixture.proxy.latency(Direction::ToClient, Duration::from_millis(4), Duration::ZERO);
    let (mut round, mut dropped, mut granted) = (0_u32, 0_u32, 0_u32);
    // How long an attempt takes is the machine's affair: sixty rounds more are cut off later than those before.
    while round < 60 || (dropped.min(granted) < enough && round < 1_200) {
        let text = format!("n{round}");
        let tried = tokio::time::timeout(
            step * (round % 60) * (round / 60 + 1),
            client.try_acquire(&name(&text), &Settings::new().ttl(TTL * 2)),
        )
        .await;
        match tried {
            Err(_) => dropped += 1,
            Ok(tried) => {
                granted += 1;
                drop(tried.expect("granted"));
            }
        }
        let took = until_free(&rival, &text).await;
        assert!(took < SOON, "round {round}: {took:?}");
        round += 1;
    }
    println!("{dropped} dropped, {granted} granted");
    assert!(
        dropped >= enough && granted >= enough,
        "the danger was there: {dropped} dropped, {granted} granted"
    );
}

/// Takes the server away, lets 40 tasks call it for `time`, and returns how many calls failed.
pub(crate) async fn calls_during_an_outage(fixture: &Fixture, held: &Grant, time: Duration) -> u32 {
    fixture.proxy.refuse();
    fixture.proxy.cut();
    let until = Instant::now() + time;
    let callers: Vec<_> = (0..40)
        .map(|n| {
            let (backend, held) = (fixture.backend.clone(), held.clone());
            tokio::spawn(async move {
                let mut failures = 0;
                while Instant::now() < until {
                    failures += u32::from(match n % 2 {
                        0 => try_renew(&backend, &held).await.is_err(),
                        _ => try_attempt(&backend, &request("m", TTL)).await.is_err(),
                    });
                }
                failures
            })
        })
        .collect();
    let mut failures = 0;
    for caller in callers {
        failures += caller.await.expect("no panic");
    }
    failures
}

/// `while_kept` makes the store's own checks on the released grant.
pub(crate) async fn kept_name(fixture: &Fixture, while_kept: impl AsyncFnOnce(&Grant)) {
    let held = grant(&fixture.backend, "n", TTL).await;
    let mut kept = ReleaseRequest::new(held.claim(), now());
    kept.keep_for = TTL;
    assert!(matches!(fixture.backend.release(&kept).await, Ok(Released::Released)));
    assert!(matches!(fixture.backend.release(&kept).await, Ok(Released::AlreadyReleased)));
    let seen = refusal(&fixture.backend, "n", TTL).await;
    assert!(seen.holder.is_none() && seen.remaining > Some(TTL / 2), "{seen:?}");
    while_kept(&held).await;
    let floor = fixture.backend.inspect(&name("n")).await.expect("inspect").token_floor.expect("a floor");
    assert_eq!(floor, held.token);
    let force = |token| ForceRelease::new(name("n"), token, "an operator", "a test", Duration::ZERO, now());
    let wrong = fixture.backend.force_release(&force(token(7))).await.expect("answered");
    assert!(matches!(wrong, Released::NotHeld { by: None }), "{wrong:?}");
    let right = fixture.backend.force_release(&force(floor)).await.expect("answered");
    assert!(matches!(right, Released::Released), "{right:?}");
    assert!(grant(&fixture.backend, "n", TTL).await.token > floor);
}

/// `has_over_31_s` asks the server how long the name `n` is still held.
pub(crate) async fn same_owner(fixture: &Fixture, has_over_31_s: impl Fn() -> bool) {
    let mut mine = request("n", TTL);
    let first = granted(&fixture.backend, &mine).await;
    mine.store_ttl = TTL * 2;
    assert_eq!(granted(&fixture.backend, &mine).await.token, first.token);
    assert!(has_over_31_s());
    mine.store_ttl = TTL;
    mine.token_floor = Some(first.token);
    let floored = granted(&fixture.backend, &mine).await;
    assert!(floored.token > first.token, "a floor at the token asks for a larger one");
    assert_eq!(
        granted(&fixture.backend, &mine).await.token,
        floored.token,
        "a floor below it asks for nothing"
    );
    // A raised floor binds the next holder, and leaves this one its token.
    let raised = token(floored.token.get() + 1_000_000_000);
    fixture.backend.raise_floor(Some(&name("n")), raised).await.expect("raised");
    mine.token_floor = None;
    assert_eq!(granted(&fixture.backend, &mine).await.token, floored.token);
    let seen = fixture.backend.inspect(&name("n")).await.expect("inspect");
    assert_eq!((seen.holder().map(|h| h.token), seen.token_floor), (Some(floored.token), Some(raised)));
    release(&fixture.backend, &floored).await;
    assert!(grant(&fixture.backend, "n", TTL).await.token > raised);
}

/// `record` reads all that the server has of the name `n`.
pub(crate) async fn late_calls(
    fixture: &Fixture,
    has_expired: impl Fn() -> bool,
    record: impl Fn() -> String,
) {
    let first = grant(&fixture.backend, "n", Duration::from_millis(100)).await;
    until("it runs out", SOON, async || has_expired().then_some(())).await;
    let before = record();
    let answer = renew(&fixture.backend, &first).await;
    assert!(matches!(answer, RenewAnswer::Lost(LostCause::ExpiredInStore)), "{answer:?}");
    assert_eq!(record(), before, "revived");

    let second = grant(&fixture.rival().await, "n", TTL).await;
    let before = record();
    let RenewAnswer::Lost(LostCause::Taken { by }) = renew(&fixture.backend, &first).await else {
        panic!("not told that it was taken")
    };
    assert_eq!(by.token, second.token);
    let released = release(&fixture.backend, &first).await;
    assert!(
        matches!(&released, Released::NotHeld { by: Some(by) } if by.token == second.token),
        "{released:?}"
    );
    assert_eq!(record(), before);
}
