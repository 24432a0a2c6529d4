//! One connection: how it is opened, what its session is told, and one statement on it.
//!
//! A session is told its time limits when it begins, so that a statement whose caller has gone does not wait for ever
//! on the server. With them it is given a mark of its own (`leasehold.session`), which is read back: a pooler that
//! hands out sessions of its own knows nothing of it, and is found by that.

use std::sync::Arc;

use leasehold_core::BackendError;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgListener, PgRow, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions as _, Connection as _, Executor as _};

use crate::core::Store;
use crate::error::{Does, Spoiled, connecting, is_locked, is_retried, native, spoils, strange};
use crate::hosts::first_primary;
use crate::server::Server;
use crate::statements::PgQuery;
use crate::{Host, Pooler, PostgresConfig, SslMode};

/// A statement waits for a lock at most so much of its time, in percent: what is left is for its answer.
const LOCK_PERCENT: u32 = 75;
/// How often a statement looks whether its client is still there.
const CLIENT_LOOKED_AT_EVERY: &str = "500ms";

/// What a connection is for, as an operator sees it in `pg_stat_activity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Whatever a caller asks.
    Calls,
    /// Renewals, and nothing else.
    Renewals,
    /// Notifications.
    Waiting,
    /// One lease.
    Lock,
}

impl Purpose {
    fn application(self) -> &'static str {
        match self {
            Purpose::Calls => "leasehold calls",
            Purpose::Renewals => "leasehold renewals",
            Purpose::Waiting => "leasehold waiting",
            Purpose::Lock => "leasehold lock",
        }
    }
}

/// A connection whose session is ours.
pub(crate) struct Session {
    connection: PgConnection,
    /// The server's process for it; behind a pooler one of those.
    pub(crate) pid: i32,
    pooler: Pooler,
    /// What each transaction is told first, where a pooler stands between.
    begin: Arc<str>,
}

/// Why a statement has no answer.
pub(crate) struct Failure {
    pub(crate) error: BackendError,
    /// What it says of the connection.
    pub(crate) spoiled: Spoiled,
    /// Nothing was done, and doing it again at once makes sense.
    pub(crate) retried: bool,
}

impl Session {
    /// Opens one to the first host that is a primary.
    pub(crate) async fn open(
        op: &'static str,
        store: &Store,
        purpose: Purpose,
    ) -> Result<Self, BackendError> {
        first_primary(op, store, |host| Self::open_at(op, store, host, purpose)).await
    }

    async fn open_at(
        op: &'static str,
        store: &Store,
        host: &Host,
        purpose: Purpose,
    ) -> Result<Self, BackendError> {
        let mark = format!("{:016x}", fastrand::u64(..));
        let options = options(store, host, purpose, &mark);
        let is_encrypted = store.config.ssl_mode_of(host) != SslMode::Disable;
        let connection = options.connect().await.map_err(|e| connecting(op, is_encrypted, e))?;
        let pooler = store.config.pooler;
        let mut session = Session { connection, pid: 0, pooler, begin: Arc::clone(&store.begin) };
        let rows = session.run(op, Does::Read, store.statements.session.query()).await;
        session.pid = judge(op, store, &rows.map_err(|failure| failure.error)?, &mark)?.pid;
        Ok(session)
    }

    /// Looks at the server behind a listener.
    pub(crate) async fn prove_primary(
        op: &'static str,
        store: &Store,
        listener: &mut PgListener,
        mark: &str,
    ) -> Result<(), BackendError> {
        let rows = listener.fetch_all(store.statements.session.query()).await;
        judge(op, store, &rows.map_err(|e| native(op, Does::Read, e))?, mark).map(drop)
    }

    /// Runs one statement: one round trip, or four behind a pooler.
    pub(crate) async fn run(
        &mut self,
        op: &'static str,
        does: Does,
        query: PgQuery,
    ) -> Result<Vec<PgRow>, Failure> {
        let run = async {
            match self.pooler {
                Pooler::None => self.connection.fetch_all(query).await,
                Pooler::Transaction => {
                    self.connection.execute(AssertSqlSafe(Arc::clone(&self.begin))).await?;
                    let rows = self.connection.fetch_all(query.persistent(false)).await?;
                    self.connection.execute("COMMIT").await?;
                    Ok(rows)
                }
            }
        };
        let error = match run.await {
            Ok(rows) => return Ok(rows),
            Err(error) => error,
        };
        let may_retry = is_retried(&error);
        if self.pooler == Pooler::Transaction {
            return Err(self.failed_within(op, does, error, may_retry).await);
        }
        Err(Failure { spoiled: spoils(&error), retried: may_retry, error: native(op, does, error) })
    }

    /// Runs a text of several statements, which is one transaction.
    pub(crate) async fn run_text(
        &mut self,
        op: &'static str,
        does: Does,
        text: String,
    ) -> Result<(), Failure> {
        let ran = self.connection.execute(AssertSqlSafe(text)).await;
        ran.map(drop).map_err(|error| Failure {
            spoiled: spoils(&error).max(Spoiled::ThisOne),
            retried: is_retried(&error),
            error: native(op, does, error),
        })
    }

