//! The list of waiters. The clock stands still, so no entry expires unless a test wants that.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::ListWaiters as _;
use leasehold_core::{
    Clock as _, HoldMode, HolderInfo, LeaseAdmin as _, LeaseBackend as _, ManualClock, Mode, Waiter,
    WaiterView, Watchdog,
};
use leasehold_sqlite::SqliteBackend;

use crate::support::*;

async fn stopped() -> (Fixture, ManualClock) {
    let (dir, clock) = (tempfile::tempdir_in("/dev/shm").expect("a directory"), ManualClock::new());
    clock.advance(TTL);
    let watchdog = Watchdog::with_clock(Arc::new(clock.clone())).expect("a watchdog");
    let backend = connect(dir.path().join("leases.db"), &watchdog).await;
    (Fixture { dir, watchdog, backend }, clock)
}

/// Joins the queue as a client that has waited for long enough to store its note.
async fn join(backend: &SqliteBackend, clock: &ManualClock, label: &str, mode: Mode) -> Box<dyn Waiter> {
    let mut request = request("n", TTL);
    request.holder_info = HolderInfo::new(label, [("host", "web-1")]).expect("legal");
    (request.mode, request.sent_at) = (mode, clock.now() - Duration::from_secs(2));
    backend.waiter(&request).await.expect("queued")
}

async fn list(backend: &SqliteBackend) -> Vec<(String, HoldMode)> {
    let waiters = backend.waiters(&name("n")).await.expect("read").expect("a queue");
    waiters.into_iter().map(|it| (it.label.unwrap_or_default(), it.mode)).collect()
}

#[tokio::test]
async fn waiters_are_listed_in_order_with_their_modes() {
    let (fixture, clock) = stopped().await;
    let _first = join(&fixture.backend, &clock, "first", Mode::Shared).await;
    let _second = join(&fixture.rival().await, &clock, "second", Mode::Exclusive).await;
    let expected = [("first".to_owned(), HoldMode::Shared), ("second".to_owned(), HoldMode::Exclusive)];
    assert_eq!(list(&fixture.backend).await, expected);
}

#[tokio::test]
async fn only_the_first_waiters_are_listed() {
    let (fixture, clock) = stopped().await;
    let (labels, mut waiters) = ((0..WaiterView::LISTED_MAX + 5).map(|nth| format!("w{nth}")), Vec::new());
    for label in labels.clone() {
        waiters.push(join(&fixture.backend, &clock, &label, Mode::Exclusive).await);
    }
    let expected = labels.take(WaiterView::LISTED_MAX).map(|label| (label, HoldMode::Exclusive));
    assert_eq!(list(&fixture.backend).await, expected.collect::<Vec<_>>());
}

#[tokio::test]
async fn a_killed_waiter_leaves_nothing() {
    let (fixture, clock) = stopped().await;
    let (backend, mut raw) = (&fixture.backend, fixture.raw().await);
    // It is never polled again.
    let _killed = join(backend, &clock, "killed", Mode::Exclusive).await;
    assert_eq!(list(backend).await, [("killed".to_owned(), HoldMode::Exclusive)]);
    // At first it could be merely late, and keeps its row.
    for (pause, rows) in [(7, 1), (60, 0)] {
        clock.advance(Duration::from_secs(pause));
        assert_eq!(list(backend).await, []);
        backend.collect_garbage().await.expect("collected");
        let count = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM leasehold_waiters");
        assert_eq!(count.fetch_one(&mut raw).await.expect("counted"), rows);
    }
}
