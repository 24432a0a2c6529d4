//! The resource's side, and what a user's transactions do to leases in the same file.

use std::time::{Duration, Instant};

use leasehold_core::{
    ErrorKind, Fenced, FencedStore, LeaseBackend, LeaseClient, LeaseState, Settings, TryAcquire,
};
use leasehold_sqlite::{FenceError, fence, prepare_fence};
use sqlx::{Connection, Executor};

use crate::support::*;

#[tokio::test]
async fn mark_and_write_are_one_transaction_of_the_user() {
    let fixture = Fixture::new().await;
    let mut app = fixture.raw().await;
    app.execute("CREATE TABLE report (line TEXT)").await.expect("table");
    let n = name("n");
    let mut tx = app.begin().await.expect("begun");
    assert!(matches!(fence(&mut tx, &n, token(5)).await, Err(FenceError::NotPrepared)));
    tx.rollback().await.expect("rolled back");
    prepare_fence(&mut app).await.expect("prepared");
    prepare_fence(&mut app).await.expect("prepared twice");

    let mut tx = app.begin().await.expect("begun");
    fence(&mut tx, &n, token(8)).await.expect("accepted");
    tx.execute("INSERT INTO report VALUES ('eight')").await.expect("written");
    tx.commit().await.expect("committed");

    // A transaction that is rolled back leaves no mark.
    let mut tx = app.begin().await.expect("begun");
    fence(&mut tx, &n, token(100)).await.expect("accepted");
    tx.rollback().await.expect("rolled back");

    let mut tx = app.begin().await.expect("begun");
    let Err(FenceError::Stale(stale)) = fence(&mut tx, &n, token(7)).await else { panic!("accepted") };
    assert_eq!((stale.presented, stale.highest), (token(7), token(8)));
    tx.rollback().await.expect("rolled back");
    fence(&mut app, &n, token(8)).await.expect("the same token again");
    fence(&mut app, &name("another"), token(1)).await.expect("another name");
    let lines: i64 =
        sqlx::query_scalar("SELECT count(*) FROM report").fetch_one(&mut app).await.expect("count");
    assert_eq!(lines, 1);
    app.execute("PRAGMA ignore_check_constraints = ON; UPDATE leasehold_fence SET highest = 'x'")
        .await
        .expect("ok");
    assert!(matches!(fence(&mut app, &n, token(9)).await, Err(FenceError::Corrupt)));
}

#[tokio::test]
async fn fenced_values_refuse_a_late_writer() {
    let fixture = Fixture::new().await;
    let store = fixture.backend.facets().fenced.expect("declared");
    let n = name("n");
    assert!(store.get(&n, "k").await.expect("answers").is_none(), "before any table is there");
    assert_eq!(store.put(&n, "k", b"eight", token(8)).await.expect("answers"), Fenced::Accepted);
    assert!(matches!(store.put(&n, "k", b"seven", token(7)).await.expect("answers"), Fenced::Stale(_)));
    let value = store.get(&n, "k").await.expect("answers").expect("written");
    assert_eq!((value.value.as_slice(), value.token), (&b"eight"[..], token(8)));
    assert_eq!(store.advance(&n, token(9)).await.expect("answers"), Fenced::Accepted);
    assert!(matches!(store.put(&n, "k", b"eight again", token(8)).await.expect("answers"), Fenced::Stale(_)));
    for key in ["a%", "a_", "ab", "b"] {
        store.put(&n, key, b"", token(9)).await.expect("answers");
    }
    assert_eq!(store.list(&n, "a_").await.expect("answers"), ["a_"]);
    assert_eq!(store.list(&n, "a").await.expect("answers"), ["a%", "a_", "ab"]);
    assert!(matches!(store.purge(&n, token(8)).await.expect("answers"), Fenced::Stale(_)));
    assert_eq!(store.purge(&n, token(9)).await.expect("answers"), Fenced::Accepted);
    assert!(store.list(&n, "").await.expect("answers").is_empty());
    assert!(
        matches!(store.advance(&n, token(8)).await.expect("answers"), Fenced::Stale(_)),
        "the mark stays"
    );
    assert!(store.put(&n, "", b"", token(9)).await.is_err());
}

