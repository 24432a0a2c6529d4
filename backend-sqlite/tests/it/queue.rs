//! What a long queue costs: who reacts to a commit, and how much a look reads.

use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, SystemTime};

use leasehold_core::{Attempt, LeaseBackend, OwnerId};
use sqlx::{Row as _, SqliteConnection};

use crate::support::*;

const LIMIT: Duration = Duration::from_secs(20);

/// Releases as another process does: it wakes nobody.
async fn release_silently(raw: &mut SqliteConnection) {
    let release = "UPDATE leasehold_leases SET owner = NULL, seq = seq + 1, expires_us = 0";
    sqlx::query(release).execute(raw).await.expect("released");
}

/// How many inotify watches this process has on the log.
fn watches(fixture: &Fixture) -> usize {
    let log = std::fs::metadata(fixture.dir.path().join("leases.db-wal")).expect("a log");
    let inode = format!(" ino:{:x} ", log.ino());
    let descriptors = std::fs::read_dir("/proc/self/fdinfo").expect("/proc").flatten();
    let infos = descriptors.filter_map(|fd| std::fs::read_to_string(fd.path()).ok());
    infos.filter(|info| info.lines().any(|line| line.starts_with("inotify") && line.contains(&inode))).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_waiters_watch_for_commits_and_all_get_their_turn() {
    const WAITERS: usize = 20;
    let fixture = Fixture::new().await;
    grant(&fixture.backend, "n", TTL).await;
    let (granted, mut grants) = tokio::sync::mpsc::unbounded_channel();
    let mut backends = Vec::new();
    for place in 0..WAITERS {
        let (backend, wanted, granted) = (fixture.rival().await, request("n", TTL), granted.clone());
        let mut waiter = backend.waiter(&wanted).await.expect("a waiter");
        backends.push(backend.clone());
        tokio::spawn(async move {
            while let Attempt::Held(seen) = attempt(&backend, &wanted).await {
                waiter.wait(&seen).await;
            }
            drop(waiter);
            granted.send(place).expect("received");
        });
    }
    let inspection = fixture.backend.inspect(&name("n")).await.expect("answered");
    assert_eq!(inspection.waiting, Some(WAITERS as u64));
    let mut raw = fixture.raw().await;
    for place in 0..WAITERS {
        let near = (WAITERS - place).min(2);
        until("only the first two watch", LIMIT, async || (watches(&fixture) == near).then_some(())).await;
        release_silently(&mut raw).await;
        assert_eq!(tokio::time::timeout(LIMIT, grants.recv()).await, Ok(Some(place)));
    }
    assert_eq!(watches(&fixture), 0, "a backend without waiters is not woken");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_waiter_retries_for_a_new_holder_only_if_that_helps() {
    for (change, retries) in [
        ("seq = seq + 1", false),
        ("clock_id = 'another clock+0.0'", true),
        ("expires_us = expires_us - ttl_us / 2", true),
    ] {
        let (fixture, ttl) = (Fixture::new().await, Duration::from_secs(600));
        grant(&fixture.backend, "n", ttl).await;
        let mut waiter = fixture.backend.waiter(&request("n", ttl)).await.expect("a waiter");
        let mut seen = refusal(&fixture.backend, "n", ttl).await;
        seen.remaining = Some(ttl * 3 / 4);
        let mut raw = fixture.raw().await;
        let take_over =
            format!("UPDATE leasehold_leases SET owner = ?1, token = token + 1, {change} WHERE name = 'n'");
        let take_over = sqlx::query(sqlx::AssertSqlSafe(take_over)).bind(OwnerId::random().to_hex());
        take_over.execute(&mut raw).await.expect("taken over");
        let calls = || fixture.backend.counters().calls;
        let before = calls();
        let waiting = tokio::spawn(async move { waiter.wait(&seen).await });
        until("it looks", LIMIT, async || (waiting.is_finished() || calls() > before + 5).then_some(()))
            .await;
        assert_eq!(waiting.is_finished(), retries, "{change}");
        release_silently(&mut raw).await;
        tokio::time::timeout(LIMIT, waiting).await.expect("woken").expect("joined");
    }
}

/// The steps of SQLite's virtual machine for a look at the head of a queue of this length.
async fn steps_of_a_look(fixture: &Fixture, waiters: i64) -> usize {
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as i64;
    let mut raw = fixture.raw().await;
    let fill = "WITH RECURSIVE n(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < ?1)
                REPLACE INTO leasehold_waiters (id, name, owner, expires_ms)
                SELECT id, 'n', lower(hex(randomblob(16))), ?2 + 5000 FROM n";
    sqlx::query(fill).bind(waiters).bind(now_ms).execute(&mut raw).await.expect("filled");
    let look = || sqlx::query(include_str!("../../src/sql/look.sql")).bind("n").bind("").bind(now_ms).bind(8);
    // Prepares it.
    look().fetch_all(&mut raw).await.expect("read");
    let (step, steps) = std::sync::mpsc::channel();
    raw.lock_handle().await.expect("idle").set_progress_handler(1, move || step.send(()).is_ok());
    let rows = look().fetch_all(&mut raw).await.expect("read");
    assert_eq!(rows[0].get::<&str, _>("queue").split(',').count(), 8);
    raw.lock_handle().await.expect("idle").remove_progress_handler();
    steps.try_iter().count()
}

#[tokio::test]
async fn a_look_costs_the_same_in_a_long_queue() {
    let fixture = Fixture::new().await;
    let short = steps_of_a_look(&fixture, 10).await;
    assert_eq!(steps_of_a_look(&fixture, 500).await, short);
}
