//! Waiting for a name: a subscription to its channel, and an entry in its queue.
//!
//! A backend that only waits keeps one connection. On a server that is nearly full it keeps none, and polls outside the
//! queue: a release could not notify it, and all waiters behind it would be delayed.

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::reconnect::jittered;
use leasehold_core::{
    AcquireRequest, BackendError, Claim, Contention, PollWaiter, QueueEntry, WaitQueue, Waiter, async_trait,
    queue_ticket,
};
use redis::Value;

use crate::RedisBackend;
use crate::backend::at;
use crate::conn::connector::Purpose;
use crate::core::{Request, Store};
use crate::error::{Does, strange};
use crate::keys::What;
use crate::lease::record::{self, millis};
use crate::lease::scripts;
use crate::lease::scripts::Script;
use crate::wait::hub::Seat;
use crate::wait::listener;

const OP: &str = "waiter";
/// Redis lets a key go when its millisecond is over.
const EXPIRY_STEP: Duration = Duration::from_millis(1);
/// How long a waiter without a subscription sleeps at most, up to a half less.
const POLL_EVERY: Duration = Duration::from_secs(2);

/// The queues of a backend.
pub(crate) struct Queues(pub(crate) RedisBackend);

impl Queues {
    async fn run(
        &self,
        script: &'static Script,
        purpose: Purpose,
        claim: &Claim,
        ttl: Duration,
    ) -> Result<Value, BackendError> {
        let keys = self.0.store.keys.of(&claim.name);
        let mut run = Request::new(script, 2, 4, 2 * claim.name.as_str().len() + 64);
        run.arg(keys.key(What::Lease))
            .arg(keys.key(What::Queue))
            .arg(queue_ticket(&claim.owner))
            .arg(millis(ttl));
        // As a read, because it changes no grant: a failover may forget it.
        at!(self.0, OP, self.0.slot(&claim.name), server => {
            server.run(OP, Does::Read, purpose, &run, server.now() + server.config.op_timeout)
        })
    }
}

#[async_trait]
impl WaitQueue for Queues {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        match self.run(&scripts::JOIN, Purpose::Attempt, claim, ttl).await? {
            Value::Int(left) => Ok(record::left(left)),
            _ => Err(strange(OP, Does::Read)),
        }
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        self.run(&scripts::LEAVE, Purpose::Release, claim, Duration::ZERO).await.map(drop)
    }
}

/// Woken by a release when it is first in the queue, and by every loss and return of the subscription.
#[derive(Debug)]
pub(crate) struct RedisWaiter {
    backend: RedisBackend,
    /// The server that has the name.
    store: Arc<Store>,
    request: AcquireRequest,
    /// None while it polls.
    seat: Option<Seat>,
    entry: Option<QueueEntry>,
    was_notified: bool,
}

impl RedisWaiter {
    /// Subscribes and joins the queue, unless the server is nearly full.
    pub(crate) async fn new(backend: &RedisBackend, request: &AcquireRequest) -> Result<Self, BackendError> {
        let store = backend.server(OP, backend.slot(&request.name)).await?;
        let (backend, request) = (backend.clone(), request.clone());
        let mut waiter =
            RedisWaiter { backend, store, request, seat: None, entry: None, was_notified: false };
        waiter.subscribe().await?;
        Ok(waiter)
    }

    /// Whether it has made a subscription.
    async fn subscribe(&mut self) -> Result<bool, BackendError> {
        let (store, request) = (&self.store, &self.request);
        if self.seat.is_some() || (store.is_crowded() && store.holds_nothing() && !store.hub.has_waiters()) {
            return Ok(false);
        }
        let channel = store.keys.of(&request.name).key(What::Channel);
        let seat =
            listener::join(store, channel, &request.owner, store.now() + store.config.op_timeout).await?;
        if self.entry.is_none() {
            let queues = Arc::new(Queues(self.backend.clone()));
            self.entry = Some(self.backend.store.entries.join(queues, request, &store.context).await);
        }
        self.seat = Some(seat);
        Ok(true)
    }
}

#[async_trait]
impl Waiter for RedisWaiter {
    async fn wait(&mut self, seen: &Contention) {
        let began = self.store.now();
        self.was_notified = false;
        if let Some(cluster) = &self.backend.cluster
            && let Some(owner) = cluster.known_store(self.backend.slot(&self.request.name))
            && !Arc::ptr_eq(&owner, &self.store)
        {
            (self.store, self.seat) = (owner, None);
        }
        // A release before the subscription was missed: look again. Where subscribing fails, poll.
        if self.subscribe().await.unwrap_or(false) {
            return;
        }
        self.store.drop_idle_connections();
        self.backend.cluster.iter().for_each(|cluster| cluster.drop_idle_connections());
        if let (Some(seat), Some(entry)) = (&mut self.seat, &mut self.entry) {
            self.was_notified = entry.wait(seen, seat.wakeup.woken()).await;
            return;
        }
        let left = seen.remaining.map_or(PollWaiter::PAUSE_MAX, |left| left.saturating_add(EXPIRY_STEP));
        self.store.context.sleep_until(began + left.min(jittered(POLL_EVERY))).await;
    }

    fn is_blocked(&self) -> bool {
        self.entry.as_ref().is_some_and(QueueEntry::is_blocked)
    }

    fn is_first(&self) -> bool {
        self.entry.as_ref().is_some_and(QueueEntry::is_first)
    }

    fn lag(&self) -> Option<Duration> {
        self.was_notified.then_some(Duration::ZERO)
    }

    async fn leave(&mut self) {
        if let Some(entry) = &mut self.entry {
            entry.leave().await;
        }
    }
}
