//! Readers, where SQLite differs from other stores: other clocks, other processes.

use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, ForceRelease, Grant, LeaseAdmin as _, LeaseBackend, LostCause, Mode, Released,
    RenewAnswer, Renewal,
};
use leasehold_sqlite::SqliteBackend;

use crate::support::*;

const LIMIT: Duration = Duration::from_secs(20);
const SHORT: Duration = Duration::from_millis(300);
const LONG: Duration = Duration::from_secs(600);

fn shared(ttl: Duration) -> AcquireRequest {
    let mut request = request("n", ttl);
    request.mode = Mode::Shared;
    request
}

async fn holders(backend: &SqliteBackend) -> Vec<String> {
    let seen = backend.inspect(&name("n")).await.expect("inspected");
    seen.holders.into_iter().map(|holder| holder.fingerprint).collect()
}

/// Joins the queue now, and waits in a task.
async fn enqueue(backend: &SqliteBackend, wanted: AcquireRequest) -> tokio::task::JoinHandle<Grant> {
    let (backend, mut waiter) = (backend.clone(), backend.waiter(&wanted).await.expect("a waiter"));
    tokio::spawn(async move {
        loop {
            match attempt(&backend, &wanted).await {
                Attempt::Granted(grant) => return grant,
                Attempt::Held(seen) => waiter.wait(&seen).await,
            }
        }
    })
}

async fn served(waiting: tokio::task::JoinHandle<Grant>) -> Grant {
    tokio::time::timeout(LIMIT, waiting).await.expect("in time").expect("joined")
}

async fn force(backend: &SqliteBackend, grant: &Grant, by: &str) {
    let mut request = ForceRelease::new(name("n"), grant.token, by, "stuck", Duration::ZERO, now());
    request.fingerprint = Some(grant.owner.fingerprint());
    assert!(matches!(backend.force_release(&request).await, Ok(Released::Released)));
}

async fn assert_revoked(backend: &SqliteBackend, grant: &Grant, operator: &str) {
    let answer = renew(backend, grant).await;
    assert!(
        matches!(&answer, RenewAnswer::Lost(LostCause::Revoked { by, .. }) if by == operator),
        "{answer:?}"
    );
}

#[tokio::test]
async fn one_batch_renews_readers_and_writers_whatever_their_claims_say() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let (first, gone) = (granted(backend, &shared(TTL)).await, granted(backend, &shared(TTL)).await);
    let (last, writer) = (granted(backend, &shared(TTL)).await, grant(backend, "other", TTL).await);
    release(backend, &gone).await;
    let mut grants = [first, writer, gone, last];
    (grants[0].mode, grants[1].mode) = (Mode::Exclusive, Mode::Shared);
    let answers = backend.renew(&grants.each_ref().map(|it| Renewal::new(it.claim(), LONG, now()))).await;
    let renewed: Vec<_> = answers.iter().map(|it| matches!(it, Ok(RenewAnswer::Renewed { .. }))).collect();
    assert_eq!(renewed, [true, true, false, true], "{answers:?}");
    let seen = backend.inspect(&name("n")).await.expect("inspected").holders;
    assert!(seen.len() == 2 && seen.iter().all(|it| it.remaining > Some(TTL)), "{seen:?}");
    for (grant, was_held) in grants.iter().zip(renewed) {
        assert_eq!(matches!(release(backend, grant).await, Released::Released), was_held);
    }
    let left =
        sqlx::query_scalar("SELECT count(*) FROM leasehold_leases WHERE readers NOT NULL OR expires_us <> 0");
    let left: i64 = left.fetch_one(&mut fixture.raw().await).await.expect("counted");
    assert_eq!(left, 0);
}

