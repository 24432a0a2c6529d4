//! Waiting for a name while the fleet moves: subscribed wherever the name may be refused.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::select_all;

use super::backend::is_sealed;
use super::decide::{Phase, Side};
use super::presence::Desk;
use crate::{AcquireRequest, BackendError, BootTime, Contention, PollWaiter, Waiter};

/// A waiter looks again so often: the store that it is subscribed to may have been left.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// While clients lock both stores, a waiter tries no more often than that: one that the target refuses gives the source
/// back, and is woken by its own release.
const TRY_EVERY: Duration = Duration::from_millis(5);

/// Woken by the stores that its phase locks.
#[derive(Debug)]
pub(super) struct MigratingWaiter {
    desk: Arc<Desk>,
    request: AcquireRequest,
    phase: Phase,
    waiters: Vec<Box<dyn Waiter>>,
    /// When it was woken last.
    woken_at: BootTime,
}

impl MigratingWaiter {
    pub(super) async fn new(
        desk: Arc<Desk>,
        request: AcquireRequest,
        phase: Phase,
    ) -> Result<Self, BackendError> {
        let waiters = subscribe(&desk, &request, phase).await?;
        Ok(MigratingWaiter { desk, request, phase, waiters, woken_at: BootTime::ZERO })
    }
}

async fn subscribe(
    desk: &Desk,
    request: &AcquireRequest,
    phase: Phase,
) -> Result<Vec<Box<dyn Waiter>>, BackendError> {
    let mut waiters: Vec<Box<dyn Waiter>> = Vec::with_capacity(2);
    for side in [Side::Source, Side::Target].into_iter().filter(|side| phase.locks(*side)) {
        waiters.push(match desk.stores.at(side).waiter(request).await {
            // Where a place in the queue takes a token, a sealed store refuses the place. Poll until the fleet has moved.
            Err(e) if is_sealed(&e, request) => Box::new(PollWaiter::new(desk.stores.context.clone())),
            subscribed => subscribed?,
        });
    }
    Ok(waiters)
}

#[async_trait]
impl Waiter for MigratingWaiter {
    async fn wait(&mut self, seen: &Contention) {
        if let Some(phase) = self.desk.known().filter(|phase| *phase != self.phase)
            && let Ok(waiters) = subscribe(&self.desk, &self.request, phase).await
        {
            // An attempt has to be made after the subscription.
            (self.phase, self.waiters) = (phase, waiters);
            return;
        }
        let context = self.desk.stores.context.clone();
        if self.phase == Phase::Both && context.now() < self.woken_at + TRY_EVERY {
            context.sleep_until(self.woken_at + TRY_EVERY).await;
        }
        let mut pause = LOOK_AGAIN.min(seen.remaining.unwrap_or(LOOK_AGAIN));
        if self.phase == Phase::Target && seen.remaining.is_some() {
            // Nothing is left but the store's own waiter.
            pause = seen.remaining.unwrap_or(LOOK_AGAIN);
        }
        let mut ends: Vec<Pin<Box<dyn Future<Output = ()> + Send + '_>>> =
            self.waiters.iter_mut().map(|waiter| waiter.wait(seen)).collect();
        ends.push(Box::pin(context.sleep_until(context.now() + pause)));
        select_all(ends).await;
        self.woken_at = context.now();
    }
}
