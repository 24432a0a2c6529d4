//! Collecting rows that nobody holds, so that the table stays bounded however many names come and go.
//!
//! A released row stays, because its token is the floor of the next grant. A walk deletes, [`WINDOW`] names at a time,
//! the rows that are free and were granted longer ago than [`KEPT_FOR`]. A trigger on the table raises the floor of all names to
//! their tokens in the same transaction.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::BackendError;

use crate::Mode;
use crate::core::Store;
use crate::error::{Does, strange};
use crate::lease::record::{get, micros};

/// Names in one statement.
const WINDOW: i64 = 1024;
/// Longer than any statement lasts (60 s at most): one that saw the row before it was granted has ended by then, and
/// makes no smaller token of what it saw.
pub(crate) const KEPT_FOR: Duration = Duration::from_secs(300);

/// Walks over all names, and returns how many rows were deleted.
pub(crate) async fn collect_all(store: &Arc<Store>, kept_for: Duration) -> Result<u64, BackendError> {
    let (mut next, mut total) = (Some(String::new()), 0);
    while let Some(after) = next {
        let (deleted, last) = collect_window(store, after, kept_for).await?;
        (next, total) = (last, total + deleted);
    }
    Ok(total)
}

/// The window behind `after`: how many rows were deleted, and its last name unless the walk is over.
pub(crate) async fn collect_window(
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
