//! Waiting for a name.
//!
//! **With a listener** the waiter has an entry in the queue of the name's row, and a release notifies the first entry.
//! On tables without that column it only marks the row, and a release wakes all waiters.
//!
//! **Without one**, when the server is nearly full: the waiter polls with backoff outside the queue, and
//! keeps no connection in between ([`crate::wait::room`]). It gets a listener when there is room again. A writer has an entry all
//! the same while readers refuse it, and so has a waiter for several permits.

use std::sync::Arc;

use leasehold_backend_common::queue_waiter::{self, Place, Policy, Reservation};
use leasehold_core::{AcquireRequest, BackendError, BootTime, Contention, Mode, Waiter, async_trait};

use crate::core::Store;
use crate::lease::released::Hint;
use crate::wait::polls::Polls;
use crate::wait::queue::Queue;

/// Subscribes and joins the queue, unless the server has no room for a listener.
pub(crate) async fn start(
    store: &Arc<Store>,
    request: &AcquireRequest,
) -> Result<Box<dyn Waiter>, BackendError> {
    queue_waiter::start(Waiting::new(store, request)).await
}

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) store: Arc<Store>,
    pub(super) request: AcquireRequest,
    polls: Polls,
    /// When the current poll began, or the look that found no room.
    woke_at: Option<BootTime>,
}

impl Waiting {
    pub(super) fn new(store: &Arc<Store>, request: &AcquireRequest) -> Self {
        Waiting {
            store: Arc::clone(store),
            request: request.clone(),
            polls: Polls::new(store),
            woke_at: None,
        }
    }

    async fn enqueue(&self, place: &mut Place) -> Result<bool, BackendError> {
        let Waiting { store, request, .. } = self;
        let Some(subscription) = store.subscribe(request.name.as_str(), &request.owner).await? else {
            return Ok(false);
        };
        let entry = store.entries.join(Arc::new(Queue::new(store)), request, &store.context).await;
        *place = Place { entry: Some(entry), subscription: Some(subscription) };
        Ok(true)
    }
}

#[async_trait]
impl Policy for Waiting {
    async fn update(&mut self, place: &mut Place) -> Result<bool, BackendError> {
        let Some(entry) = &mut place.entry else {
            let began = self.woke_at.take().unwrap_or_else(|| self.store.now());
            let has_place = self.enqueue(place).await?;
            self.woke_at = (!has_place).then_some(began);
            return Ok(has_place);
        };
        if self.store.hub.is_crowded() {
            entry.leave().await;
            *place = Place::default();
        }
        Ok(false)
    }

    fn close_idle(&self) {
        self.store.shed();
    }

    async fn poll(&mut self, seen: &Contention, reservation: &mut Reservation) {
        let queue = Arc::new(Queue::new(&self.store));
        reservation.keep(seen, &self.request, &self.store.entries, queue, &self.store.context).await;
        // A reservation would not outlive a longer pause.
        let now = self.store.now();
        let began = self.woke_at.take().filter(|_| !reservation.is_live(now));
        let took = began.and_then(|at| self.store.conn.pace.poll_took(at));
        let pause = self.polls.next_pause(&self.store, seen, took.unwrap_or_default());
        self.store.context.sleep(pause).await;
        self.woke_at = Some(self.store.now());
    }

    fn notified(&self) {
        if self.request.mode == Mode::Exclusive {
            self.store.released.add(&self.request.name, Hint::Notified);
        }
    }
}
