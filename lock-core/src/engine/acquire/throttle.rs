//! Bounds the attempts that one client has in flight for one read lock or semaphore.
//!
//! Readers and permits do not exclude each other, so all tasks of a burst would ask at once. The store serves them one by one
//! all the same: most would time out, and retry beside their own clean-ups.
//!
//! A task passes two [local queues](super::local_queue). One that already waits in the store skips the first, because other
//! clients wait behind its entry.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::poll_immediate;

use super::local_queue::{LocalQueues, Place};
use crate::engine::modes::Route;
use crate::{BackendError, BootTime, ErrorKind, LeaseClient, Profile};

/// While a queue stands still, one task passes it in this time. The futures at its head may no longer be polled.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same on a slow link, in attempts.
const PATIENCE_ATTEMPTS: u32 = 4;
/// The readers that may wait in the store, for each concurrent attempt. Each of them refreshes a queue entry.
const WAITERS_PER_ATTEMPT: usize = 4;
const OVERLOADED: &str = "the client is overloaded: earlier calls for this name are still being served, so this request \
                          was not sent. Make fewer calls at a time, or wait for longer";

/// A client's queues for readers and permits.
#[derive(Default)]
pub(crate) struct Throttle {
    arrivals: Arc<LocalQueues>,
    attempts: Arc<LocalQueues>,
    /// The readers at its head wait in the store.
    pub(super) readers: Arc<LocalQueues>,
}

/// How many readers of one name a client lets wait in the store.
pub(super) fn waiting_readers_max(client: &LeaseClient) -> usize {
    client.profile().attempts_max.max(Profile::ATTEMPTS_MAX).saturating_mul(WAITERS_PER_ATTEMPT)
}

/// The right to make attempts. It passes on when it is dropped.
pub(super) struct Ticket([Option<Place>; 2]);

impl Ticket {
    /// Waits from `began` until the caller's `deadline`, but at least for most of the operation timeout.
    ///
    /// # Errors
    /// The client is overloaded, or the attempts ahead fail. Nothing was sent.
    pub(super) async fn take(
        client: &LeaseClient,
        route: &Route,
        is_waiting: bool,
        began: BootTime,
        deadline: BootTime,
    ) -> Result<Self, BackendError> {
        let Throttle { arrivals, attempts, .. } = &client.0.throttle;
        let until = deadline.max(began + client.0.operation_timeout / 4 * 3);
        let arrival = if is_waiting { None } else { enter(client, arrivals, route, began, until).await? };
        let attempt = enter(client, attempts, route, began, until).await;
        if let (Some(arrival), Err(error)) = (&arrival, &attempt)
            && client.now() < until
        {
            arrival.report(Some(error), client.now());
        }
        Ok(Ticket([attempt?, arrival]))
    }

    pub(super) fn places(&self) -> impl Iterator<Item = &Place> {
        self.0.iter().flatten()
    }
}

/// A place at the head of the route's queue, or none for a task that has passed it.
async fn enter(
    client: &LeaseClient,
    queues: &Arc<LocalQueues>,
    route: &Route,
    began: BootTime,
    until: BootTime,
) -> Result<Option<Place>, BackendError> {
    let (name, profile) = (&route.local, client.profile());
    // Emulated holders write records of their own, so their attempts do not conflict.
    let width = profile.attempts_max.max(if route.is_emulated { Profile::ATTEMPTS_MAX } else { 1 });
    let mut entering = pin!(queues.enter(name, width));
    if let Some(place) = poll_immediate(&mut entering).await {
        return Ok(Some(place));
    }
    loop {
        let since = client.now();
        let check_at = since + PATIENCE.max(client.round_trip() * PATIENCE_ATTEMPTS);
        if let Some(place) = client.by(check_at.min(until), &mut entering).await {
            return Ok(Some(place));
        }
        let (now, status) = (client.now(), queues.status(name));
        if let Some((error, _)) =
            status.failure.filter(|(_, at)| *at >= began && status.answered_at < Some(since))
        {
            return Err(error.with_failing_since(began.max(status.answered_at.unwrap_or(began))));
        }
        // A sleep ends early if the client is unusable, which the attempt reports.
        let is_early = now < check_at.min(until);
        if is_early || queues.may_pass(name, if now < check_at { began } else { since }, now) {
            return Ok(None);
        }
        if now >= until {
            // why: the request was not sent.
            return Err(BackendError::refusal(ErrorKind::Unavailable, profile.name, "acquire", OVERLOADED));
        }
    }
}
