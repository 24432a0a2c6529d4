//! Waiting for a name: a subscription to its channel, and an entry in its queue.
//!
//! A backend that only waits keeps one connection. On a server that is nearly full it keeps none, and polls outside the
//! queue: a release could not notify it, and all waiters behind it would be delayed.

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::listen::OP;
use leasehold_backend_common::queue_waiter::{self, Place, Policy, until_expiry};
use leasehold_backend_common::reconnect::jittered;
use leasehold_core::{
    AcquireRequest, BackendError, BootTime, Claim, Contention, PollWaiter, WaitQueue, Waiter, async_trait,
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
use crate::wait::listener::Subscriber;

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
        at!(self.0, OP, self.0.slot(&claim.name), server => server.run(OP, Does::Read, purpose, &run, server.give_up()))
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

/// Subscribes and joins the queue, unless the server is nearly full.
pub(crate) async fn start(
    backend: &RedisBackend,
    request: &AcquireRequest,
) -> Result<Box<dyn Waiter>, BackendError> {
    let store = backend.server(OP, backend.slot(&request.name)).await?;
    let (backend, request) = (backend.clone(), request.clone());
    queue_waiter::start(Waiting { began: store.now(), backend, store, request }).await
}

#[derive(Debug)]
struct Waiting {
    backend: RedisBackend,
    /// The server that has the name.
    store: Arc<Store>,
    request: AcquireRequest,
    /// When the current wait began. A subscription that fails must not prolong it.
    began: BootTime,
}

#[async_trait]
impl Policy for Waiting {
    async fn update(&mut self, place: &mut Place) -> Result<bool, BackendError> {
        self.began = self.store.now();
        if let Some(cluster) = &self.backend.cluster
            && let Some(owner) = cluster.known_store(self.backend.slot(&self.request.name))
            && !Arc::ptr_eq(&owner, &self.store)
        {
            (self.store, place.subscription) = (owner, None);
        }
        let Waiting { backend, store, request, .. } = &*self;
        if place.subscription.is_some()
            || (store.is_crowded() && store.holds_nothing() && !store.hub.has_waiters())
        {
            return Ok(false);
        }
        let channel = store.keys.of(&request.name).key(What::Channel);
        let subscription =
            store.hub.subscribe::<Subscriber>(store, &channel, &channel, &request.owner).await?;
        if place.entry.is_none() {
            let queues = Arc::new(Queues(backend.clone()));
            place.entry = Some(backend.store.entries.join(queues, request, &store.context).await);
        }
        place.subscription = Some(subscription);
        Ok(true)
    }

    fn close_idle(&self) {
        self.store.drop_idle_connections();
        self.backend.cluster.iter().for_each(|cluster| cluster.drop_idle_connections());
    }

    async fn poll(&mut self, seen: &Contention) {
        self.close_idle();
        let pause = until_expiry(seen).unwrap_or(PollWaiter::PAUSE_MAX).min(jittered(POLL_EVERY));
        self.store.context.sleep_until(self.began + pause).await;
    }
}
