//! Hundreds of waiters on one name.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::{Contention, LeaseBackend, LeaseClient, Settings, TryAcquire, Watchdog};
use leasehold_postgres::{Mode, PostgresBackend};
use leasehold_testkit::postgres::PostgresOptions;

use crate::support::*;

const WAITERS: u64 = 500;
/// Each has a listener and up to eight connections for its waiters.
const CLIENTS: u64 = 10;
const LEASE: Duration = Duration::from_secs(10);

/// Keeps an entry in the queue. It bypasses `LeaseClient`, which would put all its tasks behind one entry.
async fn wait_for_ever(backend: PostgresBackend, joined: Arc<AtomicU64>) {
    let wanted = request("n", LEASE);
    let mut waiter = loop {
        match backend.waiter(&wanted).await {
            Ok(waiter) => break waiter,
            Err(error) => assert!(error.is_retryable(), "{error}"),
        }
    };
    joined.fetch_add(1, Ordering::Relaxed);
    loop {
        waiter.wait(&Contention::new(None, Some(LEASE))).await;
        // Once the watchdog has stopped, the wait returns at once. The task must still be able to end.
        tokio::task::yield_now().await;
    }
}

/// Every refresh of an entry locks the row that the holder renews.
async fn the_holder_keeps_its_lease(mode: Mode) {
    // The delay makes each flush of the log take 40 ms.
    let options = PostgresOptions::new().set("max_connections", "300");
    let options = options.set("commit_delay", "40000").set("commit_siblings", "0");
    let fixture = Fixture::with(options, |config| config.mode = mode).await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let tried = client.try_acquire(&name("n"), &Settings::new().ttl(LEASE)).await;
    let Ok(TryAcquire::Granted(lease)) = tried else { panic!("{tried:?}") };
    // Not the holder's threads.
    let watchdog = Watchdog::start().expect("threads");
    let (mut waiters, joined) = (tokio::task::JoinSet::new(), Arc::new(AtomicU64::new(0)));
    for _ in 0..CLIENTS {
        let mut config = config(fixture.server.addr());
        be_patient(&mut config, mode);
        let backend = PostgresBackend::connect(config, watchdog.context()).await.expect("connected");
        for _ in 0..WAITERS / CLIENTS {
            waiters.spawn(wait_for_ever(backend.clone(), Arc::clone(&joined)));
        }
    }
    until("all have joined", TTL * 2, async || {
        lease.check().expect("held while the waiters arrive");
        (joined.load(Ordering::Relaxed) == WAITERS).then_some(())
    })
    .await;
    let (end, mut least) = (now() + LEASE * 2, LEASE);
    until("two TTLs pass", LEASE * 3, async || {
        lease.check().expect("held");
        least = least.min(lease.remaining());
        (now() >= end).then_some(())
    })
    .await;
    let queued = fixture.backend.inspect(&name("n")).await.expect("answered").waiting.unwrap_or(0);
    println!("{mode:?}: {queued} live entries, and at least {least:?} of {LEASE:?} were left");
    assert!(waiters.try_join_next().is_none() && queued > 0, "the danger was there: all still wait");
    lease.release().await.expect("released");
}

#[tokio::test(flavor = "multi_thread")]
async fn five_hundred_waiters_cost_the_holder_nothing() {
    the_holder_keeps_its_lease(Mode::Rows).await;
    the_holder_keeps_its_lease(Mode::Advisory).await;
}
