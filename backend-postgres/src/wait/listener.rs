//! The task that listens for a [`Hub`], on one connection after another.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_backend_common::reconnect::jittered;
use leasehold_backend_common::{Pauses, WithoutSecret as _};
use leasehold_core::{BackendError, BootTime, ErrorKind, OwnerId, events};
use sqlx::Executor as _;
use sqlx::postgres::{PgListener, PgNotification, PgPool, PgPoolOptions};
use tokio::sync::mpsc;

use crate::SCHEME;
use crate::conn::abandoned::Process;
use crate::conn::hosts::first_primary;
use crate::conn::login::{Purpose, log_in};
use crate::conn::session::{Failure, Session};
use crate::core::Store;
use crate::error::{Does, ERRORS, Spoiled, connecting, native, spoils};
use crate::wait::hub::{Call, Hub, Subscription};

/// How often a quiet connection is asked for a sign of life.
const PING_EVERY: Duration = Duration::from_secs(2);

/// Subscribes to a name; returns when the connection listens.
///
/// # Errors
/// Why it does not. Nothing is left behind.
pub(crate) async fn join(
    store: &Arc<Store>,
    name: &str,
    owner: &OwnerId,
    give_up: BootTime,
) -> Result<Subscription, BackendError> {
    let start = || drop(store.context.io().spawn(listen(Arc::downgrade(store), Arc::clone(&store.hub))));
    store.hub.join(&store.conn, name, owner, give_up, start).await
}

/// Why a listener stopped attending a connection.
enum End {
    /// Nobody waits any more, or the backend is gone.
    Nobody,
    /// The connection is of no more use.
    Broken(BackendError),
}

/// What ended a listener's sleep.
enum Event {
    Heard(Result<Option<PgNotification>, sqlx::Error>),
    Called(Call),
    Slept,
}

/// Listens as long as somebody waits: one connection after another.
async fn listen(store: Weak<Store>, hub: Arc<Hub>) {
    let (pauses, mut failures) = (Pauses::default(), 0);
    let mut was_lost = false;
    loop {
        let Some(strong) = store.upgrade() else { return };
        if hub.may_stop(strong.now()) {
            return;
        }
        hub.connects.fetch_add(1, Ordering::Relaxed);
        let in_use = strong.conn.in_use();
        let connected = connect(&strong).await;
        let (context, op_timeout) = (strong.context.clone(), strong.config.op_timeout);
        drop(strong);
        let end = match connected {
            Ok((listener, pool, process)) => {
                failures = 0;
                let (sender, mut calls) = mpsc::channel(1);
                hub.accept_calls(sender);
                hub.is_crowded.store(false, Ordering::Relaxed);
                hub.up();
                if was_lost {
                    events::reconnected(SCHEME, "the connection that listens");
                }
                let end = attend(&store, &hub, listener, process, &mut calls).await;
                calls.close();
                while let Some(unsent) = calls.recv().await {
                    let _ = unsent.answer.send(None);
                }
                // The dropped listener returns its connection to the pool, and closing that says goodbye to the server.
                let (in_use, limit) = (in_use.clone(), context.sleep_until(context.now() + op_timeout));
                tokio::spawn(async move {
                    select(std::pin::pin!(pool.close()), limit).await;
                    drop(in_use);
                });
                // A try that failed loses none.
                was_lost = matches!(end, End::Broken(_));
                end
            }
            Err(error) => End::Broken(error),
        };
        drop(in_use);
        let End::Broken(error) = end else { continue };
        let Some(strong) = store.upgrade() else { return };
        hub.down(error.without_secret(strong.config.password.as_ref()));
        let until = strong.now() + jittered(pauses.after(failures));
        failures = failures.saturating_add(1);
        let (context, sleep) = (strong.context.clone(), strong.context.sleep_until(until));
        drop(strong);
        sleep.await;
        // Sleeps end at once when the watchdog has stopped: so does this.
        if context.now() < until {
            return hub.close();
        }
    }
}

/// Opens the connection and has it listen. Only a primary tells of releases.
async fn connect(store: &Arc<Store>) -> Result<(PgListener, PgPool, Process), BackendError> {
    const OP: &str = "waiter";
    first_primary(OP, &store.conn, |host| async move {
        let mark = format!("{:016x}", fastrand::u64(..));
        let connected = log_in(&store.conn, host, Purpose::Waiting, &mark, |options| async move {
            let pool = PgPoolOptions::new()
                .max_connections(1)
                .acquire_timeout(store.config.connect_timeout)
                .max_lifetime(None)
                .idle_timeout(None)
                .test_before_acquire(false)
                .connect_lazy_with(options);
            Ok((PgListener::connect_with(&pool).await?, pool))
        });
        let (mut listener, pool) = connected.await.map_err(|e| connecting(OP, false, e))?;
        listener.eager_reconnect(false);
        let process = Session::prove_primary(OP, &store.conn, &mut listener, &mark).await?;
        listener.listen(&store.channel).await.map_err(|e| native(OP, Does::Read, e))?;
        Ok((listener, pool, process))
    })
    .await
}

