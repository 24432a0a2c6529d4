//! A hand-over that wakes one client. A notification wakes every listener of the database, whatever it says.
//!
//! 1. A writer whose client has waited before joins the queue with a *bell*: a session-level advisory lock on its ticket.
//! 2. It blocks on its predecessor's bell, one [slice](crate::wait::bells::SLICE) at a time, and makes an attempt after each.
//! 3. Its release unlocks the bell with the commit, and notifies nobody if the next entry is marked as blocking.
//! 4. If the predecessor has no bell, or the wait lasts, it removes the mark and [listens](crate::wait::waiter).
//!
//! The row alone decides whose turn it is. A bell that rings early costs an attempt, and one that stays silent a slice.

use std::future::{poll_fn, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use leasehold_backend_common::listen::OP;
use leasehold_backend_common::queue_waiter::{self, Place, Policy, Reservation};
use leasehold_core::{
    AcquireRequest, BackendError, BootTime, Claim, Contention, QueueEntry, WaitQueue, Waiter, async_trait,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::core::Store;
use crate::error::Does;
use crate::lease::record::get;
use crate::lease::released::Hint;
use crate::wait::bells::Bell;
use crate::wait::pooled;
use crate::wait::queue::{Queue, query};
use crate::wait::waiter::{self, Waiting};
use crate::{Mode, Pooler};

/// Each slice costs three statements, so a longer wait is cheaper with notifications.
const BLOCKING_MAX: Duration = Duration::from_secs(2);
/// Between an entry's expiry and its ticket.
const BLOCKING_MARK: &str = "!";

/// A waiter that begins with a bell if it can have one.
pub(crate) async fn start(
    store: &Arc<Store>,
    request: &AcquireRequest,
) -> Result<Box<dyn Waiter>, BackendError> {
    if store.config.pooler != Pooler::None {
        return pooled::start(store, request).await;
    }
    let is_writer = request.mode == leasehold_core::Mode::Exclusive;
    if !is_writer || store.config.mode != Mode::Rows {
        return waiter::start(store, request).await;
    }
    let queue = store.new_bell(request.owner).await.map(|bell| {
        store.bells.keep(bell);
        let (next, until) = (Mutex::new(Next::Join), store.now() + BLOCKING_MAX);
        Arc::new(BellQueue { store: Arc::clone(store), plain: Queue::new(store), next, until })
    });
    queue_waiter::start(Ringing { listening: Waiting::new(store, request), queue, blocking: None }).await
}

/// What the last join has left to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Join,
    Block(i32),
    /// Final.
    Listen,
}

struct BellQueue {
    store: Arc<Store>,
    plain: Queue,
    next: Mutex<Next>,
    until: BootTime,
}

leasehold_backend_common::debug_one_field!(BellQueue, next = next);

impl BellQueue {
    fn must_listen(&self) -> bool {
        *self.next.lock() == Next::Listen
    }

    /// A listener keeps its bell for as long as it could have blocked. Otherwise all behind it would have to listen too.
    async fn join_with(
        &self,
        mut bell: Bell,
        claim: &Claim,
        ttl: Duration,
        note: &str,
    ) -> Result<(Duration, Next), BackendError> {
        let store = &self.store;
        let is_blocking = !self.must_listen() && store.now() < self.until;
        let join = query(&store.statements.join_bell, claim).bind(ttl.as_millis() as i64);
        let join = join.bind(if is_blocking { BLOCKING_MARK } else { "" });
        let row = store.run_on(&mut bell, store.new_call(OP), Does::Write, join).await?.pop();
        store.bells.keep_past(bell, self.until.max(store.now()));
        let Some(row) = row else { return Ok((Duration::ZERO, Next::Listen)) };
        let blocked_ms = u64::try_from(get::<i64>(OP, &row, "blocked_ms")?).unwrap_or(0);
        if blocked_ms == 0 {
            store.released.add(&claim.name, Hint::Notified);
        }
        let next = match get(OP, &row, "predecessor")? {
            _ if is_blocking && blocked_ms == 0 => Next::Join,
            Some(key) if is_blocking => Next::Block(key),
            _ => Next::Listen,
        };
        // Until it listens, a note could delay a hand-over. It joins again once it has subscribed.
        let note = if self.must_listen() { note } else { "" };
        Ok((self.plain.send_note(claim, ttl, &row, Duration::from_millis(blocked_ms), note).await, next))
    }

    /// In a task, because cancelling the statement would close the connection, which the server logs.
    fn start_block(&self, request: &AcquireRequest) -> Option<JoinHandle<Option<(Bell, bool)>>> {
        let Next::Block(key) = *self.next.lock() else { return None };
        let bell = self.store.bell_of(&request.owner);
        *self.next.lock() = if bell.is_some() { Next::Join } else { Next::Listen };
        let runtime = Handle::try_current().unwrap_or_else(|_| self.store.context.io().clone());
        Some(runtime.spawn(Arc::clone(&self.store).await_bell(bell?, key)))
    }
}

#[async_trait]
impl WaitQueue for BellQueue {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        self.join_with_note(claim, ttl, "").await
    }

    async fn join_with_note(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: &str,
    ) -> Result<Duration, BackendError> {
        let Some(bell) = self.store.bell_of(&claim.owner) else {
            *self.next.lock() = Next::Listen;
            return self.plain.join_with_note(claim, ttl, note).await;
        };
        let joined =
            self.join_with(bell, claim, ttl, note).await.inspect_err(|error| self.store.bell_failed(error));
        *self.next.lock() = joined.as_ref().map_or(Next::Listen, |(_, next)| *next);
        joined.map(|(blocked_for, _)| blocked_for)
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        // It rings once the entry is gone.
        let _bell = self.store.bells.take(&claim.owner);
        self.plain.leave(claim).await
    }
}

