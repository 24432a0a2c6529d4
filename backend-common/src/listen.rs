//! One connection that receives notifications for all waiters of a server.
//!
//! 1. A waiter subscribes to a topic before its attempt. [`Hub::subscribe`] returns once the server has acknowledged the
//!    topic, so no later release is missed (I9).
//! 2. A notification wakes the waiter whose ticket it carries, or all waiters of its key if it carries none.
//! 3. When the connection breaks, all waiters are woken, because notifications may be lost. They are woken again when the
//!    next connection has subscribed.
//! 4. A topic stays subscribed for `LINGER` after its last waiter has left. The task ends with the last topic.
//!
//! What can go wrong, and where it is handled:
//! * The connection is half-open: it is pinged after `PING_EVERY` without a notification.
//! * The server is down: the task reconnects with backoff, one attempt at a time.
//! * The server refuses the connection or the topic: those who are subscribing get the error.
//! * A waker or the user's clock calls back into the backend: neither runs under the lock.
//! * A notification is lost all the same: a waiter tries again when the holder that it saw has expired (I9).

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use leasehold_core::{BackendContext, BackendError, BootTime, OwnerId, Wakeup, Wakeups, async_trait};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::call::Call;
use crate::reconnect::jittered;
use crate::{Does, Errors, Pace, Pauses, Secret, WithoutSecret as _};

/// The operation that errors of waiting name.
pub const OP: &str = "waiter";
/// The topic of a store that sends the notifications of all keys on one channel. Any other topic is its own key.
pub const ALL_KEYS: &str = "";
/// The message for a connection that has ended.
pub const LOST: &str = "the connection for notifications was lost; the client reconnects";

/// How long a topic without waiters stays subscribed, so that the next waiter need not subscribe again.
const LINGER: Duration = Duration::from_secs(2);
const PING_EVERY: Duration = Duration::from_secs(2);
/// Keeps a request below 512 KiB.
const TOPIC_BYTES_PER_REQUEST: usize = 500 * 1024;

/// A store's connection for notifications. After any error it is closed, and another one is opened.
#[async_trait]
pub trait Listener: Sized + Send + 'static {
    /// The backend. The task holds it only during a call, so waiting keeps no backend alive.
    type Store: Send + Sync + 'static;
    /// Other work that the backend sends over this connection.
    type Request: Send;
    /// Whether the connection may have other users and outlive an error. The task then reconnects even without waiters, in
    /// order to unsubscribe.
    const IS_SHARED: bool;

    /// Lets a subscription wait for a slow login.
    fn pace(_: &Self::Store) -> Option<&Pace> {
        None
    }

    /// Opens the connection. `was_lost` says whether the last one that was open broke.
    async fn connect(store: &Arc<Self::Store>, was_lost: bool) -> Result<Self, BackendError>;

    /// Returns when the server has acknowledged the topics. The default is for a connection that subscribes to
    /// [`ALL_KEYS`] when it opens.
    async fn subscribe(&mut self, _: &Self::Store, _topics: &[String]) -> Result<(), BackendError> {
        Ok(())
    }

    /// Cancels subscriptions.
    async fn unsubscribe(&mut self, _: &Self::Store, _topics: &[String]) -> Result<(), BackendError> {
        Ok(())
    }

    /// Checks, within a timeout, that the server responds.
    async fn ping(&mut self, store: &Self::Store) -> Result<(), BackendError>;

    /// Passes the next notification to `wakeups` and returns `None`, or returns the next request. Must be cancel-safe.
    async fn receive(&mut self, wakeups: &Wakeups) -> Result<Option<Self::Request>, BackendError>;

    /// Runs a request that [`Listener::receive`] returned.
    async fn serve(&mut self, _: &Self::Store, _: Self::Request) -> Result<(), BackendError> {
        Ok(())
    }

    /// Ends the connection, without waiting for the server.
    async fn close(self) {}
}

