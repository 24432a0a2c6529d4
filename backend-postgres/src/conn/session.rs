//! One connection: how it is opened, what its session is told, and one statement on it.
//!
//! A session is told its time limits when it begins, so that a statement whose caller has gone does not wait for ever
//! on the server. With them it is given a mark of its own (`leasehold.session`), which is read back: a pooler that
//! hands out sessions of its own knows nothing of it, and is found by that.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use futures_util::FutureExt as _;
use leasehold_core::backend::unique_u64;
use leasehold_core::fork::Opened;
use leasehold_core::{BackendError, BootTime};
use sqlx::postgres::{PgConnection, PgListener, PgRow};
use sqlx::{AssertSqlSafe, ConnectOptions as _, Connection as _, Executor as _};

use crate::conn::abandoned::{Abandoned, InFlight, Process};
use crate::conn::connector::{Connector, InUse};
use crate::conn::hosts::first_primary;
use crate::conn::identity::Identity;
use crate::conn::login::{Purpose, log_in};
use crate::conn::server::Server;
use crate::conn::settings::set_up;
use crate::error::{Does, Spoiled, connecting, is_locked, is_retried, native, spoils, strange};
use crate::statements::{Literal, PgQuery};
use crate::{Host, Mode, Pooler, SslMode};

/// The sessions whose locks are leases.
pub(crate) static ADVISORY_SESSIONS: Opened<()> = Opened::new();

/// A connection whose session is ours.
pub(crate) struct Session {
    connection: Connection,
    /// The server's process for it; behind a pooler one of those.
    pub(crate) process: Process,
    /// The answer of `sql/found.sql`, which a backend's first connection asks for along with its settings.
    pub(crate) found: Option<PgRow>,
    abandoned: Abandoned,
    pooler: Pooler,
    /// What each transaction is told first, where a pooler stands between.
    begin: Arc<str>,
    /// What learns of a new server behind a pooler.
    identity: Option<Arc<Identity>>,
    is_local: bool,
}

/// Says goodbye when it is dropped. The server logs a TLS connection that just ends as an error.
struct Connection {
    /// None only during the drop.
    inner: Option<PgConnection>,
    _in_use: InUse,
    /// Its mark in [`ADVISORY_SESSIONS`].
    _advisory: Option<Arc<()>>,
}

impl Deref for Connection {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        self.inner.as_ref().expect("taken only by drop")
    }
}

impl DerefMut for Connection {
    fn deref_mut(&mut self) -> &mut PgConnection {
        self.inner.as_mut().expect("taken only by drop")
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Closing only writes a few bytes, so one poll completes it unless the link is congested.
        self.inner.take().map(|connection| connection.close().now_or_never());
    }
}

/// Why a statement has no answer.
pub(crate) struct Failure {
    pub(crate) error: BackendError,
    /// What it says of the connection.
    pub(crate) spoiled: Spoiled,
    /// Nothing was done, and doing it again at once makes sense.
    pub(crate) retried: bool,
}

impl Failure {
    /// Of a statement outside an explicit transaction.
    pub(crate) fn of(op: &'static str, does: Does, error: sqlx::Error) -> Self {
        Failure { spoiled: spoils(&error), retried: is_retried(&error), error: native(op, does, error) }
    }

    /// Of a statement that may still be running.
    pub(crate) fn unanswered(error: BackendError) -> Self {
        Failure { error, spoiled: Spoiled::ThisOne, retried: false }
    }
}

impl Session {
    /// Opens one to the first host that is a primary.
    pub(crate) async fn open(
        op: &'static str,
        conn: &Connector,
        purpose: Purpose,
    ) -> Result<Self, BackendError> {
        first_primary(op, conn, purpose, |host| Self::open_at(op, conn, host, purpose)).await
    }

    async fn open_at(
        op: &'static str,
        conn: &Connector,
        host: &Host,
        purpose: Purpose,
    ) -> Result<Self, BackendError> {
        let mark = format!("{:016x}", unique_u64());
        let (config, in_use) = (&conn.config, conn.in_use());
        let is_advisory = config.mode == Mode::Advisory && purpose == Purpose::Lock;
        let _advisory = is_advisory.then(|| ADVISORY_SESSIONS.mark(()));
        let is_encrypted = config.ssl_mode_of(host) != SslMode::Disable;
        let connected = log_in(conn, host, purpose, &mark, |options| async move { options.connect().await });
        let inner = Some(connected.await.map_err(|e| connecting(op, is_encrypted, e))?);
        let mut connection = Connection { inner, _in_use: in_use, _advisory };
        let identity = conn.identity.clone().filter(|_| purpose != Purpose::Renewals);
        let greeting = Greeting::new(conn, host, identity.as_deref());
        let mut text = greeting.text();
        if conn.is_new() && purpose != Purpose::Renewals {
            text = format!("{text}; {}", conn.statements.look_sql());
        }
        let rows = connection.fetch_all(AssertSqlSafe(text)).await.map_err(|e| native(op, Does::Read, e))?;
        let mut session = Session {
            connection,
            process: greeting.judge(op, &rows, &mark)?.process,
            found: rows.into_iter().nth(greeting.rows()),
            abandoned: conn.abandoned.clone(),
            pooler: config.pooler,
            begin: Arc::clone(&conn.begin),
            identity,
            is_local: host.is_local(),
        };
        session.reap(op, conn).await.map_err(|failure| failure.error)?;
        Ok(session)
    }

