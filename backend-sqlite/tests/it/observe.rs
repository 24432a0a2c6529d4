//! Watchers, where SQLite differs from other stores: other processes, and other clocks.

use std::time::Duration;

use leasehold_core::{LeaseBackend as _, LeaseName, Observe as _};
use sqlx::Executor as _;
use tokio::time::timeout;

use crate::support::*;

const SOON: Duration = Duration::from_secs(10);

#[tokio::test]
async fn a_watcher_ignores_renewals_and_sees_the_release_of_another_process() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let names: Vec<LeaseName> = (0..1_000).map(|index| name(&format!("n{index}"))).collect();
    let (held, _other) = (grant(backend, "n7", TTL).await, grant(backend, "n999", TTL).await);
    let before = backend.counters().calls;
    let mut watcher = backend.watch(&names).await.expect("watching");
    let seen = watcher.inspect().await.expect("inspected");
    assert_eq!(
        (seen[7].holder().map(|it| it.token), backend.counters().calls - before),
        (Some(held.token), 1)
    );
    renew(backend, &held).await;
    assert!(timeout(Duration::from_millis(200), watcher.changed()).await.is_err(), "signalled by a renewal");
    let release = "UPDATE leasehold_leases SET owner = NULL, expires_us = 0 WHERE name = 'n999'";
    fixture.raw().await.execute(release).await.expect("released");
    timeout(SOON, watcher.changed()).await.expect("signalled");
}

#[tokio::test]
async fn a_watcher_sees_the_grants_of_another_clock_expire() {
    let fixture = Fixture::new().await;
    let foreigner = fixture.foreigner("before the reboot").await;
    for text in ["a", "b"] {
        grant(&foreigner, text, Duration::from_millis(200)).await;
    }
    let mut watcher = fixture.backend.watch(&[name("a"), name("b")]).await.expect("watching");
    assert!(watcher.inspect().await.expect("inspected").iter().all(|seen| seen.free_in.is_some()));
    until("both names are free", SOON, async || {
        watcher.inspect().await.expect("inspected").iter().all(|seen| seen.free_in.is_none()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_waiter_sees_the_conversion_of_another_process() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    grant(backend, "n", TTL).await;
    let mut waiter = backend.waiter(&request("n", TTL)).await.expect("a waiter");
    let seen = refusal(backend, "n", TTL).await;
    let convert = "UPDATE leasehold_leases SET owner = lower(hex(randomblob(16)))";
    fixture.raw().await.execute(convert).await.expect("converted");
    timeout(SOON, waiter.wait(&seen)).await.expect("woken although the token is the same");
}
