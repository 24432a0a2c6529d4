//! One subscription for all waiters of a server. It shares the connection of renewals, which takes RESP3; without that
//! it has a connection of its own.
//!
//! 1. A waiter joins the channel of its name, and is made only when the server has acknowledged the subscription.
//! 2. A message wakes the waiter whose ticket it carries, or all waiters if it is empty.
//! 3. The connection breaks: every bell rings once, since nobody knows what was missed, and once more when the new
//!    connection has subscribed to everything again.
//! 4. The last waiter of a channel leaves: its subscription is given up [`LINGER`] later, so that the next one finds
//!    it still there. Without channels a connection of its own is closed.
//!
//! What can go wrong, and where it is handled:
//! * The connection is half-open and silent: it is pinged every [`PING_EVERY`].
//! * The server is away: tries with growing pauses, one at a time ([`Hub::connects`] counts them).
//! * The server refuses the subscription (a missing right): whoever joins is told.
//! * A woken task calls back into the backend at once: wakers run outside of the lock ([`publish`]).
//! * A message is lost all the same: waiters look again when the holder they saw has run out (I9).

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, select, try_join_all};
use leasehold_backend_common::{Pauses, WithoutSecret as _};
use leasehold_core::{BackendError, BootTime, ErrorKind, OwnerId, Wakeup, Wakeups};
use redis::aio::{PubSub, PubSubSink, PubSubStream};
use redis::{RedisConnectionInfo, RedisError};
use tokio::sync::{Notify, watch};

use crate::conn::link::Purpose;
use crate::conn::wire::Wire;
use crate::core::Store;
use crate::error::{Does, closed, login_refused, native, refused, timed_out};
use crate::{Protocol, RedisConfig};

/// How long a channel without waiters stays subscribed.
const LINGER: Duration = Duration::from_secs(2);
/// How often a quiet connection is asked for a sign of life.
const PING_EVERY: Duration = Duration::from_secs(2);
/// Channels in one command: less than 512 KiB with the longest names.
const CHANNELS_AT_ONCE: usize = 250;

/// The channels that somebody waits on, and the task that listens.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    state: Mutex<State>,
    wakeups: Arc<Wakeups>,
    changed: Notify,
    connects: AtomicU64,
    seats: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    channels: HashMap<String, Channel>,
    is_listening: bool,
    is_closed: bool,
    /// Counts failed tries, so that whoever joins knows those that came after.
    failures: u64,
    last_error: Option<BackendError>,
}

#[derive(Debug)]
struct Channel {
    /// Whether the server has acknowledged the subscription on the present connection.
    is_subscribed: watch::Sender<bool>,
    waiters: usize,
    /// Since when nobody waits.
    empty_since: BootTime,
}

/// A place at a channel. Dropping it leaves.
#[derive(Debug)]
pub(crate) struct Seat {
    hub: Arc<Hub>,
    store: Weak<Store>,
    channel: String,
    is_subscribed: watch::Receiver<bool>,
    pub(crate) wakeup: Wakeup,
}

impl Hub {
    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn connects(&self) -> u64 {
        self.connects.load(Ordering::Relaxed)
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.seats.load(Ordering::Relaxed) > 0
    }

    /// How many channels are kept, for tests.
    pub(crate) fn channels(&self) -> usize {
        self.state().channels.len()
    }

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
        store.refuse_closed(OP)?;
        let hub = &store.hub;
        let wakeup = hub.wakeups.subscribe_as(&channel, owner);
        let (mut seat, failures) = {
            let mut state = hub.state();
            // A close that came meanwhile has rung all bells that there were.
            if state.is_closed {
                return Err(closed(OP));
            }
            let entry = state.channels.entry(channel.clone()).or_insert_with(|| Channel {
                is_subscribed: watch::Sender::new(false),
                waiters: 0,
                empty_since: BootTime::ZERO,
            });
            entry.waiters += 1;
            hub.seats.fetch_add(1, Ordering::Relaxed);
            let is_subscribed = entry.is_subscribed.subscribe();
            if !state.is_listening {
                state.is_listening = true;
                store.context.io().spawn(listen(Arc::downgrade(store), Arc::clone(hub)));
            }
            let seat =
                Seat { hub: Arc::clone(hub), store: Arc::downgrade(store), channel, is_subscribed, wakeup };
            (seat, state.failures)
        };
        hub.changed.notify_one();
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

    /// Wakes the waiter that a message is meant for.
    pub(crate) fn ring(&self, message: &redis::Msg) {
        let ticket = std::str::from_utf8(message.get_payload_bytes()).unwrap_or_default();
        self.wakeups.wake_ticket(message.get_channel_name(), ticket);
    }

