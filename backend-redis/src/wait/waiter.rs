//! Waiting for a name: a subscription to the client's inbox, and an entry in the name's queue.
//!
//! A backend that only waits keeps one connection. On a server that is nearly full it keeps none, and polls outside the
//! queue: a release could not notify it, and all waiters behind it would be delayed. A writer has an entry all the same while
//! readers refuse it, and so has a waiter for several permits.

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::listen::OP;
use leasehold_backend_common::queue_waiter::{self, Place, Policy, Reservation, until_expiry};
use leasehold_backend_common::reconnect::jittered;
use leasehold_core::{AcquireRequest, BackendError, BootTime, Contention, PollWaiter, Waiter, async_trait};

use crate::RedisBackend;
use crate::core::Store;
use crate::wait::listener::Subscriber;
use crate::wait::queue::Queue;

/// How long a waiter without a subscription sleeps at most, up to a half less.
const POLL_EVERY: Duration = Duration::from_secs(2);

/// Subscribes and joins the queue, unless the server is nearly full.
pub(crate) async fn start(
    backend: &RedisBackend,
    request: &AcquireRequest,
) -> Result<Box<dyn Waiter>, BackendError> {
    let store = backend.server(OP, backend.slot(&request.name)).await?;
    let (backend, request) = (backend.clone(), request.clone());
    let queue = Arc::new(Queue::new(backend.clone(), Arc::clone(&store)));
    queue_waiter::start(Waiting { began: store.now(), backend, store, queue, request }).await
}

#[derive(Debug)]
struct Waiting {
    backend: RedisBackend,
    /// The server that has the name.
    store: Arc<Store>,
    queue: Arc<Queue>,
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
            self.queue.move_to(Arc::clone(&owner));
            (self.store, place.subscription) = (owner, None);
        }
        let Waiting { backend, store, request, .. } = &*self;
        if place.subscription.is_some()
            || (store.is_crowded() && store.holds_nothing() && !store.hub.has_waiters())
        {
            return Ok(false);
        }
        let (inbox, keys) = (store.keys.inbox(&backend.store.client_id), store.keys.of(&request.name));
        let subscription =
            store.hub.subscribe::<Subscriber>(store, &inbox, keys.prefix(), &request.owner).await?;
        if place.entry.is_none() {
            let queue = Arc::clone(&self.queue);
            place.entry = Some(backend.store.entries.join(queue, request, &store.context).await);
        }
        place.subscription = Some(subscription);
        Ok(true)
    }

    fn close_idle(&self) {
        self.store.drop_idle_connections();
        self.backend.cluster.iter().for_each(|cluster| cluster.drop_idle_connections());
    }

    async fn poll(&mut self, seen: &Contention, reservation: &mut Reservation) {
        let (queue, store) = (Arc::clone(&self.queue), &self.backend.store);
        reservation.keep(seen, &self.request, &store.entries, queue, &store.context).await;
        self.close_idle();
        let pause = until_expiry(seen).unwrap_or(PollWaiter::PAUSE_MAX).min(jittered(POLL_EVERY));
        self.store.context.sleep_until(self.began + pause).await;
    }
}
