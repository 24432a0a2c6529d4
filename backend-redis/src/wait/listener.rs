//! The task that keeps the subscriptions of a [`Hub`], on one connection after another.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, select, try_join_all};
use leasehold_backend_common::reconnect::jittered;
use leasehold_backend_common::{Pauses, WithoutSecret as _};
use leasehold_core::{BackendError, BootTime, ErrorKind, OwnerId};
use redis::RedisError;
use redis::aio::{PubSub, PubSubSink, PubSubStream};

use crate::Protocol;
use crate::conn::connector::Purpose;
use crate::conn::wire::{Wire, login_info, ring};
use crate::core::Store;
use crate::error::{Does, login_refused, native, refused, timed_out};
use crate::wait::hub::{Hub, OP, Seat};

/// How often a quiet connection is asked for a sign of life.
const PING_EVERY: Duration = Duration::from_secs(2);
/// Channels in one command: less than 512 KiB with the longest names.
const CHANNELS_AT_ONCE: usize = 250;

/// Joins a channel; returns when its subscription is acknowledged.
///
/// # Errors
/// Why it is not. Nothing is left behind.
pub(crate) async fn join(
    store: &Arc<Store>,
    channel: String,
    owner: &OwnerId,
    give_up: BootTime,
) -> Result<Seat, BackendError> {
    store.conn.refuse_closed(OP)?;
    let start = || drop(store.context.io().spawn(listen(Arc::downgrade(store), Arc::clone(&store.hub))));
    let (mut seat, failures) = store.hub.enter(channel, owner, &store.context, start)?;
    {
        let waiting = std::pin::pin!(seat.subscribed(failures));
        match select(waiting, store.context.sleep_until(give_up)).await {
            Either::Left((Ok(()), _)) => {}
            Either::Left((Err(e), _)) => return Err(e),
            Either::Right(_) => return Err(timed_out(OP, Does::Read, store.config.op_timeout)),
        }
    }
    Ok(seat)
}

/// Why a listener stopped attending a connection.
enum End {
    /// Nobody waits any more, or the backend is gone.
    Nobody,
    /// The connection is of no more use.
    Broken(BackendError),
}

impl From<BackendError> for End {
    fn from(error: BackendError) -> Self {
        End::Broken(error)
    }
}

