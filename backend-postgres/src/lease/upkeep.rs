//! Collecting rows that nobody holds, so that the table stays bounded however many names come and go.
//!
//! A released row stays, because its token is the floor of the next grant. Once in [`EVERY`] grants a task on the I/O
//! runtime walks over the next [`WINDOW`] names and deletes those that are free and were granted longer ago than
//! [`KEPT_FOR`]; a trigger on the table raises the floor of all names to their tokens in the same transaction. What it
//! looks at is four times what was granted meanwhile, so that the walk catches up with any churn; what it does at once
//! is bounded. The caller of the grant waits for none of it.
//!
//! A short process never gets that far. So where the table is large, closing makes one pass by chance, the more likely
//! the larger the table is.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold_core::BackendError;

use crate::Mode;
use crate::core::Store;
use crate::error::{Does, strange};
use crate::lease::record::{get, micros};

/// One pass for so many grants.
const EVERY: u32 = 256;
/// Names in one pass.
const WINDOW: i64 = 1024;
/// Longer than any statement lasts (60 s at most): one that saw the row before it was granted has ended by then, and
/// makes no smaller token of what it saw.
const KEPT_FOR: Duration = Duration::from_secs(300);

/// With so many rows, every process that was granted a name makes a pass when it closes.
const ALWAYS_FROM: i64 = 16 * WINDOW;

/// Makes the pass that this client had too few grants for.
pub(crate) async fn before_close(store: &Arc<Store>) {
    let is_short = (1..EVERY).contains(&store.upkeep.grants.load(Ordering::Relaxed));
    if is_short && store.upkeep.names.swap(0, Ordering::Relaxed) > fastrand::i64(WINDOW..ALWAYS_FROM) {
        // A pass that fails is made up for by another process.
        let _ = pass(store, KEPT_FOR).await;
    }
}

/// Starts a pass if it is time for one and none is under way.
pub(crate) fn after_grant(store: &Arc<Store>) {
    let is_due = store.upkeep.grants.fetch_add(1, Ordering::Relaxed) % EVERY == EVERY - 1;
    if !is_due {
        return;
    }
    let Some(raised) = store.upkeep.running.raise() else { return };
    let store = Arc::clone(store);
    store.context.io().clone().spawn(async move {
        let _raised = raised;
        // A pass that fails is made up for by the next one.
        let _ = pass(&store, KEPT_FOR).await;
    });
}

/// One window. Whether there are more names behind it.
pub(crate) async fn pass(store: &Arc<Store>, kept_for: Duration) -> Result<bool, BackendError> {
    let after = store.upkeep.after.lock().clone();
    let (_, last) = collect_window(store, after, kept_for).await?;
    let goes_on = last.is_some();
    *store.upkeep.after.lock() = last.unwrap_or_default();
    Ok(goes_on)
}

/// Walks over all names, and returns how many rows were deleted.
pub(crate) async fn collect_all(store: &Arc<Store>) -> Result<u64, BackendError> {
    let (mut next, mut total) = (Some(String::new()), 0);
    while let Some(after) = next {
        let (deleted, last) = collect_window(store, after, KEPT_FOR).await?;
        (next, total) = (last, total + deleted);
    }
    Ok(total)
}

/// The window behind `after`: how many rows were deleted, and its last name unless the walk is over.
async fn collect_window(
    store: &Arc<Store>,
    after: String,
    kept_for: Duration,
) -> Result<(u64, Option<String>), BackendError> {
    const OP: &str = "collect";
    let statement = match store.config.mode {
        Mode::Rows => &store.statements.collect,
        Mode::Advisory => &store.statements.lock_collect,
    };
    let query = || statement.query().bind(after.clone()).bind(WINDOW).bind(micros(kept_for));
    let rows = store.call(OP, Does::Write, query).await?;
    let row = rows.first().ok_or_else(|| strange(OP, Does::Write))?;
    Ok((get::<i64>(OP, row, "deleted")?.unsigned_abs(), get(OP, row, "last")?))
}
