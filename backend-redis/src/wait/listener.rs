//! The connection that subscribes to the inbox and to the channels of names: that of renewals, which takes RESP3, or else its own.

use std::sync::Arc;

use futures_util::StreamExt;
use leasehold_backend_common::Pace;
use leasehold_backend_common::listen::{LOST, Listener, OP};
use leasehold_core::{BackendError, ErrorKind, Wakeups, async_trait};
use redis::RedisError;
use redis::aio::{PubSub, PubSubSink, PubSubStream};

use crate::Protocol;
use crate::conn::connector::Purpose;
use crate::conn::wire::{Wire, login_info, ring};
use crate::core::Store;
use crate::error::{Does, login_refused, native, refused, timed_out};
use crate::keys::is_inbox;

pub(crate) enum Subscriber {
    /// The connection of renewals. Its driver wakes the waiters.
    Shared(Arc<Wire>),
    Own(PubSubSink, PubSubStream),
}

#[async_trait]
impl Listener for Subscriber {
    type Store = Store;
    type Request = ();
    const IS_SHARED: bool = true;

    fn pace(store: &Store) -> Option<&Pace> {
        Some(&store.conn.pace)
    }

    async fn connect(store: &Arc<Store>, _was_lost: bool) -> Result<Self, BackendError> {
        let limit = store.config.connect_timeout;
        let wire = store.wire(store.call_until(OP, store.now() + limit), Purpose::Renewals).await?;
        if wire.can_subscribe {
            return Ok(Subscriber::Shared(wire));
        }
        let opened = store.context.timeout(limit, open(store)).await;
        let (sink, stream) = opened.ok_or_else(|| timed_out(OP, Does::Read, limit))??.split();
        Ok(Subscriber::Own(sink, stream))
    }

    async fn subscribe(&mut self, store: &Store, channels: &[String]) -> Result<(), BackendError> {
        match self {
            Subscriber::Shared(wire) => set_subscribed(store, wire, channels, true).await?,
            Subscriber::Own(sink, _) => within_timeout(store, sink.subscribe(channels)).await?,
        }
        // After a reconnect, waiters may have missed their turn. The hub wakes only those whose key is the channel.
        if channels.iter().any(|channel| is_inbox(channel)) {
            store.hub.wakeups.wake_all();
        }
        Ok(())
    }

    async fn unsubscribe(&mut self, store: &Store, channels: &[String]) -> Result<(), BackendError> {
        match self {
            Subscriber::Shared(wire) => set_subscribed(store, wire, channels, false).await,
            Subscriber::Own(sink, _) => within_timeout(store, sink.unsubscribe(channels)).await,
        }
    }

    async fn ping(&mut self, store: &Store) -> Result<(), BackendError> {
        match self {
            Subscriber::Shared(wire) => {
                // Renewals may have moved on to another connection.
                store.renewals.open_wire().filter(|used| Arc::ptr_eq(used, wire)).ok_or_else(lost)?;
                store.exchange(store.new_call(OP), Does::Read, wire, &redis::cmd("PING"), "").await.map(drop)
            }
            Subscriber::Own(sink, _) => within_timeout(store, sink.ping::<redis::Value>()).await.map(drop),
        }
    }

    async fn receive(&mut self, wakeups: &Wakeups) -> Result<Option<()>, BackendError> {
        match self {
            Subscriber::Shared(wire) => {
                wire.ended().await;
                Err(lost())
            }
            Subscriber::Own(_, stream) => {
                ring(wakeups, &stream.next().await.ok_or_else(lost)?);
                Ok(None)
            }
        }
    }
}

async fn open(store: &Store) -> Result<PubSub, BackendError> {
    let stream = store.conn.way(OP).await?.0.connect(OP).await?;
    PubSub::new(&login_info(&store.config, Protocol::Resp2), stream).await.map_err(|e| match e.code() {
        // The response to a login may repeat the password, so none of it is kept.
        Some(_) => login_refused(OP, &e),
        None if e.kind() == redis::ErrorKind::AuthenticationFailed => refused(
            OP,
            ErrorKind::Unavailable,
            "the server refused the connection for notifications: it has too many clients (maxclients), or the login was changed",
        ),
        None => native(OP, Does::Read, "", e),
    })
}

async fn set_subscribed(
    store: &Store,
    wire: &Wire,
    channels: &[String],
    is_subscribed: bool,
) -> Result<(), BackendError> {
    let answer = wire.set_subscribed(channels, is_subscribed, store.new_call(OP)).await;
    store.interpret(OP, Does::Read, wire, answer, "").map(drop)
}

async fn within_timeout<T>(
    store: &Store,
    request: impl Future<Output = Result<T, RedisError>>,
) -> Result<T, BackendError> {
    let limit = store.config.op_timeout;
    let response = store.context.timeout(limit, request).await;
    response.ok_or_else(|| timed_out(OP, Does::Read, limit))?.map_err(|e| native(OP, Does::Read, "", e))
}

fn lost() -> BackendError {
    refused(OP, ErrorKind::Unavailable, LOST)
}
