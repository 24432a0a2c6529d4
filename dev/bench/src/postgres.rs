//! A lease in PostgreSQL beside the two statements that any lease there needs, as a row and as a session-level lock.
//!
//! The yardsticks are an upsert and an update of a row; and an update that takes an advisory lock as well, and one that
//! gives it back. The same library sends them, over as many connections.
//!
//! A grant is promised to be on the server's disk when it is told, and so is whatever the bare client writes: the server
//! keeps its log on a disk. In memory a commit costs nothing, and what is compared is how long the statements are.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use leasehold_core::{LeaseClient, LeaseName, Watchdog};
use leasehold_postgres::sqlx::postgres::{PgConnectOptions, PgConnection};
use leasehold_postgres::sqlx::{self, ConnectOptions};
use leasehold_postgres::{Host, Mode, PostgresBackend, PostgresConfig};
use leasehold_testkit::Scratch;
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};
use tokio::sync::Mutex;

use crate::beside::{self, Bare, Compared, Effort, Store};
use crate::memory::Failure;
use crate::report::Report;

/// Fifty processes come with four each.
const CONNECTIONS: &str = "400";

const TABLE: &str =
    "CREATE TABLE IF NOT EXISTS raw (id bigint GENERATED ALWAYS AS IDENTITY, name text PRIMARY KEY, owner text,
    token bigint NOT NULL, expires timestamptz NOT NULL)";
const ACQUIRE: &str = "INSERT INTO raw AS r (name, owner, token, expires)
    VALUES ($1, $2, 1, clock_timestamp() + interval '30 s')
    ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, token = r.token + 1, expires = excluded.expires
    WHERE r.expires <= clock_timestamp() RETURNING token";
const RELEASE: &str =
    "UPDATE raw SET owner = NULL, expires = '-infinity' WHERE name = $1 AND owner = $2 RETURNING token";

struct Postgres<const LOCKS: bool, const ON_DISK: bool> {
    server: PostgresServer,
    client: LeaseClient,
    backend: PostgresBackend,
    watchdog: Watchdog,
    /// Where the server keeps its log: gone after it.
    _log: Option<Scratch>,
}

/// Has the server keep its log on a disk.
pub(crate) fn log_to_disk(server: &PostgresServer) -> Result<Scratch, Failure> {
    let disk = Scratch::readable_by_all();
    let log = Path::new(server.sql("SHOW data_directory").trim()).join("pg_wal");
    server.stop();
    // With its owner.
    let copied = Command::new("cp").arg("-a").arg(&log).arg(disk.path()).status()?;
    if !copied.success() {
        return Err(format!("the server's log cannot be copied to a disk ({copied})").into());
    }
    std::fs::remove_dir_all(&log)?;
    symlink(disk.join("pg_wal"), &log)?;
    server.restart()?;
    Ok(disk)
}

/// A connection, shared where there are more tasks than connections.
#[derive(Clone)]
struct BarePostgres(Arc<Mutex<PgConnection>>);

impl<const LOCKS: bool, const ON_DISK: bool> Store for Postgres<LOCKS, ON_DISK> {
    const NAME: &'static str = if LOCKS { "postgres, advisory" } else { "postgres" };
    // A lock takes a connection.
    const NAMES: usize = if LOCKS { 40 } else { 200 };
    const WRITES: &'static str = "transactions that write";
    const KEPT_BY: Option<(&'static str, f64)> = if LOCKS { None } else { Some(("table", 10.0)) };

    async fn open() -> Result<Self, Failure> {
        let server = PostgresOptions::new().set("max_connections", CONNECTIONS).start()?;
        let log = if ON_DISK { Some(log_to_disk(&server)?) } else { None };
        let host = Host::Tcp { host: server.addr().ip().to_string(), port: server.port() };
        let mut config = PostgresConfig::new(host, "postgres", "postgres");
        config.mode = if LOCKS { Mode::Advisory } else { Mode::Rows };
        let watchdog = Watchdog::start()?;
        let backend = PostgresBackend::connect(config, watchdog.context()).await?;
        let client = LeaseClient::new(backend.clone(), &watchdog);
        Ok(Postgres { server, client, backend, watchdog, _log: log })
    }

    fn url(&self) -> String {
        let mode = if LOCKS { "advisory" } else { "rows" };
        format!("postgres://postgres@{}/postgres?mode={mode}", self.server.addr())
    }

    fn client(&self) -> &LeaseClient {
        &self.client
    }

    fn watchdog(&self) -> &Watchdog {
        &self.watchdog
    }

    fn requests(&self) -> u64 {
        self.backend.counters().statements
    }

    fn writes(&self) -> Result<u64, Failure> {
        // Each transaction that writes takes a number, and this takes none.
        Ok(self.server.sql("SELECT pg_snapshot_xmax(pg_current_snapshot())").trim().parse()?)
    }
}

impl Compared for Postgres<false, true> {
    const BARE: &'static str = "upsert and update";
    const RATIOS: [f64; 2] = [0.9, 0.8];

    type Bare = BarePostgres;

    async fn bare(&self, names: &[LeaseName]) -> Result<Vec<BarePostgres>, Failure> {
        let count = names.len().min(PostgresConfig::CONNECTIONS as usize);
        let connections = BarePostgres::connect(self.server.port(), count).await?;
        self.server.sql(TABLE);
        Ok(connections.iter().cycle().take(names.len()).cloned().collect())
    }
}

impl BarePostgres {
    /// Connections that are driven by the runtime that polls this.
    async fn connect(port: u16, count: usize) -> Result<Vec<Self>, Failure> {
        let options = PgConnectOptions::new_without_pgpass()
            .host("127.0.0.1")
            .port(port)
            .username("postgres")
            .database("postgres")
            .disable_statement_logging();
        let mut connections = Vec::new();
        for _ in 0..count {
            connections.push(BarePostgres(Arc::new(Mutex::new(options.connect().await?))));
        }
        Ok(connections)
    }
}

impl Bare for BarePostgres {
    async fn pair(&self, name: &LeaseName) -> Result<(), Failure> {
        let owner = "0123456789abcdef0123456789abcdef";
        for statement in [ACQUIRE, RELEASE] {
            // Others may have the connection in between.
            let mut connection = self.0.lock().await;
            let query = sqlx::query(statement).bind(name.as_str()).bind(owner);
            if query.fetch_all(&mut *connection).await?.len() != 1 {
                return Err(format!("{name} is held by somebody").into());
            }
        }
        Ok(())
    }
}

/// Measures everything, with both kinds of leases.
///
/// # Errors
/// The server's, or when a name is held by somebody.
pub fn measure(report: &mut Report, effort: Effort) -> Result<(), Failure> {
    beside::measure_ratios::<Postgres<false, true>>(report, effort)?;
    beside::measure::<Postgres<false, true>>(report, effort)?;
    beside::measure::<Postgres<true, true>>(report, effort)
}

/// The counts alone.
///
/// # Errors
/// As [`measure`].
pub fn count(report: &mut Report) -> Result<(), Failure> {
    beside::count::<Postgres<false, false>>(report)?;
    beside::count::<Postgres<true, false>>(report)
}