/// The subscriptions of one server, and the task that keeps them.
#[derive(Debug)]
pub struct Hub {
    /// The waiters, by key.
    pub wakeups: Arc<Wakeups>,
    errors: Errors,
    context: BackendContext,
    op_timeout: Duration,
    /// Redacted from the connection's errors (I12).
    password: Option<Secret>,
    state: Mutex<State>,
    /// Wakes the task, which has a topic to subscribe to or a reason to end.
    work: Notify,
    /// Wakes those who wait for an acknowledgement.
    outcome: Notify,
    connects: AtomicU64,
    is_crowded: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    topics: HashMap<String, Topic>,
    is_running: bool,
    is_closed: bool,
    /// Lets a subscriber tell the failures after its arrival from earlier ones.
    failures: u64,
    last_error: Option<BackendError>,
}

#[derive(Debug, Default)]
struct Topic {
    /// Whether the server has acknowledged it on the current connection.
    is_subscribed: bool,
    waiters: usize,
    last_left: BootTime,
}

/// One waiter's or watcher's share of its topics. Dropping it leaves.
#[derive(Debug)]
pub struct Subscription {
    hub: Arc<Hub>,
    topics: Vec<String>,
    pub(crate) wakeup: Wakeup,
}

impl Hub {
    /// A hub without subscriptions. The first one starts the task.
    pub fn new(
        errors: Errors,
        context: BackendContext,
        op_timeout: Duration,
        password: Option<Secret>,
    ) -> Arc<Self> {
        Arc::new(Hub {
            wakeups: Wakeups::new(),
            errors,
            context,
            op_timeout,
            password,
            state: Mutex::default(),
            work: Notify::new(),
            outcome: Notify::new(),
            connects: AtomicU64::new(0),
            is_crowded: AtomicBool::new(false),
        })
    }

    /// The number of connection attempts so far.
    pub fn connects(&self) -> u64 {
        self.connects.load(Ordering::Relaxed)
    }

    /// The number of topics, including those that linger.
    pub fn topics(&self) -> usize {
        self.state.lock().topics.len()
    }

    /// Whether anyone waits.
    pub fn has_waiters(&self) -> bool {
        self.wakeups.names() > 0
    }