#[tokio::test]
async fn a_missing_floor_admits_no_reader_and_ends_none() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let reader = granted(backend, &shared(TTL)).await;
    let damage = "DELETE FROM leasehold_meta WHERE key = 'floor'";
    sqlx::query(damage).execute(&mut fixture.raw().await).await.expect("deleted");
    let error = try_attempt(backend, &shared(TTL)).await.expect_err("the floor may have been a seal");
    assert!(error.message().contains("'floor'"), "{error}");
    assert!(matches!(renew(backend, &reader).await, RenewAnswer::Renewed { .. }));
    assert!(matches!(release(backend, &reader).await, Released::Released));
    assert!(matches!(renew(backend, &reader).await, RenewAnswer::Lost(_)));
}

#[tokio::test]
async fn each_forced_reader_learns_its_operator_also_after_a_clean_up() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let (first, second) = (granted(backend, &shared(TTL)).await, granted(backend, &shared(TTL)).await);
    force(backend, &first, "ann").await;
    assert_eq!(holders(backend).await, [second.owner.fingerprint()]);
    force(backend, &second, "bob").await;
    backend.collect_garbage().await.expect("collected");
    grant(backend, "n", TTL).await;
    assert_revoked(backend, &first, "ann").await;
    assert_revoked(backend, &second, "bob").await;
}