    /// Ends the server processes that this client has abandoned, if there are any.
    pub(crate) async fn reap(&mut self, op: &'static str, conn: &Connector) -> Result<(), Failure> {
        let all = conn.abandoned.all();
        if all.is_empty() {
            return Ok(());
        }
        let array = |field: fn(&Process) -> i64| {
            let numbers: Vec<String> = all.iter().map(|process| field(process).to_string()).collect();
            format!("{{{}}}", numbers.join(","))
        };
        let is_direct = (self.pooler == Pooler::None).to_string();
        let arguments =
            [array(|p| p.pid.into()), array(|p| p.login_us), array(|p| p.server_started_us), is_direct];
        // As text: preparing it would take a second round trip from the call that follows.
        let text = conn.statements.reap.with(&arguments.each_ref().map(|text| Literal::Text(text)));
        match self.connection.execute(AssertSqlSafe(text)).await {
            Err(error) if spoils(&error) != Spoiled::No => return Err(Failure::of(op, Does::Read, error)),
            // A role that may not end them can still keep leases.
            _ => conn.abandoned.forget(&all),
        }
        Ok(())
    }

    /// Whether the other end still has the connection: one round trip.
    pub(crate) async fn is_open(&mut self) -> bool {
        self.connection.ping().await.is_ok()
    }

    /// Sets up the session of a listener, and looks at its server.
    pub(crate) async fn prove_primary(
        op: &'static str,
        conn: &Connector,
        host: &Host,
        listener: &mut PgListener,
        mark: &str,
    ) -> Result<Process, BackendError> {
        let greeting = Greeting::new(conn, host, conn.identity.as_deref());
        let rows = listener.fetch_all(AssertSqlSafe(greeting.text())).await;
        Ok(greeting.judge(op, &rows.map_err(|e| native(op, Does::Read, e))?, mark)?.process)
    }

    /// Runs one statement: one round trip, or four behind a pooler.
    pub(crate) async fn run(
        &mut self,
        op: &'static str,
        does: Does,
        query: PgQuery,
    ) -> Result<Vec<PgRow>, Failure> {
        let in_flight = self.is_tracked(does).then(|| self.abandoned.in_flight(self.process));
        let run = async {
            match self.pooler {
                Pooler::None | Pooler::Session => self.connection.fetch_all(query).await,
                Pooler::Transaction => {
                    match &self.identity {
                        Some(identity) => identity.begin(&mut self.connection, self.is_local).await?,
                        None => _ = self.connection.execute(AssertSqlSafe(Arc::clone(&self.begin))).await?,
                    }
                    let rows = self.connection.fetch_all(query.persistent(false)).await?;
                    self.connection.execute("COMMIT").await?;
                    Ok(rows)
                }
            }
        };
        let answer = run.await;
        in_flight.into_iter().for_each(InFlight::answered);
        let error = match answer {
            Ok(rows) => return Ok(rows),
            Err(error) => error,
        };
        let may_retry = is_retried(&error);
        if self.pooler == Pooler::Transaction {
            return Err(self.failed_within(op, does, error, may_retry).await);
        }
        Err(Failure::of(op, does, error))
    }

    /// Runs a text of several statements, which is one transaction.
    pub(crate) async fn run_text(
        &mut self,
        op: &'static str,
        does: Does,
        text: String,
    ) -> Result<Vec<PgRow>, Failure> {
        let in_flight = self.is_tracked(does).then(|| self.abandoned.in_flight(self.process));
        let ran = self.connection.fetch_all(AssertSqlSafe(text)).await;
        in_flight.into_iter().for_each(InFlight::answered);
        ran.map_err(|error| Failure {
            spoiled: spoils(&error).max(Spoiled::ThisOne),
            ..Failure::of(op, does, error)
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
        let in_flight = self.is_tracked(Does::Write).then(|| self.abandoned.in_flight(self.process));
        let run = async {
            self.connection.execute(AssertSqlSafe(Arc::clone(&self.begin))).await?;
            self.connection.fetch_all(AssertSqlSafe(format!("{text}; COMMIT"))).await
        };
        let answer = run.await;
        in_flight.into_iter().for_each(InFlight::answered);
        let error = match answer {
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

    /// Whether a statement may leave a process behind. Behind a pooler in transaction mode the process is not ours.
    fn is_tracked(&self, does: Does) -> bool {
        matches!(does, Does::Write) && self.pooler != Pooler::Transaction
    }
}

/// The first message of a connection.
struct Greeting<'a> {
    conn: &'a Connector,
    identity: Option<&'a Identity>,
    is_local: bool,
    asked: BootTime,
}

impl<'a> Greeting<'a> {
    fn new(conn: &'a Connector, host: &Host, identity: Option<&'a Identity>) -> Self {
        Greeting { conn, identity, is_local: host.is_local(), asked: conn.now() }
    }

    /// It answers the row of `sql/session.sql`, and that of a survey.
    fn text(&self) -> String {
        let survey = self.identity.map_or_else(String::new, |identity| format!("; {}", identity.survey));
        format!("{} {}{survey}", set_up(&self.conn.config), self.conn.statements.session.with(&[]))
    }

    fn rows(&self) -> usize {
        1 + usize::from(self.identity.is_some())
    }

    /// Refuses a server that cannot keep leases, by what it answered on this session.
    fn judge(&self, op: &'static str, rows: &[PgRow], mark: &str) -> Result<Server, BackendError> {
        let row = |at: usize| rows.get(at).ok_or_else(|| strange(op, Does::Read));
        let server = Server::read(op, row(0)?)?;
        server.judge(op, self.conn.config.pooler, mark)?;
        self.conn.clock.learn(server.server_us, self.conn.now());
        if let Some(identity) = self.identity {
            identity.learn(row(1)?, self.is_local, self.asked).map_err(|e| native(op, Does::Read, e))?;
        }
        Ok(server)
    }
}

leasehold_backend_common::debug_one_field!(Session, pooler = pooler);
