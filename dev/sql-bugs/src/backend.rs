//! The backend's state, and what all of its calls share.

use std::fmt;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use leasehold_core::{BackendContext, BackendError, Declared, Effect, LeaseName, OwnerId, Profile};
use sqlx::postgres::{PgConnectOptions, PgRow, PgSslMode};

use crate::Bug;
use crate::error::Error;
use crate::pool::{Pool, Query};

pub(crate) const NAME: &str = "plain-sql";
pub(crate) static PROFILE: Profile = Profile::new(NAME).with_joint_renewal(Declared::Yes);

/// Covers a new connection and several round trips on a busy machine.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// With the connection for renewals, a client has three.
const POOL_SIZE: usize = 2;

/// Leases in a PostgreSQL table.
pub struct SqlBackend {
    pub(crate) context: BackendContext,
    pub(crate) calls: Pool,
    pub(crate) renewals: Pool,
    namespace: String,
    bugs: Vec<Bug>,
    /// For [`Bug::OwnerIsTheClient`].
    pub(crate) client_id: OwnerId,
    /// For [`Bug::EpochIsCached`].
    pub(crate) first_epoch: OnceLock<u64>,
}

impl SqlBackend {
    /// Connects as `postgres` to a server that has the [schema](crate::SCHEMA), and creates `namespace` if it is new.
    ///
    /// # Errors
    /// `Unavailable` or `Timeout` if the server cannot be reached.
    pub async fn connect(
        server: SocketAddr,
        namespace: String,
        bugs: Vec<Bug>,
        context: BackendContext,
    ) -> Result<Self, BackendError> {
        let options = PgConnectOptions::new_without_pgpass()
            .host(&server.ip().to_string())
            .port(server.port())
            .username("postgres")
            .database("postgres")
            .ssl_mode(PgSslMode::Disable);
        let pool = |size| Pool::new(options.clone(), context.io().clone(), size, &bugs);
        let (calls, renewals) = (pool(POOL_SIZE), pool(1));
        let (client_id, first_epoch) = (OwnerId::random(), OnceLock::new());
        let backend = SqlBackend { context, calls, renewals, namespace, bugs, client_id, first_epoch };
        backend.create_namespace("connect").await?;
        backend.reading("connect", async { backend.renewals.get().await.map(drop) }).await?;
        Ok(backend)
    }

    pub(crate) async fn create_namespace(&self, op: &'static str) -> Result<(), BackendError> {
        let insert = self.query("INSERT INTO namespaces (id) VALUES ($1) ON CONFLICT DO NOTHING");
        self.writing(op, self.calls.fetch(insert)).await.map(drop)
    }

    pub(crate) fn has(&self, bug: Bug) -> bool {
        self.bugs.contains(&bug)
    }

    /// A statement whose `$1` is the namespace.
    pub(crate) fn query(&self, sql: &'static str) -> Query {
        sqlx::query(sql).bind(self.namespace.clone())
    }

    /// As [`SqlBackend::query`], for a statement that reads the time as `now_us($2, $3)`.
    pub(crate) fn timed_query(&self, sql: &'static str) -> Query {
        let client_us = if self.has(Bug::ExpiryByWallClock) {
            SystemTime::UNIX_EPOCH.elapsed().ok().map(|since| since.as_micros() as i64)
        } else {
            self.has(Bug::ExpiryByContextClock).then(|| self.context.now().as_micros() as i64)
        };
        let tick_us: i64 = if self.has(Bug::ClockInWholeSeconds) { 1_000_000 } else { 1 };
        self.query(sql).bind(client_us).bind(tick_us)
    }

    /// The form in which a name is compared. PostgreSQL compares exactly, so the bugs imitate other databases here.
    pub(crate) fn key(&self, name: &LeaseName) -> String {
        let name = name.as_str();
        if self.has(Bug::NamesIgnoreCase) {
            name.to_lowercase()
        } else if self.has(Bug::NamesIgnoreTrailingSpaces) {
            name.trim_end_matches(' ').to_owned()
        } else if self.has(Bug::NamesTruncated) {
            name.chars().take(255).collect()
        } else {
            name.to_owned()
        }
    }

    /// Runs a call that only reads, within the timeout.
    pub(crate) async fn reading<T: Send>(
        &self,
        op: &'static str,
        call: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, BackendError> {
        // why: the call writes nothing.
        bounded(call).await.map_err(|error| error.report(op, Effect::None))
    }

    /// Runs a call that may write, within the timeout.
    pub(crate) async fn writing<T: Send>(
        &self,
        op: &'static str,
        call: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, BackendError> {
        // why: `Effect::None` is the bug.
        let if_sent = if self.has(Bug::LostResponseCalledHarmless) { Effect::None } else { Effect::Unknown };
        bounded(call).await.map_err(|error| error.report(op, if_sent))
    }
}

async fn bounded<T: Send>(call: impl Future<Output = Result<T, Error>> + Send) -> Result<T, Error> {
    tokio::time::timeout(CALL_TIMEOUT, call).await.unwrap_or(Err(Error::Timeout))
}

/// The result of a statement that returns one number.
pub(crate) fn number(rows: &[PgRow]) -> Result<i64, Error> {
    Ok(sqlx::Row::try_get(rows.first().ok_or(sqlx::Error::RowNotFound)?, 0)?)
}

impl fmt::Debug for SqlBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SqlBackend { namespace, bugs, .. } = self;
        f.debug_struct("SqlBackend").field("namespace", namespace).field("bugs", bugs).finish_non_exhaustive()
    }
}
