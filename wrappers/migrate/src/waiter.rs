//! Waiting for a name while the fleet moves.
//!
//! 1. A waiter subscribes in the store that is asked first.
//! 2. Each refused attempt of its owner notes who refused it ([`Refusals`]). If that is the other store, the waiter
//!    subscribes there instead. So it stands in one queue at most.
//! 3. It waits with that store's own answer. A store's waiter returns at once when the name is not as it was seen, so
//!    it must not be told of the other store's holder, or of a seal.
//! 4. Refused by a seal, or by a holder behind one, it leaves the queue and polls.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{AcquireRequest, BootTime, LeaseBackend, OwnerId, Waiter, async_trait};
use leasehold_core::{BackendError, Contention, LeaseName};
use parking_lot::Mutex;

use super::backend::is_sealed;
use super::decide::{Phase, Side};
use super::presence::Desk;

/// A waiter looks again so often: the store that it is subscribed to may have been left.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// While clients lock both stores, a waiter tries no more often than that: the stores may refuse it in turns.
const TRY_EVERY: Duration = Duration::from_millis(5);

/// The store that refused, unless it cannot be waited on, and what it said.
type Refused = HashMap<(LeaseName, OwnerId), Option<(Option<Side>, Contention)>>;

/// The last refusal of each owner who has a waiter.
#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<Refused>);

impl Refusals {
    /// Keeps it for the request's waiter, if there is one.
    pub(super) fn note(&self, request: &AcquireRequest, side: Option<Side>, said: &Contention) {
        if let Some(last) = self.0.lock().get_mut(&key(request)) {
            *last = Some((side, said.clone()));
        }
    }
}

fn key(request: &AcquireRequest) -> (LeaseName, OwnerId) {
    (request.name.clone(), request.owner)
}

/// Woken by the store that refused it.
#[derive(Debug)]
pub(super) struct MigratingWaiter {
    desk: Arc<Desk>,
    request: AcquireRequest,
    subscription: Option<(Side, Box<dyn Waiter>)>,
    /// When it was woken last.
    woken_at: BootTime,
    lag: Option<Duration>,
}

impl MigratingWaiter {
    pub(super) async fn new(
        desk: Arc<Desk>,
        request: AcquireRequest,
        phase: Phase,
    ) -> Result<Self, BackendError> {
        desk.refusals.0.lock().insert(key(&request), None);
        let mut waiter =
            MigratingWaiter { desk, request, subscription: None, woken_at: BootTime::ZERO, lag: None };
        waiter.subscribe(if phase.locks(Side::Source) { Side::Source } else { Side::Target }).await?;
        Ok(waiter)
    }

    fn side(&self) -> Option<Side> {
        self.subscription.as_ref().map(|(side, _)| *side)
    }

    async fn subscribe(&mut self, side: Side) -> Result<(), BackendError> {
        self.subscription = None;
        self.subscription = match self.desk.sharing[side as usize].waiter(&self.request).await {
            // Where a place in the queue takes a token, a sealed store refuses the place.
            Err(e) if is_sealed(&e, &self.request) => None,
            subscribed => Some((side, subscribed?)),
        };
        Ok(())
    }

    /// Subscribes where the last attempt was refused. Returns what to wait with, or none: an attempt has to follow a new
    /// subscription.
    async fn follow_refusal(&mut self, seen: &Contention) -> Option<Contention> {
        if seen.is_sealed {
            self.subscription = None;
            return Some(seen.clone());
        }
        let noted = self.desk.refusals.0.lock().entry(key(&self.request)).or_default().clone();
        let Some((side, said)) = noted else { return Some(seen.clone()) };
        let Some(side) = side else {
            self.subscription = None;
            return Some(said);
        };
        if self.side() == Some(side) {
            return Some(said);
        }
        // Without a subscription it polls, and the attempt tells what is wrong.
        let is_subscribed = self.subscribe(side).await.is_ok() && self.subscription.is_some();
        (!is_subscribed).then_some(said)
    }
}

impl Drop for MigratingWaiter {
    fn drop(&mut self) {
        self.desk.refusals.0.lock().remove(&key(&self.request));
    }
}

#[async_trait]
impl Waiter for MigratingWaiter {
    async fn wait(&mut self, seen: &Contention) {
        let (context, phase) = (self.desk.stores.context.clone(), self.desk.known().map(|told| told.phase));
        if phase == Some(Phase::Both) && context.now() < self.woken_at + TRY_EVERY {
            context.sleep_until(self.woken_at + TRY_EVERY).await;
        }
        self.lag = None;
        if let Some(said) = self.follow_refusal(seen).await {
            let mut pause = said.remaining.unwrap_or(LOOK_AGAIN);
            // In the target nothing is left but the store's own waiter.
            if phase != Some(Phase::Target) || self.side() != Some(Side::Target) {
                pause = pause.min(LOOK_AGAIN);
            }

            match &mut self.subscription {
                Some((side, waiter)) => {
                    // The target is not needed until the source has granted the name.
                    self.desk.stores.target.drop_spare();
                    let waiting = self.desk.stores.at(*side).on_io_connection(waiter.wait(&said));
                    let has_returned = context.timeout(pause, waiting).await.is_some();
                    self.lag = waiter.lag().filter(|_| has_returned);
                }
                None => context.sleep(pause).await,
            }
        }
        self.woken_at = context.now();
    }

    fn is_first(&self) -> bool {
        self.subscription.as_ref().is_some_and(|(_, waiter)| waiter.is_first())
    }

    fn lag(&self) -> Option<Duration> {
        self.lag
    }

    async fn leave(&mut self) {
        if let Some((_, waiter)) = &mut self.subscription {
            waiter.leave().await;
        }
    }
}
