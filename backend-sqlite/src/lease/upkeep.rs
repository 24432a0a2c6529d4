//! Collecting rows that nobody holds, so that the table stays bounded however many names come and go.
//!
//! A released row stays, because its token is the floor of the next grant. A walk deletes the free ones, [`WINDOW`] names
//! at a time, and the trigger on the table raises the floor of all names to their tokens in the same step.
//!
//! Rows of another clock are sighted on the way ([`crate::lease::record`]), so that what a reboot left behind goes too,
//! and sightings of versions that are gone are deleted. So are the entries of dead waiters.

use std::sync::Arc;

use leasehold_core::{BackendError, BootTime};
use sqlx::Row as _;
use sqlx::sqlite::SqliteRow;

use crate::conn::line::{Checkout, Driver, Query};
use crate::core::{File, Store};
use crate::error::native;
use crate::lease::calls::{end_us, now_us};

/// Names in one pass.
const WINDOW: i64 = 1024;
/// So many free names of a window stay: names that come back again and again are cheaper kept than made anew.
pub(crate) const SPARED: i64 = WINDOW / 4;
/// Sightings noted, and deleted, in one pass.
const SIGHTINGS_MAX: i64 = 64;
/// Before a window is tried again. Renewals can use the connection meanwhile.
const BUSY_PAUSE: std::time::Duration = std::time::Duration::from_millis(5);

const OP: &str = "collect";
const LOOK: &str = include_str!("../sql/collect_window.sql");
const COLLECT: &str = include_str!("../sql/collect.sql");
const UNSIGHTED: &str = include_str!("../sql/collect_unsighted.sql");
const SIGHT: &str = include_str!("../sql/sight.sql");
const SIGHTINGS: &str = include_str!("../sql/collect_sightings.sql");
const WAITERS: &str = include_str!("../sql/collect_waiters.sql");

/// Walks over all names, and returns how many rows were deleted. Unlike the clean-up, it waits for a busy file.
pub(crate) async fn collect_all(store: &Arc<Store>) -> Result<u64, BackendError> {
    let file = store.file(OP).await?;
    let (mut next, mut total) = (Some(String::new()), 0);
    while let Some(after) = next {
        let give_up = store.give_up(None);
        let (deleted, last) = loop {
            match collect_window(store, &file, after.clone(), 0).await {
                Err(e) if e.is_retryable() && store.now() < give_up => {
                    store.refuse_closed(OP)?;
                    store.context.sleep(BUSY_PAUSE).await;
                }
                collected => break collected?,
            }
        };
        (next, total) = (last, total + deleted);
    }
    Ok(total)
}

/// The window behind `after`: how many rows were deleted, and its last name unless the walk is over.
pub(crate) async fn collect_window(
    store: &Arc<Store>,
    file: &File,
    after: String,
    spared: i64,
) -> Result<(u64, Option<String>), BackendError> {
    let (clock_id, now_ms) = (&store.clock_id, store.unix_ms());
    let query = sqlx::query(LOOK).bind(after.clone()).bind(WINDOW).bind(Arc::clone(clock_id));
    let window = send(store, file, Kind::Look, move |now| query.bind(now_us(now)).bind(now_ms)).await?;
    let Some(window) = window.first() else { return Ok((0, None)) };
    let column = |n: usize| window.try_get::<i64, _>(n).map_err(|e| native(OP, e));
    let (scanned, free, unsighted, sightings) = (column(1)?, column(2)?, column(3)?, column(4)?);
    let is_last = scanned < WINDOW;
    // Beyond every legal name: the last window includes what sorts behind the last row.
    let end = "\u{10ffff}".repeat(129);
    let last: Option<String> = window.try_get(0).map_err(|e| native(OP, e))?;
    let last = last.filter(|_| !is_last).unwrap_or(end);
    if unsighted > 0 {
        sight(store, file, &after, &last).await?;
    }
    let mut deleted = 0;
    if free > spared {
        let query = sqlx::query(COLLECT).bind(after.clone()).bind(last.clone()).bind(Arc::clone(clock_id));
        deleted = send(store, file, Kind::Write, move |now| query.bind(now_us(now))).await?.len() as u64;
    }
    if sightings > 0 {
        let query = sqlx::query(SIGHTINGS).bind(after).bind(last.clone()).bind(SIGHTINGS_MAX);
        send(store, file, Kind::Write, move |_| query).await?;
    }
    if column(5)? > 0 {
        send(store, file, Kind::Write, move |_| sqlx::query(WAITERS).bind(now_ms)).await?;
    }
    Ok((deleted, (!is_last).then_some(last)))
}

/// Notes sightings of what another clock dated.
async fn sight(store: &Arc<Store>, file: &File, after: &str, last: &str) -> Result<(), BackendError> {
    let clock_id = &store.clock_id;
    let query = sqlx::query(UNSIGHTED).bind(after.to_owned()).bind(last.to_owned());
    let query = query.bind(Arc::clone(clock_id)).bind(SIGHTINGS_MAX);
    let rows = send(store, file, Kind::Look, move |_| query).await?;
    // Read after the versions were.
    let seen_at = store.now();
    for row in &rows {
        let Ok((name, token, seq, ttl)) = version(row) else { continue };
        let until = end_us(seen_at, std::time::Duration::from_micros(ttl));
        let sighting = serde_json::json!([[name, token, seq, until]]).to_string();
        let query = sqlx::query(SIGHT).bind(sighting).bind(Arc::clone(clock_id));
        send(store, file, Kind::Write, move |_| query).await?;
    }
    Ok(())
}

fn version(row: &SqliteRow) -> Result<(String, i64, i64, u64), sqlx::Error> {
    let ttl: i64 = row.try_get(3)?;
    Ok((row.try_get(0)?, row.try_get(1)?, row.try_get(2)?, u64::try_from(ttl).unwrap_or(0)))
}

#[derive(Clone, Copy)]
enum Kind {
    Look,
    Write,
}

/// One statement, tried once: upkeep waits for nobody longer than SQLite's own patience.
async fn send(
    store: &Arc<Store>,
    file: &File,
    kind: Kind,
    make: impl FnOnce(BootTime) -> Query + Send + 'static,
) -> Result<Vec<SqliteRow>, BackendError> {
    let line = match kind {
        Kind::Look => &file.reader,
        Kind::Write => &file.writer,
    };
    let counted = Arc::clone(store);
    line.run(OP, Driver::Caller, async move |mut checkout: Checkout| {
        checkout.begin(OP).await?;
        let query = make(counted.now());
        checkout.once(&counted.upkeep_statements, query).await.map_err(|e| native(OP, e))
    })
    .await
}