#[tokio::test]
async fn readers_of_two_clocks_keep_each_other_but_not_a_dead_one() {
    let fixture = Fixture::new().await;
    let (here, there) = (&fixture.backend, &fixture.foreigner("second+0.0").await);
    let far = granted(there, &shared(LONG)).await;
    // Its expiry is long past by the other clocks.
    let young = r#"UPDATE leasehold_leases
                      SET expires_us = 1, clock_id = 'young',
                          readers = json_set(readers, '$.readers[0].expires_us', json('{"young": 1}'))"#;
    sqlx::query(young).execute(&mut fixture.raw().await).await.expect("dated");
    let near = granted(here, &shared(LONG)).await;
    let dead = granted(&fixture.foreigner("third+0.0").await, &shared(SHORT)).await;
    assert_eq!((near.token, dead.token), (far.token, far.token));
    let live = [far.owner.fingerprint(), near.owner.fingerprint()];
    until("only the dead reader is dropped", LIMIT, async || {
        assert!(matches!(renew(here, &near).await, RenewAnswer::Renewed { .. }));
        assert!(matches!(renew(there, &far).await, RenewAnswer::Renewed { .. }));
        (holders(here).await == live).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_reader_of_another_clock_blocks_a_waiting_writer_for_its_own_ttl() {
    let fixture = Fixture::new().await;
    let (there, ttl) = (fixture.foreigner("second+0.0").await, Duration::from_secs(2));
    granted(&there, &shared(ttl)).await;
    let long = granted(&there, &shared(LONG)).await;
    let (backend, wanted) = (&fixture.backend, request("n", TTL));
    let mut waiter = backend.waiter(&wanted).await.expect("a waiter");
    let mut attempted = attempt(backend, &wanted).await;
    assert!(matches!(&attempted, Attempt::Held(seen) if seen.remaining > Some(ttl)), "{attempted:?}");
    release(&there, &long).await;
    while let Attempt::Held(seen) = attempted {
        tokio::time::timeout(LIMIT, waiter.wait(&seen)).await.expect("woken before the long TTL");
        attempted = attempt(backend, &wanted).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_run_of_readers_follows_another_process_and_passes_no_writer() {
    const RUN: usize = 12;
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    grant(backend, "n", TTL).await;
    // They never attempt, so they fill the head of the queue throughout.
    let mut idle = Vec::new();
    for _ in 0..RUN {
        idle.push(backend.waiter(&shared(TTL)).await.expect("a waiter"));
    }
    let (early, writer) = (enqueue(backend, shared(TTL)).await, enqueue(backend, request("n", TTL)).await);
    let late = enqueue(backend, shared(TTL)).await;
    let free = "UPDATE leasehold_leases SET owner = NULL, seq = seq + 1, expires_us = 0";
    sqlx::query(free).execute(&mut fixture.raw().await).await.expect("released");
    let early = served(early).await;
    assert!(matches!(attempt(backend, &shared(TTL)).await, Attempt::Held(seen) if seen.is_behind_writer));
    drop(idle);
    release(backend, &early).await;
    let writer = served(writer).await;
    release(backend, &writer).await;
    assert!(served(late).await.token > writer.token);
    assert_eq!(backend.inspect(&name("n")).await.expect("inspected").waiting, Some(0));
}

/// Only the transaction inserts, and it rewrites the whole list.
#[tokio::test]
async fn a_reader_joins_and_leaves_others_with_one_write_each() {
    let fixture = Fixture::new().await;
    let backend = &fixture.backend;
    let first = granted(backend, &shared(TTL)).await;
    let forbid = "CREATE TRIGGER forbid BEFORE INSERT ON leasehold_leases BEGIN SELECT raise(ABORT, 'a transaction'); END";
    sqlx::raw_sql(forbid).execute(&mut fixture.raw().await).await.expect("created");
    let free_in = async || backend.inspect(&name("n")).await.expect("inspected").free_in.expect("held");
    let (long, last) = (granted(backend, &shared(LONG)).await, granted(backend, &shared(TTL)).await);
    assert_eq!([long.token, last.token], [first.token; 2]);
    assert!(free_in().await > TTL);
    assert!(matches!(release(backend, &long).await, Released::Released));
    assert!(free_in().await < TTL);
    assert_eq!(holders(backend).await, [first.owner.fingerprint(), last.owner.fingerprint()]);
    let before = backend.counters().calls;
    release(backend, &granted(backend, &shared(TTL)).await).await;
    assert_eq!(backend.counters().calls - before, 3, "a look, a join and a leave");
}

#[tokio::test]
async fn a_join_respects_what_changed_after_its_look() {
    for (change, is_refused) in [
        ("UPDATE leasehold_leases SET owner = lower(hex(randomblob(16)))", true),
        (
            "INSERT INTO leasehold_waiters (name, owner, expires_ms) VALUES ('n', lower(hex(randomblob(16))), (unixepoch() + 9) * 1000)",
            true,
        ),
        ("DELETE FROM leasehold_meta WHERE key = 'floor'", false),
    ] {
        let fixture = Fixture::new().await;
        let (backend, mut raw, wanted) = (&fixture.backend, fixture.raw().await, shared(TTL));
        granted(backend, &shared(TTL)).await;
        sqlx::raw_sql("BEGIN IMMEDIATE").execute(&mut raw).await.expect("locked");
        sqlx::raw_sql(change).execute(&mut raw).await.expect("changed");
        let looked = backend.counters().calls + 1;
        let committing = async {
            until("the join is sent", LIMIT, async || (backend.counters().calls > looked).then_some(()))
                .await;
            sqlx::raw_sql("COMMIT").execute(&mut raw).await.expect("committed");
        };
        match tokio::join!(try_attempt(backend, &wanted), committing).0 {
            Ok(attempt) => {
                assert!(is_refused && matches!(attempt, Attempt::Held(_)), "{change}: {attempt:?}")
            }
            Err(error) => assert!(!is_refused && error.message().contains("'floor'"), "{change}: {error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_readers_fail_no_join_renewal_or_release_of_each_other() {
    let fixture = Fixture::new().await;
    let first = granted(&fixture.backend, &shared(LONG)).await;
    let read = async || {
        let backend = fixture.rival().await;
        for _ in 0..20 {
            let held = granted(&backend, &shared(LONG)).await;
            assert_eq!(held.token, first.token);
            assert!(matches!(renew(&backend, &held).await, RenewAnswer::Renewed { .. }));
            assert!(matches!(release(&backend, &held).await, Released::Released));
        }
    };
    futures_util::future::join_all((0..8).map(|_| read())).await;
    assert_eq!(holders(&fixture.backend).await, [first.owner.fingerprint()]);
}
