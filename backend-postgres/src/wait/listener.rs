//! The connection that listens. One channel serves all names of a namespace, and a notification carries the name.
//!
//! It also holds its waiters' [heartbeats](crate::wait::heartbeats).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::{Either, select};
use leasehold_backend_common::Pace;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::listen::{LOST, Listener, OP};
use leasehold_core::{BackendError, BootTime, ErrorKind, Wakeups, async_trait, events};
use sqlx::postgres::{PgListener, PgPool, PgPoolOptions, PgRow};
use sqlx::{Executor as _, Row as _};

use crate::conn::abandoned::Process;
use crate::conn::connector::{Connector, InUse};
use crate::conn::hosts::first_primary;
use crate::conn::login::{Purpose, log_in};
use crate::conn::session::{Failure, Session};
use crate::core::Store;
use crate::error::{Does, ERRORS, Spoiled, connecting, native, spoils};
use crate::statements::PgQuery;
use crate::wait::calls::{QueuedCall, Request, Requests};
use crate::wait::heartbeats::{Heartbeat, Heartbeats};
use crate::wait::queue::{mode_note, query};
use crate::{Host, SCHEME};

pub(crate) struct Connection {
    listener: PgListener,
    pool: PgPool,
    process: Process,
    requests: Requests,
    conn: Arc<Connector>,
    in_use: InUse,
    /// False once it is known that the statistics are hidden from this role.
    may_see_room: bool,
    /// The name in the last notification, if that had a ticket. A release follows it with a plain one, for clients without a
    /// queue.
    addressed: Option<String>,
    heartbeats: Heartbeats,
}

impl Connection {
    /// sqlx buffers the notifications that arrive meanwhile.
    async fn run(
        &mut self,
        store: &Store,
        call: Call<'_>,
        does: Does,
        query: PgQuery,
    ) -> Result<Vec<PgRow>, Failure> {
        store.sent.fetch_add(1, Ordering::Relaxed);
        let in_flight = store.conn.abandoned.in_flight(self.process);
        let answer = call.request(pin!(self.listener.fetch_all(query)), Result::is_ok).await;
        let result = answer.map_err(|expired| Failure::unanswered(expired.error(ERRORS, call.op(), does)))?;
        in_flight.answered();
        result.map_err(|e| Failure::of(call.op(), does, e))
    }

    async fn call(&mut self, store: &Store, call: QueuedCall) -> Result<(), BackendError> {
        let QueuedCall { op, does, deadline, query, answer } = call;
        if answer.is_closed() {
            return Ok(());
        }
        let result = self.run(store, store.call_until(op, deadline), does, query).await;
        let broken = result.as_ref().err().filter(|failure| failure.spoiled != Spoiled::No);
        let broken = broken.map(|failure| failure.error.clone());
        let _ = answer.send(Some(result));
        broken.map_or(Ok(()), Err)
    }

