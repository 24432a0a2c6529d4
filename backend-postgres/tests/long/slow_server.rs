//! A server that answers late: under load, or when it wakes up.

use std::time::Duration;

use leasehold_core::{
    Effect, ErrorKind, LeaseBackend, LeaseClient, ReleaseRequest, RenewAnswer, Renewal, Settings, TryAcquire,
    Watchdog,
};
use leasehold_postgres::{Mode, PostgresBackend};
use leasehold_testkit::SlowDisk;
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use leasehold_testkit::proxy::{Action, Direction, Framing, Proxy, When};

use crate::support::*;

/// The watchdog gives each try a sixth of the TTL. Every answer here takes longer, but arrives before the deadline.
#[tokio::test(flavor = "multi_thread")]
async fn answers_that_outlast_every_try_keep_the_lease() {
    const LEASE: Duration = Duration::from_secs(3);
    for (mode, is_cut) in [(Mode::Rows, false), (Mode::Rows, true), (Mode::Advisory, false)] {
        let fixture = Fixture::patient(mode).await;
        let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
        let tried = client.try_acquire(&name("slowly"), &Settings::new().ttl(LEASE)).await;
        let Ok(TryAcquire::Granted(lease)) = tried else { panic!("{tried:?}") };
        let late =
            fixture.proxy.always(When::reply_to_request().containing("slowly"), Action::Delay(LEASE / 5));
        if is_cut {
            fixture.proxy.cut();
        }
        let end = now() + LEASE * 2;
        until("two TTLs pass", SOON, async || {
            lease.check().unwrap_or_else(|over| panic!("{mode:?}, cut: {is_cut}: {over}"));
            (now() >= end).then_some(())
        })
        .await;
        assert!(late.hits() >= 3, "the danger was there");
    }
}

/// A late answer proves only what its own request asked for, and only from the time that it was sent.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_answer_promises_no_more_than_the_store_has() {
    let Fixture { backend, proxy, .. } = &Fixture::patient(Mode::Rows).await;
    let held = grant(backend, "slowly", TTL).await;
    let renew = async |ttl| backend.renew(&[Renewal::new(held.claim(), ttl, now())]).await.remove(0);
    let hold_reply = || proxy.once(When::reply_to_request().containing("slowly"), Action::Hold);
    let give_up_a_renewal = async || {
        let reply = hold_reply();
        tokio::select! {
            answer = renew(TTL) => panic!("{answer:?}"),
            _ = until("the server has answered", SOON, async || (reply.hits() == 1).then_some(())) => reply,
        }
    };

    let first = give_up_a_renewal().await;
    let (second, between) = (hold_reply(), now());
    let (answer, ()) = tokio::join!(renew(TTL), async {
        until("it is sent again", SOON, async || (second.hits() == 1).then_some(())).await;
        first.release();
    });
    assert!(anchor(&answer.expect("the first answer")) < between);
    second.release();

    renew(TTL / 2).await.expect("shortened");
    let longer = give_up_a_renewal().await;
    renew(TTL / 2).await.expect("shortened");
    longer.release();
    let sent = now();
    assert!(anchor(&renew(TTL).await.expect("extended")) >= sent, "the store had the shorter TTL");

    let before_release = give_up_a_renewal().await;
    release(backend, &held).await;
    before_release.release();
    let answer = renew(TTL).await;
    assert!(matches!(answer, Ok(RenewAnswer::Lost(_))), "{answer:?}");
}

/// The second way to release finds the name free. That must not read as a lease that was lost earlier.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_release_of_a_lock_is_no_loss() {
    let fixture = Fixture::with(PostgresOptions::new(), |config| config.mode = Mode::Advisory).await;
    let held = grant(&fixture.backend, "slowly", TTL).await;
    let late = fixture.proxy.once(When::reply_to_request().containing("slowly"), Action::Hold);
    let answer = fixture.backend.release(&ReleaseRequest::new(held.claim(), now())).await;
    assert_eq!(late.hits(), 1, "the danger was there");
    assert!(answer.as_ref().is_err_and(|error| error.effect() == Effect::Unknown), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_login_may_take_three_seconds() {
    let (server, watchdog) =
        (PostgresServer::plain().expect("a server"), Watchdog::start().expect("threads"));
    let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let logins = When::request().containing("application_name\0");
    let late = proxy.always(logins, Action::Delay(Duration::from_secs(3)));
    let mut hasty = config(proxy.addr());
    hasty.connect_timeout = Duration::from_millis(200);
    let error = PostgresBackend::connect(hasty, watchdog.context()).await.expect_err("timed out");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    let backend =
        PostgresBackend::connect(config(proxy.addr()), watchdog.context()).await.expect("connected");
    grant(&backend, "n", TTL).await;
    assert!(late.hits() >= 2, "the danger was there");
}

/// As a load balancer does after its idle timeout.
#[tokio::test(flavor = "multi_thread")]
async fn connections_that_were_closed_while_idle_fail_no_call() {
    const IDLE: &str = "SELECT bool_and(state_change < now() - interval '3 s') FROM pg_stat_activity
        WHERE application_name LIKE 'leasehold%'";
    for mode in [Mode::Rows, Mode::Advisory] {
        let Fixture { backend, proxy, server, .. } = &Fixture::patient(mode).await;
        let held = grant(backend, "n", TTL).await;
        if mode == Mode::Advisory {
            release(backend, &held).await;
        }
        until("they are idle", SOON, async || (server.sql(IDLE) == "t").then_some(())).await;
        assert!(proxy.cut() >= 2, "the danger was there");
        if mode == Mode::Rows {
            assert!(matches!(renew(backend, &held).await, RenewAnswer::Renewed { .. }));
        }
        grant(backend, "m", TTL).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_of_an_idle_connection_takes_no_time_from_a_renewal() {
    let timeout = Duration::from_secs(3);
    let fixture = Fixture::with(PostgresOptions::new(), |config| config.op_timeout = timeout).await;
    let held = grant(&fixture.backend, "slowly", TTL * 4).await;
    let renew = async || fixture.backend.renew(&[Renewal::new(held.claim(), TTL * 4, now())]).await.remove(0);
    renew().await.expect("the statement is prepared");
    // Only time makes a connection idle.
    tokio::time::sleep(Duration::from_millis(2_100)).await;
    fixture.proxy.latency(Direction::ToClient, timeout * 3 / 5, Duration::ZERO);
    let began = now();
    let answer = renew().await;
    assert!(matches!(answer, Ok(RenewAnswer::Renewed { .. })), "{answer:?}");
    assert!(now().since(began) > timeout, "the connection was not checked");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_confirmed_before_its_flush() {
    let flush = Duration::from_millis(100);
    SlowDisk::for_servers(flush).expect("a C compiler");
    let fixture = Fixture::patient(Mode::Rows).await;
    repeat_waits_for_the_flush(&fixture.backend, &fixture.rival().await, flush).await;
}