/// Listens as long as somebody waits: one connection after another.
async fn listen(store: Weak<Store>, hub: Arc<Hub>) {
    let (pauses, mut failures) = (Pauses::default(), 0);
    let mut is_again = false;
    while !hub.may_stop() {
        let Some(strong) = store.upgrade() else { return };
        hub.connects.fetch_add(1, Ordering::Relaxed);
        let connected = connect(&strong).await;
        drop(strong);
        let end = match connected {
            Ok(line) => match attend(&store, &hub, line, is_again, &mut failures).await {
                Ok(end) | Err(end) => end,
            },
            Err(error) => End::Broken(error),
        };
        let End::Broken(error) = end else { continue };
        is_again = true;
        hub.down(error);
        let Some(strong) = store.upgrade() else { return };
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

/// The connection that subscribes.
enum Line {
    /// That of renewals. Its driver rings the bells.
    Shared(Arc<Wire>),
    Own(PubSubSink, PubSubStream),
}

impl Line {
    async fn subscribe(&mut self, store: &Store, channels: &[String]) -> Result<(), BackendError> {
        match self {
            Line::Shared(wire) => each(store, wire, "SUBSCRIBE", channels).await,
            Line::Own(sink, _) => within(store, sink.subscribe(channels)).await,
        }
    }

    async fn unsubscribe(&mut self, store: &Store, channels: &[String]) -> Result<(), BackendError> {
        match self {
            Line::Shared(wire) => each(store, wire, "UNSUBSCRIBE", channels).await,
            Line::Own(sink, _) => within(store, sink.unsubscribe(channels)).await,
        }
    }

    async fn ping(&mut self, store: &Store) -> Result<(), BackendError> {
        match self {
            // Renewals have moved on to another connection.
            Line::Shared(wire) if store.renewals.open_wire().is_none_or(|used| !Arc::ptr_eq(&used, wire)) => {
                Err(lost())
            }
            Line::Shared(wire) => send(store, wire, redis::cmd("PING")).await,
            Line::Own(sink, _) => within(store, sink.ping::<redis::Value>()).await.map(drop),
        }
    }

    /// The next message; none when the connection has ended.
    async fn next(&mut self) -> Option<redis::Msg> {
        match self {
            Line::Shared(wire) => {
                wire.ended().await;
                None
            }
            Line::Own(_, stream) => stream.next().await,
        }
    }
}

/// One command for each channel: the server acknowledges each channel, and requests are paired with answers one to one.
async fn each(store: &Store, wire: &Wire, command: &str, channels: &[String]) -> Result<(), BackendError> {
    let sent = channels.iter().map(|channel| send(store, wire, redis::cmd(command).arg(channel).take()));
    try_join_all(sent).await.map(drop)
}

async fn send(store: &Store, wire: &Wire, command: redis::Cmd) -> Result<(), BackendError> {
    let answer =
        store.exchange(OP, Does::Read, wire, &command, store.now() + store.config.op_timeout, "").await;
    answer.map(drop).without_secret(store.config.password.as_ref())
}

fn lost() -> BackendError {
    refused(OP, ErrorKind::Unavailable, "the connection for notifications was lost; the client reconnects")
}

/// Finds or opens the connection.
async fn connect(store: &Arc<Store>) -> Result<Line, BackendError> {
    let wire = store.wire(OP, Purpose::Renewals, store.now() + store.config.connect_timeout).await?;
    if wire.can_subscribe {
        return Ok(Line::Shared(wire));
    }
    let opening = std::pin::pin!(async {
        let stream = store.conn.way(OP).await?.0.connect(OP).await?;
        PubSub::new(&login_info(&store.config, Protocol::Resp2), stream).await.map_err(|e| match e.code() {
            // An error of the handshake may be one of the login, and repeat it: nothing of it is kept.
            Some(_) => login_refused(OP, &e),
            None if e.kind() == redis::ErrorKind::AuthenticationFailed => refused(
                OP,
                ErrorKind::Unavailable,
                "the server refused the connection for notifications: it has too many clients (maxclients), or the login was changed",
            ),
            None => native(OP, Does::Read, "", e).without_secret(store.config.password.as_ref()),
        })
    });
    let limit = store.context.sleep_until(store.now() + store.config.connect_timeout);
    match select(opening, limit).await {
        Either::Left((opened, _)) => opened.map(PubSub::split).map(|(sink, stream)| Line::Own(sink, stream)),
        Either::Right(_) => Err(timed_out(OP, Does::Read, store.config.connect_timeout)),
    }
}

/// Keeps the subscriptions as the waiters want them, and rings their bells, until the connection is of no more use.
async fn attend(
    store: &Weak<Store>,
    hub: &Hub,
    mut line: Line,
    mut is_again: bool,
    failures: &mut u32,
) -> Result<End, End> {
    // Kept over the turns: waiters that come and go must not put it off.
    let mut ping_at = BootTime::ZERO;
    loop {
        let Some(strong) = store.upgrade() else { return Ok(End::Nobody) };
        let (wanted, over) = hub.differences(strong.now());
        for channels in wanted.chunks(CHANNELS_AT_ONCE) {
            line.subscribe(&strong, channels).await?;
            hub.up(channels, is_again);
            *failures = 0;
        }
        is_again = false;
        for channels in over.chunks(CHANNELS_AT_ONCE) {
            line.unsubscribe(&strong, channels).await?;
        }
        if hub.is_idle() {
            return Ok(End::Nobody);
        }
        if ping_at == BootTime::ZERO {
            ping_at = strong.now() + PING_EVERY;
        }
        let time = strong.context.sleep_until(ping_at);
        drop(strong);
        let changed = std::pin::pin!(hub.changed.notified());
        let woken = match select(std::pin::pin!(line.next()), select(changed, time)).await {
            Either::Left((message, _)) => Either::Left(message),
            Either::Right((other, _)) => Either::Right(matches!(other, Either::Right(_))),
        };
        match woken {
            Either::Left(Some(message)) => {
                ring(&hub.wakeups, &message);
                ping_at = BootTime::ZERO;
            }
            Either::Left(None) => return Err(lost().into()),
            Either::Right(is_time) if !is_time => {}
            Either::Right(_) => {
                let Some(strong) = store.upgrade() else { return Ok(End::Nobody) };
                if strong.now() < ping_at {
                    hub.close();
                    return Ok(End::Nobody);
                }
                line.ping(&strong).await?;
                ping_at = BootTime::ZERO;
            }
        }
    }
}

/// A request's answer, within the time limit of one call.
async fn within<T>(
    store: &Store,
    asked: impl Future<Output = Result<T, RedisError>>,
) -> Result<T, BackendError> {
    let limit = store.context.sleep_until(store.now() + store.config.op_timeout);
    match select(std::pin::pin!(asked), limit).await {
        Either::Left((answer, _)) => {
            let answer = answer.map_err(|e| native(OP, Does::Read, "", e));
            answer.without_secret(store.config.password.as_ref())
        }
        Either::Right(_) => Err(timed_out(OP, Does::Read, store.config.op_timeout)),
    }
}