    /// Rings every bell; nothing is subscribed to from here on.
    fn down(&self, error: BackendError) {
        let bells: Vec<_> = {
            let mut state = self.state();
            state.failures += 1;
            state.last_error = Some(error);
            state.channels.values().map(|channel| channel.is_subscribed.clone()).collect()
        };
        publish(bells, false);
        self.wakeups.wake_all();
    }

    /// Marks channels as subscribed; rings those that were not new.
    fn up(&self, channels: &[String], is_again: bool) {
        let bells: Vec<_> = {
            let mut state = self.state();
            // Closed is closed: whoever joins is to be told.
            if state.is_closed {
                return;
            }
            state.last_error = None;
            let channels = channels.iter().filter_map(|channel| state.channels.get(channel));
            channels.map(|channel| channel.is_subscribed.clone()).collect()
        };
        if is_again {
            channels.iter().for_each(|channel| self.wakeups.wake_ticket(channel, ""));
        }
        publish(bells, true);
    }

    /// What to subscribe to, and what to give up.
    fn differences(&self, now: BootTime) -> (Vec<String>, Vec<String>) {
        let mut state = self.state();
        let over: Vec<String> = state
            .channels
            .iter()
            .filter(|(_, channel)| channel.waiters == 0 && now >= channel.empty_since + LINGER)
            .map(|(name, _)| name.clone())
            .collect();
        for name in &over {
            state.channels.remove(name);
        }
        let wanted = state.channels.iter().filter(|(_, channel)| !*channel.is_subscribed.borrow());
        (wanted.map(|(name, _)| name.clone()).collect(), over)
    }

    /// Whether the listener may go: nobody waits, and nobody has lately.
    fn may_stop(&self) -> bool {
        let mut state = self.state();
        let stops = state.is_closed || state.channels.is_empty();
        if stops {
            state.is_listening = false;
        }
        stops
    }

    /// Whether there is nothing to listen for.
    fn is_idle(&self) -> bool {
        let state = self.state();
        state.is_closed || state.channels.is_empty()
    }

    /// Wakes everybody for good; no listener runs any more.
    pub(crate) fn close(&self) {
        self.state().is_closed = true;
        self.down(closed("waiter"));
        self.changed.notify_one();
    }
}

/// Never called under the hub's lock: a waker may run any code, and may join or leave a channel.
fn publish(channels: Vec<watch::Sender<bool>>, is_subscribed: bool) {
    channels.iter().for_each(|channel| _ = channel.send_replace(is_subscribed));
}

impl Seat {
    async fn subscribed(&mut self, failures: u64) -> Result<(), BackendError> {
        loop {
            if *self.is_subscribed.borrow_and_update() {
                return Ok(());
            }
            {
                let state = self.hub.state();
                if let Some(error) = state.last_error.as_ref().filter(|_| state.failures > failures) {
                    return Err(error.clone());
                }
            }
            // An error means that the channel is gone, and it lives as long as this seat.
            if self.is_subscribed.changed().await.is_err() {
                return Err(closed("waiter"));
            }
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.hub.seats.fetch_sub(1, Ordering::Relaxed);
        // Outside the lock: it may be the last that keeps the store.
        let now = self.store.upgrade().map_or(BootTime::ZERO, |store| store.now());
        let mut state = self.hub.state();
        let Some(channel) = state.channels.get_mut(&self.channel) else { return };
        channel.waiters = channel.waiters.saturating_sub(1);
        if channel.waiters == 0 {
            channel.empty_since = now;
        }
    }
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
        let until = strong.now() + Store::jittered(pauses.after(failures));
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

const OP: &str = "waiter";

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
    refused(OP, ErrorKind::Unavailable, "the connection for notifications was lost; it is made anew")
}

/// Finds or opens the connection.
async fn connect(store: &Arc<Store>) -> Result<Line, BackendError> {
    let wire = store.wire(OP, Purpose::Renewals, store.now() + store.config.connect_timeout).await?;
    if wire.can_subscribe {
        return Ok(Line::Shared(wire));
    }
    let opening = std::pin::pin!(async {
        let stream = store.way(OP).await?.0.connect(OP).await?;
        PubSub::new(&login(&store.config, Protocol::Resp2), stream).await.map_err(|e| match e.code() {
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

pub(crate) fn login(config: &RedisConfig, protocol: Protocol) -> RedisConnectionInfo {
    let mut login = RedisConnectionInfo::default().set_skip_set_lib_name();
    if protocol == Protocol::Resp3 {
        login = login.set_protocol(redis::ProtocolVersion::RESP3);
    }
    if let Some(user) = &config.user {
        login = login.set_username(user);
    }
    match &config.password {
        Some(password) => login.set_password(password.current().expose()),
        None => login,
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
                hub.ring(&message);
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