    /// Whether notifications of `topic` arrive now.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        self.state.lock().is_subscribed(topic)
    }

    /// Whether the server is short of connections.
    pub fn is_crowded(&self) -> bool {
        self.is_crowded.load(Ordering::Relaxed)
    }

    /// When the server becomes short of connections, all waiters are woken so that they can leave, and no topic lingers.
    pub fn set_crowded(&self, is_crowded: bool) {
        if !self.is_crowded.swap(is_crowded, Ordering::Relaxed) && is_crowded {
            self.wakeups.wake_all();
        }
    }

    /// Subscribes `owner` to the notifications of `key`, which arrive on `topic`, and waits for the acknowledgement.
    ///
    /// # Errors
    /// The connection's error, a timeout, or that the hub is closed. No waiter stays registered.
    pub async fn subscribe<L: Listener>(
        self: &Arc<Self>,
        store: &Arc<L::Store>,
        topic: &str,
        key: &str,
        owner: &OwnerId,
    ) -> Result<Subscription, BackendError> {
        self.join::<L>(store, vec![topic.to_owned()], self.wakeups.subscribe_as(key, owner)).await
    }

    /// Subscribes a watcher to all notifications of `topics`, each its own key, and waits for the acknowledgement.
    ///
    /// # Errors
    /// As [`Hub::subscribe`].
    pub async fn watch_topics<L: Listener>(
        self: &Arc<Self>,
        store: &Arc<L::Store>,
        topics: Vec<String>,
    ) -> Result<Subscription, BackendError> {
        let wakeup = self.wakeups.watch(topics.iter().map(String::as_str));
        self.join::<L>(store, topics, wakeup).await
    }

    async fn join<L: Listener>(
        self: &Arc<Self>,
        store: &Arc<L::Store>,
        topics: Vec<String>,
        wakeup: Wakeup,
    ) -> Result<Subscription, BackendError> {
        let (is_new, was_running, failures) = {
            let mut state = self.state.lock();
            self.refuse_closed(&state)?;
            let known = state.topics.len();
            for topic in &topics {
                state.topics.entry(topic.clone()).or_default().waiters += 1;
            }
            (state.topics.len() > known, std::mem::replace(&mut state.is_running, true), state.failures)
        };
        let mut subscription = Subscription { hub: Arc::clone(self), topics, wakeup };
        if !was_running {
            self.context.io().spawn(Arc::clone(self).run::<L>(Arc::downgrade(store)));
        } else if is_new {
            self.work.notify_one();
        }
        let give_up = self.context.now() + self.op_timeout;
        let acknowledged = match L::pace(store) {
            Some(pace) => {
                Call::until(pace, give_up).task(self.acknowledged(&subscription.topics, failures)).await.ok()
            }
            None => self.context.timeout_at(give_up, self.acknowledged(&subscription.topics, failures)).await,
        };
        acknowledged.ok_or_else(|| self.errors.timed_out(OP, Does::Read, self.op_timeout))??;
        // Wake-ups so far precede the caller's attempt, so they are discarded. That of a close must not get lost with them.
        subscription.wakeup.woken().now_or_never();
        self.refuse_closed(&self.state.lock())?;
        Ok(subscription)
    }

    /// Waits until `topics` are subscribed, or until there are more than `failures` failures.
    async fn acknowledged(&self, topics: &[String], failures: u64) -> Result<(), BackendError> {
        loop {
            // Created before the check, so that no change after the check is missed.
            let changed = self.outcome.notified();
            {
                let state = self.state.lock();
                self.refuse_closed(&state)?;
                match &state.last_error {
                    _ if topics.iter().all(|topic| state.is_subscribed(topic)) => return Ok(()),
                    Some(error) if state.failures > failures => return Err(error.clone()),
                    _ => {}
                }
            }
            changed.await;
        }
    }

    fn refuse_closed(&self, state: &State) -> Result<(), BackendError> {
        if state.is_closed { Err(self.errors.closed(OP)) } else { Ok(()) }
    }

    /// Wakes all waiters, refuses new ones, and ends the task.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.failed(self.errors.closed(OP));
        self.work.notify_one();
    }

    /// The task: opens one connection after another, as long as there are topics.
    async fn run<L: Listener>(self: Arc<Self>, store: Weak<L::Store>) {
        let (pauses, mut failures, mut was_lost) = (Pauses::default(), 0, false);
        while !self.stop_if_idle() {
            let Some(strong) = store.upgrade() else { return };
            self.connects.fetch_add(1, Ordering::Relaxed);
            let connected = L::connect(&strong, was_lost).await;
            drop(strong);
            let error = match connected {
                Ok(mut listener) => {
                    let ended = self.listen(&store, &mut listener, &mut failures).await;
                    listener.close().await;
                    let Err(error) = ended else { return };
                    was_lost = true;
                    error
                }
                Err(error) => error,
            };
            self.failed(error.without_secret(self.password.as_ref()));
            let until = self.context.now() + jittered(pauses.after(failures));
            failures = failures.saturating_add(1);
            self.context.sleep_until(until).await;
            // Sleeps end at once when the watchdog has stopped.
            if self.context.now() < until {
                return self.close();
            }
            if !L::IS_SHARED {
                self.changes();
            }
        }
    }

    /// Keeps one connection subscribed and delivers its notifications. `Ok` ends the task.
    async fn listen<L: Listener>(
        &self,
        store: &Weak<L::Store>,
        listener: &mut L,
        failures: &mut u32,
    ) -> Result<(), BackendError> {
        // Only a notification postpones the ping. New topics and requests must not.
        let (mut ping_at, mut request) = (None, None);
        while let Some(store) = store.upgrade() {
            if let Some(request) = request.take() {
                listener.serve(&store, request).await?;
            }
            let (expired, pending) = self.changes();
            for topics in requests(&pending) {
                listener.subscribe(&store, topics).await?;
                self.subscribed(topics);
                *failures = 0;
            }
            // Before the task stops: on a shared connection this could otherwise cancel the next task's subscription.
            for topics in requests(&expired) {
                listener.unsubscribe(&store, topics).await?;
            }
            if self.stop_if_idle() {
                break;
            }
            let now = self.context.now();
            let due = *ping_at.get_or_insert(now + PING_EVERY);
            if now >= due {
                listener.ping(&store).await?;
                ping_at = None;
                continue;
            }
            drop(store);
            let work = pin!(self.work.notified());
            match self.context.timeout_at(due, select(listener.receive(&self.wakeups), work)).await {
                Some(Either::Left((received, _))) => {
                    request = received?;
                    ping_at = ping_at.filter(|_| request.is_some());
                }
                // The watchdog has stopped.
                None if self.context.now() < due => self.close(),
                Some(Either::Right(_)) | None => {}
            }
        }
        Ok(())
    }

    /// Removes the topics that have lingered long enough. Returns them, and those to subscribe to. One lock covers both:
    /// a topic in both lists would end up unsubscribed.
    fn changes(&self) -> (Vec<String>, Vec<String>) {
        let (now, linger) = (self.context.now(), if self.is_crowded() { Duration::ZERO } else { LINGER });
        let is_expired =
            |_: &String, topic: &mut Topic| topic.waiters == 0 && now.since(topic.last_left) >= linger;
        let mut state = self.state.lock();
        let expired = state.topics.extract_if(is_expired).map(|(name, _)| name).collect();
        let pending = state.topics.iter().filter(|(_, topic)| !topic.is_subscribed && !state.is_closed);
        (expired, pending.map(|(name, _)| name.clone()).collect())
    }

    /// Whether the task has to end. If so, the next subscription starts a new one.
    fn stop_if_idle(&self) -> bool {
        let mut state = self.state.lock();
        state.is_running = !state.is_closed && !state.topics.is_empty();
        !state.is_running
    }

    fn subscribed(&self, topics: &[String]) {
        for topic in topics {
            // Earlier waiters may have missed a notification. Waking comes first, so that new ones discard it.
            match topic.as_str() {
                ALL_KEYS => self.wakeups.wake_all(),
                key => self.wakeups.wake_ticket(key, ""),
            }
            let State { topics, is_closed, last_error, .. } = &mut *self.state.lock();
            if let Some(topic) = topics.get_mut(topic).filter(|_| !*is_closed) {
                (topic.is_subscribed, *last_error) = (true, None);
            }
        }
        self.outcome.notify_waiters();
    }

    fn failed(&self, error: BackendError) {
        {
            let mut state = self.state.lock();
            state.failures += 1;
            state.last_error = Some(error);
            state.topics.values_mut().for_each(|topic| topic.is_subscribed = false);
        }
        self.outcome.notify_waiters();
        self.wakeups.wake_all();
    }
}

