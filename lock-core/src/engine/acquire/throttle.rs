//! Bounds the attempts that one client has in flight for one read lock or semaphore, and for [all names](super::admission).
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
use crate::{BackendError, BootTime, Contention, ErrorKind, LeaseClient, LeaseName, Profile};

/// While a queue stands still, one task passes it in this time. The futures at its head may no longer be polled.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same on a slow link, in attempts.
const PATIENCE_ATTEMPTS: u32 = 4;
/// The readers that may wait in the store, for each concurrent attempt. Each of them refreshes a queue entry.
const WAITERS_PER_ATTEMPT: usize = 4;
const OVERLOADED: &str = "the client is overloaded: earlier calls are still being served. Make fewer calls at a time, \
                          or wait for longer";
/// For a backend that states no [number](crate::Facets::concurrent_calls).
const CONCURRENT_CALLS: usize = 32;
/// The attempts that are admitted for each concurrent call. Two keep a pool busy, and other calls wait behind no more.
const ATTEMPTS_PER_CALL: usize = 2;

/// A client's queues for attempts.
#[derive(Default)]
pub(crate) struct Throttle {
    by_name: Queues,
    /// Their names are fixed.
    of_all: Queues,
    /// The readers at its head wait in the store.
    pub(super) readers: Arc<LocalQueues>,
}

#[derive(Default)]
struct Queues {
    arrivals: Arc<LocalQueues>,
    attempts: Arc<LocalQueues>,
}

/// How many readers of one name a client lets wait in the store.
pub(super) fn waiting_readers_max(client: &LeaseClient) -> usize {
    client.profile().attempts_max.max(Profile::ATTEMPTS_MAX).saturating_mul(WAITERS_PER_ATTEMPT)
}

/// Why a task got no ticket. It has sent nothing.
pub(super) enum Unserved {
    /// Its wait is over, and the store has just refused a task ahead of it.
    Held(Box<Contention>),
    /// The client is overloaded, or the attempts ahead fail.
    Failed(BackendError),
}

/// The times of one wait for a ticket.
#[derive(Clone, Copy)]
struct Times {
    began: BootTime,
    /// The end of the caller's wait.
    deadline: BootTime,
    overloaded_at: BootTime,
}

impl Times {
    fn new(client: &LeaseClient, began: BootTime, deadline: BootTime) -> Self {
        Times { began, deadline, overloaded_at: deadline.max(began + client.0.operation_timeout / 4 * 3) }
    }
}

/// The right to make attempts. It passes on when it is dropped.
pub(super) struct Ticket([Option<Place>; 2]);

impl Ticket {
    /// The ticket for the route's name. Waits from `began` until the caller's `deadline`, but at least for most of the operation
    /// timeout.
    pub(super) async fn take(
        client: &LeaseClient,
        route: &Route,
        is_waiting: bool,
        began: BootTime,
        deadline: BootTime,
    ) -> Result<Self, Unserved> {
        // Emulated holders write records of their own, so their attempts do not conflict.
        let width =
            client.profile().attempts_max.max(if route.is_emulated { Profile::ATTEMPTS_MAX } else { 1 });
        let times = Times::new(client, began, deadline);
        client
            .0
            .throttle
            .by_name
            .pass(client, (&route.local, width), (!is_waiting).then_some(&route.local), times)
            .await
    }

    /// As [`Ticket::take`], for all names. Only a task that `is_arriving` passes the first queue. Short attempts have
    /// queues of their own, so that neither kind waits for a whole round of the other.
    pub(super) async fn admission(
        client: &LeaseClient,
        is_arriving: bool,
        is_short: bool,
        began: BootTime,
        deadline: BootTime,
    ) -> Result<Self, BackendError> {
        // Short attempts are older than the others, so a second one for each call would get every connection.
        let (kind, per_call) = if is_short { ("short", 1) } else { ("long", ATTEMPTS_PER_CALL) };
        let kind = LeaseName::new(kind).unwrap_or_else(|_| unreachable!("a legal name"));
        let calls = client.backend().facets().concurrent_calls.unwrap_or(CONCURRENT_CALLS);
        let (width, times) = (calls.saturating_mul(per_call), Times::new(client, began, deadline));
        client
            .0
            .throttle
            .of_all
            .pass(client, (&kind, width), is_arriving.then_some(&kind), times)
            .await
            .map_err(|why| match why {
                Unserved::Failed(error) => error,
                Unserved::Held(_) => unreachable!("no refusal applies to all names"),
            })
    }

    /// Passes a refusal on to the tasks behind, unless one of them could be admitted in spite of it.
    pub(super) fn share(&self, route: &Route, refusal: &Contention) {
        if !refusal.is_transient && route.terms().is_none_or(|it| it.count == 1 && it.usable >= it.capacity) {
            self.places().for_each(|place| place.share(refusal));
        }
    }

    pub(super) fn places(&self) -> impl Iterator<Item = &Place> {
        self.0.iter().flatten()
    }
}

impl Queues {
    async fn pass(
        &self,
        client: &LeaseClient,
        queue: (&LeaseName, usize),
        arrival: Option<&LeaseName>,
        times: Times,
    ) -> Result<Ticket, Unserved> {
        let arrival = match arrival {
            Some(name) => enter(client, &self.arrivals, (name, queue.1), times).await?,
            None => None,
        };
        let attempt = enter(client, &self.attempts, queue, times).await;
        if let (Some(arrival), Err(Unserved::Failed(error))) = (&arrival, &attempt)
            && client.now() < times.overloaded_at
        {
            arrival.report(Some(error), client.now());
        }
        Ok(Ticket([attempt?, arrival]))
    }
}

/// One of the `width` places at the head of the queue of `name`, or none for a task that has passed it.
async fn enter(
    client: &LeaseClient,
    queues: &Arc<LocalQueues>,
    (name, width): (&LeaseName, usize),
    Times { began, deadline, overloaded_at }: Times,
) -> Result<Option<Place>, Unserved> {
    let mut entering = pin!(queues.enter(name, width));
    if let Some(place) = poll_immediate(&mut entering).await {
        return Ok(Some(place));
    }
    loop {
        let since = client.now();
        let stalled_at = since + PATIENCE.max(client.round_trip() * PATIENCE_ATTEMPTS);
        let end = stalled_at.min(if since < deadline { deadline } else { overloaded_at });
        if let Some(place) = client.by(end, &mut entering).await {
            return Ok(Some(place));
        }
        let (now, status) = (client.now(), queues.status(name));
        if let Some(refusal) = status.refusal.filter(|_| now >= deadline && status.answered_at > Some(began))
        {
            return Err(Unserved::Held(refusal));
        }
        if let Some((error, _)) =
            status.failure.filter(|(_, at)| *at >= began && status.answered_at < Some(since))
        {
            let failing_since = began.max(status.answered_at.unwrap_or(began));
            return Err(Unserved::Failed(error.with_failing_since(failing_since)));
        }
        // A sleep ends early if the client is unusable, which the attempt reports.
        if now < end
            || (now >= stalled_at && queues.may_pass(name, since, now))
            || (now >= overloaded_at && queues.may_pass(name, began, now))
        {
            return Ok(None);
        }
        if now >= overloaded_at {
            let backend = client.profile().name;
            // why: the request was not sent.
            let error = BackendError::refusal(ErrorKind::Unavailable, backend, "acquire", OVERLOADED);
            return Err(Unserved::Failed(error.with_overload()));
        }
    }
}
