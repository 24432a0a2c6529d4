//! Connections and calls: what all clones of a backend share.
//!
//! * **Renewals** have a connection of their own, opened on the watchdog's I/O thread: nothing of a user's stands
//!   before them, neither a pool that is exhausted nor a runtime that is blocked.
//! * **Calls** have a few connections for each runtime that asks, driven by their callers. When a runtime has gone, so
//!   have its connections, and another runtime makes its own.
//! * **Waiters** share one connection that listens ([`crate::wait::listener`]). A client that only waits has no other
//!   ([`crate::wait::room`]). In a queue that moves fast they block on a connection for calls instead ([`crate::wait::ringing`]).
//! * **Leases that are session-level locks** have a connection of their own each ([`crate::lease::advisory`]).
//!
//! A release is ordered after an attempt that was given up, whatever connection it takes: an acquire carries the last
//! moment, by the server's clock, at which it may be granted ([`leasehold_backend_common::ServerClock`]); one that arrives later
//! is refused there. A release that finds nothing looks again with a lock, behind an acquire that is about to commit.
//! The core repeats a release after that moment (I7).
//!
//! What can go wrong, and where it is handled:
//! * A statement is not answered in time, or its caller goes away: its connection is closed ([`crate::conn::pool`]).
//! * The server became a standby: the connection is closed, so that the next one looks for the primary.
//! * Somebody else was faster (a serialisation failure): the statement is sent again, a few times; behind a pooler in a
//!   transaction of its own.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_backend_common::call::Call;
use leasehold_backend_common::listen::Hub;
use leasehold_backend_common::per_runtime::{self, PerRuntime};
use leasehold_backend_common::{Flag, WithoutSecret as _};
use leasehold_core::{BackendContext, BackendError, BootTime, ErrorKind, QueueEntries};
use sqlx::postgres::PgRow;

use crate::conn::connector::Connector;
use crate::conn::login::Purpose;
use crate::conn::pool::{Asking, Pool};
use crate::conn::session::Session;
use crate::error::{Does, ERRORS, Spoiled};
use crate::lease::overdue::{self, Overdue};
use crate::lease::released::ReleasedNames;
use crate::lease::sessions::Sessions;
use crate::statements::{Literal, PgQuery, Statement, Statements};
use crate::wait::bells::Bells;
use crate::wait::calls::ListenerCalls;
use crate::{Mode, Pooler, PostgresConfig};

/// How often a statement is sent that others were faster than.
const TRIES_MAX: u32 = 5;
/// So many statements at the start of a client may be sent unprepared.
const UNPREPARED_MAX: u64 = 6;

/// Request and connection counters, for tests and benchmarks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Statements for calls of the backend's traits.
    pub statements: u64,
    /// Connection attempts, excluding those for notifications.
    pub connects: u64,
    /// Connection attempts for notifications.
    pub listener_connects: u64,
}

/// What decides which connections a client needs.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// Boot time in ns until which a lease of this client may last.
    pub(crate) holds_until: AtomicU64,
    /// The idle connections were closed, and calls go over the listener.
    pub(crate) is_lean: AtomicBool,
    pub(crate) warming: Flag,
}

/// What all clones of a backend share.
pub(crate) struct Store {
    pub(crate) config: Arc<PostgresConfig>,
    pub(crate) context: BackendContext,
    pub(crate) statements: Arc<Statements>,
    pub(crate) conn: Arc<Connector>,
    pub(crate) entries: Arc<QueueEntries>,
    /// Where releases are told.
    pub(crate) channel: String,
    pub(crate) hub: Arc<Hub>,
    pub(crate) bells: Arc<Bells>,
    pub(crate) listener_calls: ListenerCalls,
    /// The server has refused a [heartbeat](crate::wait::heartbeats), for example for lack of permissions.
    pub(crate) lacks_heartbeats: AtomicBool,
    pub(crate) released: ReleasedNames,
    /// Leases that are session-level locks.
    pub(crate) sessions: Sessions,
    pub(crate) renewals: Arc<Pool>,
    pub(crate) overdue: Overdue,
    calls: PerRuntime<Arc<Pool>>,
    pub(crate) budget: Budget,
    /// A pooler was found that the configuration does not name. It may be in session mode.
    pub(crate) found_pooler: bool,
    pub(crate) sent: AtomicU64,
    past_connects: AtomicU64,
}