    /// Runs statements without arguments in one transaction, and returns their rows. They travel in one message with
    /// the commit, so the server never waits for this client while it holds their locks. Where somebody's lock stood in
    /// the way, or somebody was faster, all of it may be run again on this session.
    pub(crate) async fn run_to_commit(
        &mut self,
        op: &'static str,
        text: &str,
    ) -> Result<Vec<PgRow>, Failure> {
        let run = async {
            self.connection.execute(AssertSqlSafe(Arc::clone(&self.begin))).await?;
            self.connection.fetch_all(AssertSqlSafe(format!("{text}; COMMIT"))).await
        };
        let error = match run.await {
            Ok(rows) => return Ok(rows),
            Err(error) => error,
        };
        let may_retry = is_retried(&error) || is_locked(&error);
        Err(self.failed_within(op, Does::Write, error, may_retry).await)
    }

    /// A transaction in which something failed, and which is open. It is ended here where it may be run again on this
    /// session, else by the server, with the connection.
    async fn failed_within(
        &mut self,
        op: &'static str,
        does: Does,
        error: sqlx::Error,
        may_retry: bool,
    ) -> Failure {
        let is_ended = may_retry && self.connection.execute("ROLLBACK").await.is_ok();
        let spoiled = spoils(&error);
        Failure {
            spoiled: if is_ended { spoiled } else { spoiled.max(Spoiled::ThisOne) },
            retried: is_ended,
            error: native(op, does, error),
        }
    }

    /// Ends it in order.
    pub(crate) async fn close(self) {
        // The server notices by itself where this fails.
        let _ = self.connection.close().await;
    }
}

/// How to connect to one host.
pub(crate) fn options(store: &Store, host: &Host, purpose: Purpose, mark: &str) -> PgConnectOptions {
    let config = &store.config;
    let ssl_mode = match config.ssl_mode_of(host) {
        SslMode::Disable => PgSslMode::Disable,
        SslMode::Prefer => PgSslMode::Prefer,
        SslMode::Require => PgSslMode::Require,
        SslMode::VerifyCa => PgSslMode::VerifyCa,
        SslMode::VerifyFull => PgSslMode::VerifyFull,
    };
    // What is not set here comes from libpq's variables: PGPASSWORD, PGSSLROOTCERT, PGSSLCERT, PGSSLKEY, PGOPTIONS.
    let mut options = PgConnectOptions::new_without_pgpass()
        .username(&config.user)
        .database(&config.database)
        .ssl_mode(ssl_mode)
        .application_name(purpose.application())
        .extra_float_digits(None)
        .disable_statement_logging();
    options = match host {
        Host::Tcp { host, port } => options.host(host).port(*port),
        Host::Unix { dir, port } => options.socket(dir).port(*port),
    };
    if let Some(password) = &config.password {
        options = options.password(password.current().expose());
    }
    if let Some(ca) = &config.tls.ca {
        options = options.ssl_root_cert(ca);
    }
    if let (Some(cert), Some(key)) = (&config.tls.cert, &config.tls.key) {
        options = options.ssl_client_cert(cert).ssl_client_key(key);
    }
    match config.pooler {
        Pooler::None => options.options(session_settings(store, mark)),
        Pooler::Transaction => options,
    }
}

/// What a session of our own is told when it begins.
fn session_settings(store: &Store, mark: &str) -> Vec<(&'static str, String)> {
    let mut settings = vec![("leasehold.session", mark.to_owned())];
    settings.extend(limits(&store.config));
    settings.push(("idle_session_timeout", "0".to_owned()));
    settings.push(("default_transaction_isolation", "read committed".to_owned()));
    settings
}

/// The time limits of a statement.
fn limits(config: &PostgresConfig) -> [(&'static str, String); 3] {
    let limit_ms = config.op_timeout.as_millis().max(1);
    let lock_ms = (limit_ms * u128::from(LOCK_PERCENT) / 100).max(1);
    [
        ("statement_timeout", format!("{limit_ms}ms")),
        ("lock_timeout", format!("{lock_ms}ms")),
        ("client_connection_check_interval", CLIENT_LOOKED_AT_EVERY.to_owned()),
    ]
}

/// How each transaction begins behind a pooler: with the limits, which end with it. The server also ends one whose
/// client has gone silent, and would keep its locks for ever: soon enough for the statements that wait for them.
pub(crate) fn begin(config: &PostgresConfig) -> String {
    let idle_ms = (config.op_timeout.as_millis() / 2).max(1);
    let idle = ("idle_in_transaction_session_timeout", format!("{idle_ms}ms"));
    let limits = limits(config).into_iter().chain([idle]);
    let limits: String = limits.map(|(name, value)| format!("; SET LOCAL {name} = '{value}'")).collect();
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED{limits}; SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') IN ('off', 'local')"
    )
}

/// Refuses a server that cannot keep leases, by what it answered on this session.
fn judge(op: &'static str, store: &Store, rows: &[PgRow], mark: &str) -> Result<Server, BackendError> {
    let server = Server::read(op, rows.first().ok_or_else(|| strange(op, Does::Read))?)?;
    server.judge(op, store.config.pooler, mark)?;
    store.clock.learn(server.server_us, store.now());
    Ok(server)
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("pooler", &self.pooler).finish_non_exhaustive()
    }
}
