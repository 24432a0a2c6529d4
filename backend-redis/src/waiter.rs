//! Waiting for a name: a seat at its channel, and a look when the holder that was seen has run out, or a few seconds
//! are over.
//!
//! A backend that only waits keeps one connection. On a server that is nearly full it keeps none, and polls.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_core::{BackendError, Contention, LeaseName, PollWaiter, Waiter, async_trait};

use crate::cluster::Cluster;
use crate::core::Store;
use crate::hub::{Hub, Seat};
use crate::keys::What;

/// Redis lets a key go when its millisecond is over.
const EXPIRY_STEP: Duration = Duration::from_millis(1);
/// How long a waiter sleeps at most, up to a half less. What was seen may end before its time without a word: a ttl that
/// was made shorter and ran out, a key that was deleted, a server clock that was set forward; and the record that marks
/// that somebody waits goes with it.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The same without a subscription.
const POLL_EVERY: Duration = Duration::from_secs(2);

/// Woken by a release of its name, by every loss and return of the subscription, by the holder's end, and every few
/// seconds.
#[derive(Debug)]
pub(crate) struct RedisWaiter {
    /// The server that has the name.
    store: Arc<Store>,
    cluster: Option<Arc<Cluster>>,
    name: LeaseName,
    /// None while it polls.
    seat: Option<Seat>,
    was_notified: bool,
}

impl RedisWaiter {
    /// Subscribes, unless the server is nearly full.
    pub(crate) async fn new(
        store: Arc<Store>,
        cluster: Option<Arc<Cluster>>,
        name: LeaseName,
    ) -> Result<Self, BackendError> {
        let mut waiter = RedisWaiter { store, cluster, name, seat: None, was_notified: false };
        waiter.subscribe().await?;
        Ok(waiter)
    }

    /// Whether it has made a subscription.
    async fn subscribe(&mut self) -> Result<bool, BackendError> {
        let store = &self.store;
        if self.seat.is_some() || (store.is_crowded() && store.holds_nothing() && !store.hub.has_waiters()) {
            return Ok(false);
        }
        let channel = store.keys.of(&self.name).key(What::Channel);
        self.seat = Some(Hub::join(store, channel, store.now() + store.config.op_timeout).await?);
        Ok(true)
    }
}

#[async_trait]
impl Waiter for RedisWaiter {
    async fn wait(&mut self, seen: &Contention) {
        let began = self.store.now();
        self.was_notified = false;
        if let Some(cluster) = &self.cluster
            && let Some(owner) = cluster.known_store(self.store.keys.slot_of(&self.name))
            && !Arc::ptr_eq(&owner, &self.store)
        {
            (self.store, self.seat) = (owner, None);
        }
        // A release before the subscription was missed: look again. Where subscribing fails, poll.
        if self.subscribe().await.unwrap_or(false) {
            return;
        }
        self.store.drop_idle_connections();
        self.cluster.iter().for_each(|cluster| cluster.drop_idle_connections());
        let left = seen.remaining.map_or(PollWaiter::PAUSE_MAX, |left| left.saturating_add(EXPIRY_STEP));
        let every = if self.seat.is_some() { LOOK_EVERY } else { POLL_EVERY };
        let end = self.store.context.sleep_until(began + left.min(Store::jittered(every)));
        match &mut self.seat {
            Some(seat) => self.was_notified = matches!(select(pin!(seat.rung()), end).await, Either::Left(_)),
            None => end.await,
        }
    }

    fn lag(&self) -> Option<Duration> {
        self.was_notified.then_some(Duration::ZERO)
    }
}