/// Rings bells until the connection is of no more use, or nobody waits.
async fn attend(
    store: &Weak<Store>,
    hub: &Hub,
    mut listener: PgListener,
    process: Process,
    calls: &mut mpsc::Receiver<Call>,
) -> End {
    const OP: &str = "waiter";
    // Kept over the turns: a notification is a sign of life too.
    let mut ping_at = BootTime::ZERO;
    let mut may_see_room = true;
    // A release sends a notification with a ticket, and directly after it a plain one for clients without a queue.
    let mut addressed: Option<String> = None;
    loop {
        let Some(strong) = store.upgrade() else { return End::Nobody };
        let now = strong.now();
        if hub.may_stop(now) {
            return End::Nobody;
        }
        if ping_at == BootTime::ZERO {
            ping_at = now + PING_EVERY;
        }
        if now >= ping_at {
            let ping = if may_see_room { strong.statements.room.query() } else { sqlx::query("SELECT 1") };
            let asked = listener.fetch_all(ping);
            let limit = strong.context.sleep_until(now + strong.config.op_timeout);
            match select(asked, limit).await {
                Either::Left((Ok(rows), _)) => {
                    ping_at = BootTime::ZERO;
                    let is_crowded = strong.is_crowded(&rows, true);
                    if !hub.is_crowded.swap(is_crowded, Ordering::Relaxed) && is_crowded {
                        hub.wakeups.wake_all();
                    }
                }
                // The statistics are hidden from this role.
                Either::Left((Err(e), _)) if may_see_room && spoils(&e) == Spoiled::No => {
                    may_see_room = false
                }
                Either::Left((Err(e), _)) => return End::Broken(native(OP, Does::Read, e)),
                Either::Right(_) => {
                    return End::Broken(ERRORS.timed_out(OP, Does::Read, strong.config.op_timeout));
                }
            }
            continue;
        }
        let (context, time) = (strong.context.clone(), strong.context.sleep_until(ping_at));
        drop(strong);
        let event = {
            let changed = std::pin::pin!(hub.changed.notified());
            let (heard, called) = (std::pin::pin!(listener.try_recv()), std::pin::pin!(calls.recv()));
            match select(select(heard, called), select(changed, time)).await {
                Either::Left((Either::Left((heard, _)), _)) => Event::Heard(heard),
                Either::Left((Either::Right((Some(call), _)), _)) => Event::Called(call),
                Either::Right((Either::Right(_), _)) => Event::Slept,
                // Another listener has taken this one's place.
                Either::Left((Either::Right((None, _)), _)) => return End::Nobody,
                Either::Right((Either::Left(_), _)) => continue,
            }
        };
        match event {
            Event::Heard(Ok(Some(told))) => {
                let (ticket, name) = told.payload().split_once('\n').unwrap_or(("", told.payload()));
                let is_echo = addressed.take().is_some_and(|last| ticket.is_empty() && last == name);
                if !is_echo {
                    hub.wakeups.wake_ticket(name, ticket);
                }
                addressed = (!ticket.is_empty()).then(|| name.to_owned());
                ping_at = BootTime::ZERO;
            }
            Event::Heard(Ok(None)) => {
                let lost = "the connection for notifications was lost; the client reconnects";
                return End::Broken(ERRORS.refused(OP, ErrorKind::Unavailable, lost));
            }
            Event::Heard(Err(e)) => return End::Broken(native(OP, Does::Read, e)),
            Event::Called(call) => {
                let Some(strong) = store.upgrade() else { return End::Nobody };
                if let Err(error) = serve(&strong, &mut listener, process, call).await {
                    return End::Broken(error);
                }
            }
            // Sleeps end at once when the watchdog has stopped: so does this.
            Event::Slept if context.now() < ping_at => {
                hub.close();
                return End::Nobody;
            }
            Event::Slept => {}
        }
    }
}

/// Runs a call; sqlx keeps the notifications that arrive meanwhile. An error means that the connection is of no more use.
async fn serve(
    store: &Store,
    listener: &mut PgListener,
    process: Process,
    call: Call,
) -> Result<(), BackendError> {
    let Call { op, does, give_up, query, answer } = call;
    if answer.is_closed() {
        return Ok(());
    }
    store.sent.fetch_add(1, Ordering::Relaxed);
    let (limit, in_flight) = (give_up.since(store.now()), store.conn.abandoned.in_flight(process));
    let result = match select(listener.fetch_all(query), store.context.sleep_until(give_up)).await {
        Either::Left((result, _)) => {
            in_flight.answered();
            result.map_err(|e| Failure::of(op, does, e))
        }
        Either::Right(_) => {
            drop(in_flight);
            Err(Failure {
                error: ERRORS.timed_out(op, does, limit),
                spoiled: Spoiled::ThisOne,
                retried: false,
            })
        }
    };
    let broken = result.as_ref().err().filter(|failure| failure.spoiled != Spoiled::No);
    let broken = broken.map(|failure| failure.error.clone());
    let _ = answer.send(Some(result));
    broken.map_or(Ok(()), Err)
}