    async fn beat(&mut self, store: &Store, heartbeat: Heartbeat) -> Result<(), BackendError> {
        let Heartbeat { claim, ttl, answer } = heartbeat;
        if answer.is_closed() {
            return Ok(());
        }
        let Some(obsolete) = self.heartbeats.make_room(&claim, store.now()) else { return Ok(()) };
        let query =
            query(&store.statements.heartbeat, &claim).bind(ttl.as_millis() as i64).bind(obsolete.clone());
        let query = query.bind(mode_note(claim.mode));
        match self.run(store, store.new_call(OP), Does::Read, query).await {
            Ok(mut rows) => {
                if let Some(row) = rows.pop()
                    && let Ok(key) = row.try_get::<i64, _>("key")
                {
                    self.heartbeats.add(claim, key, store.now() + ttl);
                    let _ = answer.send(row);
                }
            }
            Err(failure) if failure.spoiled != Spoiled::No => return Err(failure.error),
            Err(failure) => {
                store.heartbeat_failed(&failure.error);
                // The next heartbeat unlocks them.
                obsolete.into_iter().for_each(|key| self.heartbeats.add(claim.clone(), key, BootTime::ZERO));
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Listener for Connection {
    type Store = Store;
    type Request = Request;
    const IS_SHARED: bool = false;

    fn pace(store: &Store) -> Option<&Pace> {
        Some(&store.conn.pace)
    }

    async fn connect(store: &Arc<Store>, was_lost: bool) -> Result<Self, BackendError> {
        let (conn, in_use) = (Arc::clone(&store.conn), store.conn.in_use());
        // Only a primary sends notifications.
        let (listener, pool, process) =
            first_primary(OP, &conn, Purpose::Waiting, |host| listen_at(store, host)).await?;
        let requests = store.listener_calls.accept();
        store.hub.set_crowded(false);
        if was_lost {
            events::reconnected(SCHEME, "the connection that listens");
        }
        Ok(Connection {
            listener,
            pool,
            process,
            requests,
            conn,
            in_use,
            may_see_room: true,
            addressed: None,
            heartbeats: Heartbeats::default(),
        })
    }

    /// Also asks how full the server is.
    async fn ping(&mut self, store: &Store) -> Result<(), BackendError> {
        let query = if self.may_see_room { store.statements.room.query() } else { sqlx::query("SELECT 1") };
        let limit = store.config.op_timeout;
        let answer = store.new_call(OP).request(pin!(self.listener.fetch_all(query)), |_| false).await;
        match answer.ok() {
            Some(Ok(rows)) => store.hub.set_crowded(store.is_crowded(&rows, true)),
            Some(Err(e)) if self.may_see_room && spoils(&e) == Spoiled::No => {
                self.may_see_room = false;
                return self.ping(store).await;
            }
            Some(Err(e)) => return Err(native(OP, Does::Read, e)),
            None => return Err(ERRORS.timed_out(OP, Does::Read, limit)),
        }
        Ok(())
    }

    async fn receive(&mut self, wakeups: &Wakeups) -> Result<Option<Request>, BackendError> {
        let lost = || ERRORS.refused(OP, ErrorKind::Unavailable, LOST);
        let told = match select(pin!(self.listener.try_recv()), pin!(self.requests.next())).await {
            Either::Left((received, _)) => {
                received.map_err(|e| native(OP, Does::Read, e))?.ok_or_else(lost)?
            }
            Either::Right((request, _)) => return request.map(Some).ok_or_else(lost),
        };
        let (ticket, name) = told.payload().split_once('\n').unwrap_or(("", told.payload()));
        let is_echo = self.addressed.take().is_some_and(|last| ticket.is_empty() && last == name);
        if !is_echo {
            // A run of readers comes as whole entries.
            for entry in ticket.split(',') {
                wakeups.wake_ticket(name, entry.split_once('r').map_or(entry, |(_, ticket)| ticket));
            }
        }
        self.addressed = (!ticket.is_empty()).then(|| name.to_owned());
        Ok(None)
    }

    async fn serve(&mut self, store: &Store, request: Request) -> Result<(), BackendError> {
        match request {
            Request::Call(call) => self.call(store, call).await,
            Request::Heartbeat(heartbeat) => self.beat(store, heartbeat).await,
        }
    }

    async fn close(self) {
        let Connection { listener, pool, requests, conn, in_use, .. } = self;
        // This returns the connection to its pool. Closing the pool then ends the session in order.
        drop(listener);
        requests.close().await;
        tokio::spawn(async move {
            conn.context.timeout(conn.config.op_timeout, pool.close()).await;
            drop(in_use);
        });
    }
}

async fn listen_at(store: &Store, host: &Host) -> Result<(PgListener, PgPool, Process), BackendError> {
    let mark = format!("{:016x}", leasehold_core::backend::unique_u64());
    let connected = log_in(&store.conn, host, Purpose::Waiting, &mark, |options| async move {
        let pool = PgPoolOptions::new()
            .max_connections(1)
            // It covers the whole login.
            .acquire_timeout(store.config.connect_timeout + store.conn.pace.allowance() * 4)
            .max_lifetime(None)
            .idle_timeout(None)
            .test_before_acquire(false)
            .connect_lazy_with(options);
        Ok((PgListener::connect_with(&pool).await?, pool))
    });
    let (mut listener, pool) = connected.await.map_err(|e| connecting(OP, false, e))?;
    listener.eager_reconnect(false);
    let process = Session::prove_primary(OP, &store.conn, host, &mut listener, &mark).await?;
    listener.listen(&store.channel).await.map_err(|e| native(OP, Does::Read, e))?;
    Ok((listener, pool, process))
}
