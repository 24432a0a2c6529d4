//! Opens one connection, with the settings that leases depend on.

use std::time::Duration;

use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind};
use sqlx::ConnectOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteJournalMode, SqliteSynchronous};

use crate::conn::fork::tracked;
use crate::error::{is_busy, opening, refused};
use crate::{SqliteConfig, sys};

/// How long SQLite's own busy handler waits before this code looks at the call's limit again. Its naps grow
/// to 10 ms within it.
pub(crate) const BUSY_SLICE: Duration = Duration::from_millis(25);
/// Rows that SQLite's thread may hand over before somebody takes them: more than any statement returns, so
/// that no statement, and with it the write lock, stays open for want of a reader.
const ROW_BUFFER: usize = 2048;

pub(crate) fn options(config: &SqliteConfig, path: &std::path::Path) -> SqliteConnectOptions {
    let mut options = SqliteConnectOptions::new()
        .filename(path)
        .create_if_missing(false)
        .busy_timeout(BUSY_SLICE)
        .journal_mode(SqliteJournalMode::Wal)
        // A commit that a loss of power takes back would let a token be granted twice.
        .synchronous(SqliteSynchronous::Full)
        // A foreign schema must not run functions with side effects through our statements.
        .pragma("trusted_schema", "OFF")
        // The tables' checks are for other hands: our statements bind what they allow, and each grant would pay for a
        // dozen of them.
        .pragma("ignore_check_constraints", "ON")
        .row_buffer_size(ROW_BUFFER)
        .thread_name(|id| format!("leasehold-sql-{id}"))
        .disable_statement_logging();
    if sys::NEEDS_FULLFSYNC {
        options = options.pragma("fullfsync", "ON");
    }
    if let Some(pages) = config.max_pages {
        options = options.pragma("max_page_count", pages.to_string());
    }
    options
}

/// How long a busy file is asked again while it is opened.
pub(crate) struct Patience {
    pub(crate) context: BackendContext,
    pub(crate) until: BootTime,
}

impl Patience {
    /// A short pause; false when there is no time left.
    pub(crate) async fn pause(&self) -> bool {
        let now = self.context.now();
        if now >= self.until {
            return false;
        }
        self.context.sleep_until(now + Duration::from_millis(2)).await;
        true
    }
}

/// Connects, and waits while others make the file what it is to be: switching a new file to write-ahead mode
/// needs it alone for a moment.
pub(crate) async fn connect(
    op: &'static str,
    options: &SqliteConnectOptions,
    patience: &Patience,
) -> Result<SqliteConnection, BackendError> {
    let options = tracked(op, options)?;
    loop {
        match options.connect().await {
            Ok(mut connection) => {
                let mode: String = sqlx::query_scalar("PRAGMA journal_mode")
                    .fetch_one(&mut connection)
                    .await
                    .map_err(|e| opening(op, e))?;
                if mode.eq_ignore_ascii_case("wal") {
                    return Ok(connection);
                }
                let message = format!(
                    "the file cannot be switched to write-ahead mode (it stays in {mode:?} mode): give another path"
                );
                return Err(refused(op, ErrorKind::ConfigInvalid, message));
            }
            Err(e) if is_busy(&e) && patience.pause().await => {}
            Err(e) => return Err(opening(op, e)),
        }
    }
}