#[derive(Debug)]
struct Ringing {
    listening: Waiting,
    /// None once the waiter listens or polls.
    queue: Option<Arc<BellQueue>>,
    /// Outlives a cancelled wait.
    blocking: Option<JoinHandle<Option<(Bell, bool)>>>,
}

#[async_trait]
impl Policy for Ringing {
    async fn update(&mut self, place: &mut Place) -> Result<bool, BackendError> {
        let Some(queue) = self.queue.clone() else { return self.listening.update(place).await };
        let (store, request) = (&self.listening.store, &self.listening.request);
        let Some(entry) = &mut place.entry else {
            place.entry = Some(store.entries.join(queue, request, &store.context).await);
            return Ok(false);
        };
        if !queue.must_listen() {
            return Ok(false);
        }
        place.subscription = store.subscribe(request.name.as_str(), &request.owner).await?;
        (self.queue, self.blocking) = (None, None);
        if place.subscription.is_none() {
            *place = Place::default();
            return Ok(false);
        }
        // After a wait the entry is written again, now without its mark. That also finds a release before the subscription.
        entry.wait(&Contention::default(), ready(())).await;
        Ok(false)
    }

    async fn block(&mut self, entry: &mut QueueEntry, seen: &Contention) -> Option<bool> {
        let Ringing { listening, queue, blocking } = self;
        let queue = queue.as_ref().filter(|queue| !queue.must_listen())?;
        let mut has_rung = false;
        // Only a join changes what comes next, and the entry polls this after each.
        let woken = poll_fn(|cx| {
            *blocking = blocking.take().or_else(|| queue.start_block(&listening.request));
            let Some(task) = blocking.as_mut() else {
                return if queue.must_listen() { Poll::Ready(()) } else { Poll::Pending };
            };
            let ended = std::task::ready!(Pin::new(task).poll(cx));
            *blocking = None;
            if let Ok(Some((bell, was_rung))) = ended {
                queue.store.bells.keep(bell);
                has_rung = was_rung;
            }
            Poll::Ready(())
        });
        entry.wait(seen, woken).await;
        Some(has_rung)
    }

    fn close_idle(&self) {
        self.listening.close_idle();
    }

    async fn poll(&mut self, seen: &Contention, reservation: &mut Reservation) {
        self.listening.poll(seen, reservation).await;
    }

    fn notified(&self) {
        self.listening.store.bells.woken();
        self.listening.notified();
    }
}
