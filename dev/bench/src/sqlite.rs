//! A lease in SQLite beside the two statements that any lease in SQLite needs.
//!
//! The yardstick is one upsert and one update by the same library, on the same file system, with the
//! same journal and the same care for a loss of power: what it costs to write down who has a name, and
//! that nobody has it any more.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use leasehold_core::{Clock, LeaseClient, LeaseName, SystemClock, Watchdog};
use leasehold_sqlite::{SqliteBackend, SqliteConfig};
use leasehold_testkit::Scratch;
use sqlx::ConnectOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteJournalMode, SqliteSynchronous};
use tokio::sync::Mutex;

use crate::beside::{self, Bare, Compared, Effort, Store};
use crate::memory::{Failure, runtime};
use crate::report::Report;

/// Statements of one acquire and release.
pub const STATEMENTS_MAX: f64 = 2.0;

const RAW_TABLE: &str = "CREATE TABLE IF NOT EXISTS raw (name TEXT PRIMARY KEY, owner TEXT,
    token INTEGER NOT NULL, expires_us INTEGER NOT NULL) STRICT, WITHOUT ROWID";
const RAW_ACQUIRE: &str = "INSERT INTO raw AS r (name, owner, token, expires_us) VALUES (?1, ?2, 1, ?3)
    ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, token = r.token + 1,
    expires_us = excluded.expires_us WHERE r.expires_us <= ?4 RETURNING token";
const RAW_RELEASE: &str = "UPDATE raw SET owner = NULL, expires_us = 0 WHERE name = ?1 AND owner = ?2";

/// A fresh file.
struct Sqlite {
    scratch: Scratch,
    client: LeaseClient,
    backend: SqliteBackend,
    watchdog: Watchdog,
    /// The last connection to close deletes the log's index, and the client closes before the hand-overs.
    _idle: SqliteConnection,
    /// It stays open: closing any descriptor of a file drops all of this process's locks on it, including SQLite's.
    log_index: File,
}

/// One connection for all tasks: SQLite has one writer.
#[derive(Clone)]
struct BareSqlite(Arc<Mutex<SqliteConnection>>);

impl Store for Sqlite {
    const NAME: &'static str = "sqlite";
    const WRITES: &'static str = "transactions that write";
    const KEPT_BY: Option<(&'static str, f64)> = Some(("file", 20.0));

    async fn open() -> Result<Self, Failure> {
        let scratch = Scratch::new();
        let watchdog = Watchdog::start()?;
        let config = SqliteConfig::new(scratch.join("leases.db"));
        let backend = SqliteBackend::connect(config, watchdog.context()).await?;
        let client = LeaseClient::new(backend.clone(), &watchdog);
        let mut idle = SqliteConnectOptions::new().filename(scratch.join("leases.db")).connect().await?;
        sqlx::query("PRAGMA schema_version").fetch_all(&mut idle).await?;
        let log_index = File::open(scratch.join("leases.db-shm"))?;
        Ok(Sqlite { scratch, client, backend, watchdog, _idle: idle, log_index })
    }

    fn url(&self) -> String {
        format!("sqlite://{}", self.scratch.join("leases.db").display())
    }

    fn client(&self) -> &LeaseClient {
        &self.client
    }

    fn watchdog(&self) -> &Watchdog {
        &self.watchdog
    }

    fn requests(&self) -> u64 {
        self.backend.counters().calls
    }

    fn writes(&self) -> Result<u64, Failure> {
        // The header of the log's index counts them (sqlite.org/walformat.html, `iChange`).
        let mut count = [0; 4];
        self.log_index.read_exact_at(&mut count, 8)?;
        Ok(u64::from(u32::from_ne_bytes(count)))
    }
}

impl Compared for Sqlite {
    const BARE: &'static str = "upsert and update";
    const RATIOS: [f64; 2] = [0.9, 0.9];

    type Bare = BareSqlite;

    async fn bare(&self, names: &[LeaseName]) -> Result<Vec<BareSqlite>, Failure> {
        let mut raw = SqliteConnectOptions::new()
            .filename(self.scratch.join("raw.db"))
            .create_if_missing(true)
            .journal_mode(SqliteJournalMode::Wal)
            .synchronous(SqliteSynchronous::Full)
            .disable_statement_logging()
            .connect()
            .await?;
        sqlx::query(RAW_TABLE).execute(&mut raw).await?;
        Ok(vec![BareSqlite(Arc::new(Mutex::new(raw))); names.len()])
    }
}

impl Bare for BareSqlite {
    async fn pair(&self, name: &LeaseName) -> Result<(), Failure> {
        let owner = "0123456789abcdef0123456789abcdef";
        let now = (SystemClock.now().as_nanos() / 1_000) as i64;
        let acquire =
            sqlx::query(RAW_ACQUIRE).bind(name.as_str()).bind(owner).bind(now + 30_000_000).bind(now);
        // Others may have the connection in between.
        let granted = acquire.fetch_all(&mut *self.0.lock().await).await?;
        if granted.len() != 1 {
            return Err(format!("{name} is held by somebody").into());
        }
        let release = sqlx::query(RAW_RELEASE).bind(name.as_str()).bind(owner);
        release.execute(&mut *self.0.lock().await).await?;
        Ok(())
    }
}

/// Statements that one of `pairs` acquires and releases sends.
///
/// # Errors
/// The store's.
pub fn statements_of_a_pair(pairs: usize) -> Result<f64, Failure> {
    runtime()?.block_on(async {
        let store = Sqlite::open().await?;
        let before = store.requests();
        for name in beside::names("pair", pairs)? {
            beside::lease_pairs(store.client.clone(), name, 1).await?;
        }
        Ok((store.requests() - before) as f64 / pairs as f64)
    })
}

/// Measures everything.
///
/// # Errors
/// The store's.
pub fn measure(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    beside::measure_ratios::<Sqlite>(report, effort)?;
    beside::measure::<Sqlite>(report, effort)
}

/// The counts alone.
///
/// # Errors
/// As [`measure`].
pub fn count(report: &mut Report) -> Result<(), Failure> {
    beside::count::<Sqlite>(report)
}