impl Store {
    /// Opens no connection yet.
    pub(crate) fn new(config: PostgresConfig, context: BackendContext, found_pooler: bool) -> Arc<Self> {
        let conn = Arc::new(Connector::new(config, context));
        let config = Arc::clone(&conn.config);
        Arc::new(Store {
            budget: Budget::default(),
            found_pooler,
            statements: Arc::clone(&conn.statements),
            entries: Arc::default(),
            sessions: Sessions::new(config.connections_max()),
            channel: format!("leasehold.{}", config.namespace.as_str()),
            hub: Hub::new(ERRORS, conn.context.clone(), config.op_timeout, config.password.clone()),
            bells: Bells::new(),
            listener_calls: ListenerCalls::default(),
            lacks_heartbeats: AtomicBool::new(false),
            released: ReleasedNames::default(),
            // Overdue calls always leave one for the next try.
            renewals: Pool::new(Purpose::Renewals, overdue::POOLED_MAX + 1),
            overdue: Overdue::default(),
            calls: PerRuntime::default(),
            sent: AtomicU64::new(0),
            past_connects: AtomicU64::new(0),
            config,
            context: conn.context.clone(),
            conn,
        })
    }

    pub(crate) fn now(&self) -> BootTime {
        self.context.now()
    }

    /// Whether it grants readers and permits itself.
    pub(crate) fn has_modes(&self) -> bool {
        self.config.mode == Mode::Rows
    }