/// Splits topics into as few requests as their length allows.
fn requests(topics: &[String]) -> std::slice::Chunks<'_, String> {
    // With the protocol's framing.
    let longest = topics.iter().map(String::len).max().unwrap_or(0) + 16;
    topics.chunks((TOPIC_BYTES_PER_REQUEST / longest).max(1))
}

impl State {
    fn is_subscribed(&self, topic: &str) -> bool {
        self.topics.get(topic).is_some_and(|topic| topic.is_subscribed)
    }
}

impl Subscription {
    /// As [`Wakeup::woken`].
    ///
    /// # Cancel safety
    /// If the future is dropped, no wake-up is lost.
    pub async fn notified(&mut self) {
        self.wakeup.woken().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let (now, mut is_last) = (self.hub.context.now(), false);
        let mut state = self.hub.state.lock();
        for topic in &self.topics {
            if let Some(topic) = state.topics.get_mut(topic) {
                (topic.waiters, topic.last_left) = (topic.waiters - 1, now);
                is_last |= topic.waiters == 0;
            }
        }
        drop(state);
        if is_last && self.hub.is_crowded() {
            self.hub.work.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::{ErrorKind, Watchdog};
    use tokio::sync::Semaphore;

    use super::*;

    const ERRORS: Errors = Errors::new("test");
    /// Far longer than any of these steps takes.
    const LIMIT: Duration = Duration::from_secs(30);

    /// A server that acknowledges one request, and breaks one connection, for each permit.
    struct Server {
        acknowledgements: Semaphore,
        breaks: Semaphore,
    }

    struct Connection(Arc<Server>);

    #[async_trait]
    impl Listener for Connection {
        type Store = Server;
        type Request = ();
        const IS_SHARED: bool = false;

        async fn connect(server: &Arc<Server>, _: bool) -> Result<Self, BackendError> {
            Ok(Connection(Arc::clone(server)))
        }

        async fn subscribe(&mut self, server: &Server, _: &[String]) -> Result<(), BackendError> {
            let refused = |_| ERRORS.refused(OP, ErrorKind::PermissionDenied, "hunter2 may not subscribe");
            server.acknowledgements.acquire().await.map(|permit| permit.forget()).map_err(refused)
        }

        async fn ping(&mut self, _: &Server) -> Result<(), BackendError> {
            Ok(())
        }

        async fn receive(&mut self, _: &Wakeups) -> Result<Option<()>, BackendError> {
            self.0.breaks.acquire().await.expect("open").forget();
            Err(ERRORS.refused(OP, ErrorKind::Unavailable, LOST))
        }
    }

    fn start(acknowledgements: usize) -> (Watchdog, Arc<Hub>, Arc<Server>) {
        let watchdog = Watchdog::start().expect("threads");
        let hub = Hub::new(ERRORS, watchdog.context(), LIMIT, Some(Secret::new("hunter2")));
        let server = Server { acknowledgements: Semaphore::new(acknowledgements), breaks: Semaphore::new(0) };
        (watchdog, hub, Arc::new(server))
    }

    async fn subscribe(
        hub: &Arc<Hub>,
        server: &Arc<Server>,
        topic: &str,
    ) -> Result<Subscription, BackendError> {
        hub.subscribe::<Connection>(server, topic, "key", &OwnerId::random()).await
    }

    #[tokio::test]
    async fn a_waiter_is_woken_when_the_connection_breaks_and_again_when_it_has_subscribed() {
        for topic in ["key", ALL_KEYS] {
            let (_watchdog, hub, server) = start(1);
            let mut waiter = subscribe(&hub, &server, topic).await.expect("subscribed");
            assert_eq!(waiter.wakeup.woken().now_or_never(), None, "woken by its own subscription");
            server.breaks.add_permits(1);
            hub.context.timeout(LIMIT, waiter.wakeup.woken()).await.expect("woken by the break");
            assert!(!hub.is_subscribed(topic));
            server.acknowledgements.add_permits(1);
            hub.context.timeout(LIMIT, waiter.wakeup.woken()).await.expect("woken by the reconnect");
            assert_eq!(hub.connects(), 2);
        }
    }

    #[tokio::test]
    async fn a_close_ends_a_subscription_that_is_not_acknowledged_yet() {
        let (_watchdog, hub, server) = start(0);
        let mut subscribing = pin!(subscribe(&hub, &server, "key"));
        assert!((&mut subscribing).now_or_never().is_none());
        hub.close();
        let ended = subscribing.now_or_never().expect("it waits no longer");
        assert_eq!(ended.expect_err("closed").kind(), ErrorKind::Closed);
        assert_eq!(subscribe(&hub, &server, "key").await.expect_err("closed").kind(), ErrorKind::Closed);
        assert_eq!((hub.has_waiters(), hub.wakeups.names()), (false, 0));
    }

    #[tokio::test]
    async fn a_refusal_reaches_the_subscriber_without_the_password() {
        let (_watchdog, hub, server) = start(0);
        server.acknowledgements.close();
        let error = subscribe(&hub, &server, "key").await.expect_err("refused");
        assert!(
            error.kind() == ErrorKind::PermissionDenied && !error.to_string().contains("hunter2"),
            "{error}"
        );
        assert!(!hub.has_waiters());
    }
}