/// A transaction of the user that holds the write lock of the same file for `hold`; whether the lease outlived it.
async fn lease_beside_a_transaction(ttl: Duration, hold: Duration) -> (LeaseState, Duration) {
    let fixture = Fixture::new().await;
    let client = LeaseClient::new(fixture.backend.clone(), &fixture.watchdog);
    let settings = Settings::new().ttl(ttl);
    let TryAcquire::Granted(lease) = client.try_acquire(&name("n"), &settings).await.expect("answers") else {
        panic!("held")
    };
    let mut app = fixture.raw().await;
    prepare_fence(&mut app).await.expect("prepared");
    let mut tx = app.begin().await.expect("begun");
    fence(&mut tx, lease.name(), lease.token()).await.expect("accepted");
    let started = Instant::now();
    let state = tokio::select! {
        over = lease.lost() => over.state,
        () = tokio::time::sleep(hold) => lease.state(),
    };
    let took = started.elapsed();
    tx.commit().await.expect("committed");
    if !state.is_over() {
        // The next renewals get through.
        tokio::time::sleep(ttl).await;
        lease.check().expect("held for another ttl");
        lease.release().await.expect("released");
    }
    (state, took)
}

#[tokio::test]
async fn a_transaction_shorter_than_the_slack_costs_no_lease() {
    // Long enough for a machine that stands still for a second.
    let ttl = Duration::from_secs(3);
    let (state, took) = lease_beside_a_transaction(ttl, ttl * 55 / 100).await;
    println!("{state} after {took:?}");
    assert!(!state.is_over(), "{state}");
}

#[tokio::test]
async fn a_longer_transaction_loses_the_lease_and_says_so_on_time() {
    let ttl = Duration::from_millis(1_500);
    let (state, took) = lease_beside_a_transaction(ttl, Duration::from_secs(6)).await;
    println!("{state} after {took:?}");
    assert!(state.is_loss(), "{state}");
    // Long before the transaction ends, also on a machine that stands still for a second.
    assert!(took <= ttl + Duration::from_secs(2), "{took:?}");
}

/// Another process has created the first table and not yet the second, or was killed in between.
#[tokio::test]
async fn a_half_prepared_fence_is_completed() {
    let fixture = Fixture::new().await;
    let (mut other, n) = (fixture.raw().await, name("n"));
    prepare_fence(&mut other).await.expect("prepared");
    other.execute("DROP TABLE leasehold_fence_values").await.expect("dropped");
    assert_eq!(fixture.backend.put(&n, "k", b"v", token(1)).await.expect("put"), Fenced::Accepted);
    other.execute("DROP TABLE leasehold_fence_values").await.expect("it was created again");
    assert_eq!(fixture.backend.purge(&n, token(1)).await.expect("purged"), Fenced::Accepted);
}

/// Preparing does not repair a table with other columns, so the call fails instead of retrying for ever.
#[tokio::test]
async fn an_altered_fence_table_is_an_error() {
    let fixture = Fixture::new().await;
    fixture.raw().await.execute("CREATE TABLE leasehold_fence (other TEXT)").await.expect("created");
    let answer = tokio::time::timeout(TTL, fixture.backend.advance(&name("n"), token(1))).await;
    let error = answer.expect("the call ends").expect_err("no such column");
    assert_eq!(error.kind(), ErrorKind::ConfigInvalid, "{error}");
}

/// The store goes on from a copy that was made before the last grant.
#[tokio::test]
async fn a_holder_that_a_restored_copy_lacks_is_fenced_out() {
    let fixture = Fixture::new().await;
    release(&fixture.backend, &grant(&fixture.backend, "n", TTL).await).await;
    let copy = fixture.dir.path().join("copy.db");
    let backup = sqlx::query("VACUUM INTO ?1").bind(copy.to_str().expect("UTF-8"));
    backup.execute(&mut fixture.raw().await).await.expect("copied");
    let held = grant(&fixture.backend, "n", TTL).await;
    // SQLite reads the wall clock in whole milliseconds, and no real restore is faster than that.
    tokio::time::sleep(Duration::from_millis(2)).await;
    assert_fenced_out(&connect(copy, &fixture.watchdog).await, &held).await;
}

#[tokio::test]
async fn forgetting_removes_the_mark_and_the_values_of_one_name() {
    let fixture = Fixture::new().await;
    let (backend, n, other) = (&fixture.backend, name("n"), name("other"));
    let forget =
        async || leasehold_core::LeaseAdmin::forget_fenced(backend, &n, token(5)).await.expect("answered");
    assert!(!forget().await, "there are no tables yet");
    for name in [&n, &other] {
        assert_eq!(backend.put(name, "k", b"v", token(5)).await.expect("put"), Fenced::Accepted);
    }
    assert!(forget().await);
    assert!(backend.get(&n, "k").await.expect("get").is_none());
    assert_eq!(backend.advance(&n, token(1)).await.expect("advance"), Fenced::Accepted);
    assert!(backend.get(&other, "k").await.expect("get").is_some());
}