    /// A call that begins now.
    pub(crate) fn new_call(&self, op: &'static str) -> Call<'_> {
        Call::new(&self.conn.pace).named(op)
    }

    /// A call with another first deadline, or one that another task has begun.
    pub(crate) fn call_until(&self, op: &'static str, deadline: BootTime) -> Call<'_> {
        Call::until(&self.conn.pace, deadline).named(op)
    }

    /// A call that grants or renews for `ttl`, after which its answer is worthless.
    pub(crate) fn lease_call(&self, op: &'static str, ttl: Duration) -> Call<'_> {
        self.call_until(op, self.now() + self.config.op_timeout.min(ttl))
    }

    /// The connections of the runtime that polls this; the I/O thread's for callers without one.
    pub(crate) fn pool(&self) -> Arc<Pool> {
        let runtime = per_runtime::current(&self.context);
        let create = |evicted: Option<Arc<Pool>>| {
            self.past_connects.fetch_add(evicted.map_or(0, |pool| pool.tries()), Ordering::Relaxed);
            Pool::new(Purpose::Calls, self.config.calls_max())
        };
        let evicting = |may_evict: fn(&Arc<Pool>) -> bool| {
            self.calls.with(runtime, may_evict, create, |pool| Arc::clone(pool))
        };
        // One that holds no connection gives way, else the oldest.
        evicting(|pool| pool.is_empty()).or_else(|| evicting(|_| true)).unwrap_or_else(|| create(None))
    }

    pub(crate) fn counters(&self) -> Counters {
        let tries: u64 = self.calls.all().iter().map(|pool| pool.tries()).sum();
        Counters {
            statements: self.sent.load(Ordering::Relaxed),
            connects: tries
                + self.renewals.tries()
                + self.sessions.free.tries()
                + self.past_connects.load(Ordering::Relaxed),
            listener_connects: self.hub.connects(),
        }
    }

    /// As [`Store::run`], on a connection for calls and with the usual timeout.
    pub(crate) async fn call(
        self: &Arc<Self>,
        op: &'static str,
        does: Does,
        query: impl Fn() -> PgQuery + Send + Sync,
    ) -> Result<Vec<PgRow>, BackendError> {
        self.run(self.new_call(op), does, Purpose::Calls, query).await
    }

    /// Runs one statement, made anew for each try.
    ///
    /// # Cancel safety
    /// Dropped, it closes its connection; what the statement does is unknown then.
    pub(crate) async fn run(
        self: &Arc<Self>,
        call: Call<'_>,
        does: Does,
        purpose: Purpose,
        query: impl Fn() -> PgQuery + Send + Sync,
    ) -> Result<Vec<PgRow>, BackendError> {
        let op = call.op();
        if purpose == Purpose::Calls && self.is_lean() && !self.pool().has_idle() {
            self.conn.refuse_closed(op)?;
            match self.listener_calls.run(call, does, query()).await {
                Some(Ok(rows)) => return Ok(rows),
                Some(Err(failure)) if !failure.retried => {
                    return Err(failure.error.without_secret(self.config.password.as_ref()));
                }
                _ => {}
            }
        }
        self.with_session(call, does, purpose, async |session: &mut Session| {
            let mut tries = 1;
            loop {
                self.sent.fetch_add(1, Ordering::Relaxed);
                match session.run(op, does, query()).await {
                    Err(failure)
                        if failure.retried && failure.spoiled == Spoiled::No && tries < TRIES_MAX =>
                    {
                        tries += 1
                    }
                    answer => return answer,
                }
            }
        })
        .await
    }

    /// Runs one of a client's first statements as text, on the connection that it has: one round trip instead of the two
    /// of a prepared statement's first use. None once the client has lived long enough for preparing to pay.
    pub(crate) async fn run_unprepared(
        self: &Arc<Self>,
        call: Call<'_>,
        does: Does,
        statement: &Statement,
        arguments: &[Literal<'_>],
    ) -> Option<Result<Vec<PgRow>, BackendError>> {
        if self.sent.load(Ordering::Relaxed) >= UNPREPARED_MAX || self.is_lean() {
            return None;
        }
        self.sent.fetch_add(1, Ordering::Relaxed);
        let (op, mut text) = (call.op(), statement.with(arguments));
        if self.config.pooler == Pooler::Transaction {
            text = format!("{}; {text}; COMMIT", self.conn.begin);
        }
        let run = async |session: &mut Session| session.run_text(op, does, text).await;
        Some(self.with_session(call, does, self.idle_purpose(), run).await)
    }

    /// An idle session for locks where there is one, which spares a login; else a connection for calls.
    pub(crate) fn idle_purpose(&self) -> Purpose {
        if self.sessions.free.has_idle() { Purpose::Lock } else { Purpose::Calls }
    }

    /// Does something on a connection, which is closed when that takes too long, or breaks it.
    pub(crate) async fn with_session<T>(
        self: &Arc<Self>,
        call: Call<'_>,
        does: Does,
        purpose: Purpose,
        act: impl AsyncFnOnce(&mut Session) -> Result<T, crate::conn::session::Failure>,
    ) -> Result<T, BackendError> {
        let op = call.op();
        self.conn.refuse_closed(op)?;
        let pool = match purpose {
            Purpose::Renewals => Arc::clone(&self.renewals),
            Purpose::Lock => Arc::clone(&self.sessions.free),
            Purpose::Calls | Purpose::Waiting => self.pool(),
        };
        let mut taken = pool.take(call, &self.conn).await.inspect_err(|error| {
            if error.kind() == ErrorKind::Timeout {
                self.give_up_idle();
            }
        })?;
        // The check must not halve the latency that a call tolerates.
        let call = call.later_by(taken.checked_for);
        let mut asking = Asking { pool: &pool, is_answered: purpose != Purpose::Renewals };
        let acting = async {
            taken.session().reap(op, &self.conn).await?;
            act(taken.session()).await
        };
        let answer = call.request(pin!(acting), Result::is_ok).await;
        asking.is_answered = true;
        match answer {
            Ok(Ok(answer)) => {
                self.conn.pace.served(self.now());
                taken.put_back();
                Ok(answer)
            }
            Ok(Err(failure)) => {
                match failure.spoiled {
                    Spoiled::No => taken.put_back(),
                    Spoiled::Cancelled | Spoiled::ThisOne => drop(taken),
                    Spoiled::All => {
                        drop(taken);
                        self.give_up_idle();
                    }
                }
                Err(failure.error.without_secret(self.config.password.as_ref()))
            }
            Err(expired) => {
                drop(taken);
                // Those that lie idle may be as silent: their server hangs, and another one may be the primary by now.
                self.give_up_idle();
                Err(expired.error(ERRORS, op, does))
            }
        }
    }

    /// Takes a new survey if one is due for a caller that acquires for `ttl`. It uses a login of its own, so that no call waits.
    pub(crate) fn recheck_replication(&self, ttl: Duration) {
        if self.conn.identity.as_ref().is_some_and(|identity| identity.claim_recheck(ttl)) {
            let conn = Arc::clone(&self.conn);
            self.context
                .io()
                .spawn(async move { drop(Session::open("acquire", &conn, Purpose::Calls).await) });
        }
    }

    pub(crate) fn all_pools(&self) -> Vec<Arc<Pool>> {
        self.calls.all().into_iter().chain([&self.renewals, &self.sessions.free].map(Arc::clone)).collect()
    }

    pub(crate) fn forget_pools(&self) {
        self.calls.take();
    }

    /// Gives up every connection that lies idle.
    pub(crate) fn give_up_idle(&self) {
        self.all_pools().iter().for_each(|pool| pool.give_up_idle());
    }
}

leasehold_backend_common::debug_one_field!(Store, config = config);
