//! The client's side of a first-come, first-served queue in a store whose entries expire.
//!
//! The queue only orders waiters. Mutual exclusion never depends on it, so an entry may be lost, and a client that knows
//! no queue may share the store.
//!
//! 1. A waiter joins the queue, and refreshes its entry after a third of the entry's TTL.
//! 2. The store grants a free name only to the first live entry, and removes that entry with the grant.
//! 3. A release notifies the first waiter. Each refresh also checks the name, so a lost notification only costs time.
//! 4. A waiter that gives up removes its entry, also through a short outage. The entry of a dead waiter expires.
//! 5. A join without a response may be applied when a frozen store returns. Its entry is removed again after the outage.

use std::collections::HashSet;
use std::fmt::{self, Debug};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{BoxFuture, poll_immediate};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::kit::backoff::Backoff;
use crate::kit::retry::Retry;
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, BackendContext, BackendError, BootTime, Claim, Contention, OwnerId, PollWaiter,
    WaiterView, WriteKind,
};

/// Stores let a grant expire up to this much after the time that they report.
const EXPIRY_STEP: Duration = Duration::from_millis(1);
/// How long closing waits for entries to be removed. They expire anyway.
const FLUSH_LIMIT: Duration = Duration::from_millis(500);
/// The first pause after a failed refresh. It doubles up to the usual interval, so that a busy store gets no extra writes.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
/// The time that a store gets to apply a join without a response, before each removal of its entry.
const LATE_JOIN_PAUSE: Duration = Duration::from_millis(500);

/// From this time on, a refresh has the waiter's note. The first refresh of a long TTL comes a little later.
const NOTE_AFTER: Duration = Duration::from_millis(1_500);

/// The eight characters that stand for an owner in a queue and in notifications: the start of its ID in hexadecimal.
pub fn queue_ticket(owner: &OwnerId) -> String {
    let mut ticket = owner.to_hex();
    ticket.truncate(8);
    ticket
}

/// A store's queues of waiters, one per name.
#[async_trait]
pub trait WaitQueue: Send + Sync + 'static {
    /// Appends the owner to the name's queue, or extends its entry, so that the entry lives for `ttl`.
    ///
    /// Returns how long the holder or an earlier waiter blocks the name unless it renews: zero if it is this owner's turn. A
    /// store with [modes](crate::Mode::admit) keeps the claim's mode in the entry, and counts only those who conflict with it.
    ///
    /// # Errors
    /// The store's error. The waiter then polls.
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError>;

    /// As [`WaitQueue::join`], and keeps `note` with the entry for [`ListWaiters`](crate::backend::ListWaiters). It replaces
    /// `join` once a waiter has waited for a while, so short waits store nothing more. The note stays the same but for
    /// rounding, and should be stored in the same request. A store may keep only those of the first waiters.
    ///
    /// # Errors
    /// As [`WaitQueue::join`].
    async fn join_with_note(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: &str,
    ) -> Result<Duration, BackendError> {
        let _ = note;
        self.join(claim, ttl).await
    }

    /// Removes the owner's entry. If the name is free, notifies the next waiter.
    ///
    /// # Errors
    /// The store's error. The entry then expires.
    async fn leave(&self, claim: &Claim) -> Result<(), BackendError>;
}

/// The entries that one backend has in its store's queues.
#[derive(Debug, Default)]
pub struct QueueEntries {
    owners: Mutex<HashSet<OwnerId>>,
    /// The size of `owners`, so that an uncontended grant takes no lock.
    count: AtomicUsize,
    /// Has a receiver for each removal that is under way.
    leaving: watch::Sender<()>,
}

impl QueueEntries {
    fn insert(&self, owner: OwnerId) {
        let mut owners = self.owners.locked();
        owners.insert(owner);
        self.count.store(owners.len(), Ordering::Release);
    }

    fn remove(&self, owner: &OwnerId) -> bool {
        let mut owners = self.owners.locked();
        let was_there = owners.remove(owner);
        self.count.store(owners.len(), Ordering::Release);
        was_there
    }

    /// Removes the entry that a late join may create, unless its owner has joined again.
    async fn remove_late(self: Arc<Self>, queue: Arc<dyn WaitQueue>, claim: Claim, context: BackendContext) {
        let mut retry = Retry::of_leftover();
        // The first removal that succeeds may have been sent during the outage too, and may have overtaken the join.
        for _ in 0..2 {
            context.sleep_until(context.now() + LATE_JOIN_PAUSE).await;
            if !self.remove_stored(&*queue, &claim, &context, &mut retry).await {
                return;
            }
        }
    }

    /// Removes an entry from the store, unless its owner joins again. Returns whether the store has confirmed that.
    async fn remove_stored(
        &self,
        queue: &dyn WaitQueue,
        claim: &Claim,
        context: &BackendContext,
        retry: &mut Retry,
    ) -> bool {
        while !self.owners.locked().contains(&claim.owner) {
            let sent_at = context.now();
            let Err(error) = queue.leave(claim).await else { return true };
            if !retry.pause(context, &error, sent_at).await {
                break;
            }
        }
        false
    }

    /// Joins the queue of the request's name. Subscribe to notifications first.
    ///
    /// # Cancel safety
    /// If the future is dropped, the entry is removed in the background.
    pub async fn join(
        self: &Arc<Self>,
        queue: Arc<dyn WaitQueue>,
        request: &AcquireRequest,
        context: &BackendContext,
    ) -> QueueEntry {
        let ttl = request.store_ttl.clamp(QueueEntry::TTL_MIN, QueueEntry::TTL_MAX);
        let mut entry = QueueEntry {
            entries: Arc::clone(self),
            queue,
            claim: request.claim(),
            request: Box::new(request.clone()),
            ttl,
            context: context.clone(),
            joining: None,
            refresh_at: BootTime::ZERO,
            retry_at: None,
            retry_pauses: Backoff::new(RETRY_PAUSE_MIN, ttl / 3),
            is_first: false,
            may_join_late: false,
            backoff: None,
        };
        entry.refresh().await;
        entry
    }

    /// Forgets the owner's entry, and returns whether it had one. Call it after a grant, which removes the entry in the
    /// store, and before a release, which then has to remove it.
    pub fn take(&self, owner: &OwnerId) -> bool {
        self.count.load(Ordering::Acquire) > 0 && self.remove(owner)
    }

    /// Waits briefly until the entries of dropped waiters are removed. Call it before closing the connections.
    pub async fn flush(&self, context: &BackendContext) {
        context.timeout(FLUSH_LIMIT, self.leaving.closed()).await;
    }
}

type Joined = Result<Duration, BackendError>;

/// A join that its waiter polls. Dropped before its end, it continues on the I/O thread: unpolled, it would keep its connection
/// from the attempt that follows.
struct Joining<'a> {
    future: Option<BoxFuture<'static, Joined>>,
    entry: &'a mut QueueEntry,
}

impl Drop for Joining<'_> {
    fn drop(&mut self) {
        self.entry.joining = self.future.take().map(|future| self.entry.context.io().spawn(future));
    }
}

/// One waiter's entry in a queue. Dropping it removes the entry in the background.
pub struct QueueEntry {
    entries: Arc<QueueEntries>,
    queue: Arc<dyn WaitQueue>,
    claim: Claim,
    /// For the waiter's note.
    request: Box<AcquireRequest>,
    ttl: Duration,
    context: BackendContext,
    /// A join that has outlived its wait. The next join and the removal must not overtake it.
    joining: Option<JoinHandle<Joined>>,
    refresh_at: BootTime,
    /// After a failed refresh: the time of the next one.
    retry_at: Option<BootTime>,
    retry_pauses: Backoff,
    is_first: bool,
    /// A join has had no response.
    may_join_late: bool,
    /// Set while the queue reports this waiter's turn, or fails, and attempts are refused all the same.
    backoff: Option<PollWaiter>,
}

impl QueueEntry {
    /// An entry lives for the TTL of the lease that is requested, but at least this long.
    pub const TTL_MIN: Duration = Duration::from_secs(1);
    /// The longest TTL of an entry, and so the longest time for which a dead waiter delays the others.
    pub const TTL_MAX: Duration = Duration::from_secs(6);

    /// The result of the join that is under way, or of a new one.
    async fn join(&mut self) -> Joined {
        if let Some(task) = &mut self.joining {
            // An error means that the watchdog has stopped, which the attempt reports.
            let joined = task.await.unwrap_or(Ok(Duration::ZERO));
            self.joining = None;
            return joined;
        }
        let (queue, claim, ttl) = (Arc::clone(&self.queue), self.claim.clone(), self.ttl);
        let has_waited = self.context.now().since(self.request.sent_at) >= NOTE_AFTER;
        let note = has_waited.then(|| WaiterView::note(&self.request, &self.context));
        let join = async move {
            match note {
                Some(note) => queue.join_with_note(&claim, ttl, &note).await,
                None => queue.join(&claim, ttl).await,
            }
        };
        let mut joining = Joining { future: None, entry: self };
        let joined = joining.future.insert(Box::pin(join)).await;
        joining.future = None;
        joined
    }

    /// Joins or refreshes, and returns whether an attempt makes sense now.
    async fn refresh(&mut self) -> bool {
        if self.retry_at.is_some_and(|at| self.context.now() < at) {
            return true;
        }
        self.entries.insert(self.claim.owner);
        let is_outdated = self.joining.is_some();
        let joined = self.join().await;
        self.may_join_late |= is_unanswered(&joined);
        let Ok(blocked_for) = joined else {
            self.retry_at = Some(self.context.now() + self.retry_pauses.next_pause());
            // The waiter polls, and its attempts report what is wrong.
            return true;
        };
        self.retry_pauses.reset();
        (self.retry_at, self.is_first) = (None, blocked_for.is_zero());
        // A holder that was granted after an outdated join may not know of the queue.
        if !blocked_for.is_zero() && !is_outdated {
            self.refresh_at = self.context.now() + blocked_for.saturating_add(EXPIRY_STEP).min(self.ttl / 3);
            self.backoff = None;
        }
        blocked_for.is_zero()
    }

    /// [`Waiter::is_blocked`](crate::Waiter::is_blocked) for a store with a queue.
    pub fn is_blocked(&self) -> bool {
        self.refresh_at > BootTime::ZERO
    }

    /// [`Waiter::is_first`](crate::Waiter::is_first) for a store with a queue.
    pub fn is_first(&self) -> bool {
        self.is_first
    }

    /// Keeps the entry alive until an attempt makes sense: [`Waiter::wait`](crate::Waiter::wait) for a store with a
    /// queue. Returns whether `notified` ended the wait.
    ///
    /// # Cancel safety
    /// Loses no notification if `notified` loses none.
    pub async fn wait(&mut self, seen: &Contention, notified: impl Future<Output = ()>) -> bool {
        self.is_first = false;
        let was_notified = self.until_turn(seen, notified).await;
        // If the attempt is refused, the new holder may not know of the queue. Joining again tells it.
        self.refresh_at = BootTime::ZERO;
        was_notified
    }

    async fn until_turn(&mut self, seen: &Contention, notified: impl Future<Output = ()>) -> bool {
        let context = self.context.clone();
        let left = seen.remaining.map_or(PollWaiter::PAUSE_MAX, |left| left.saturating_add(EXPIRY_STEP));
        let mut end = context.now() + left;
        let mut notified = pin!(notified);
        while poll_immediate(&mut notified).await.is_none() {
            let mut until = end;
            let is_turn = context.now() >= self.refresh_at
                && match context.timeout_at(end, self.refresh()).await {
                    Some(is_turn) => is_turn,
                    None => return false,
                };
            if !is_turn {
                until = until.min(self.refresh_at);
            } else if let Some(backoff) = &mut self.backoff {
                end = end.min(context.now() + backoff.next_pause(seen));
                until = end;
            } else {
                self.backoff = Some(PollWaiter::new(context));
                return false;
            }
            if context.timeout_at(until, &mut notified).await.is_some() {
                break;
            }
            // Sleeps end early once the watchdog has stopped.
            if !(until..end).contains(&context.now()) {
                return false;
            }
        }
        true
    }

    /// Removes the entry now. In an outage it retries until the entry has expired.
    ///
    /// # Cancel safety
    /// If the future is dropped, the removal continues in the background.
    pub async fn leave(&mut self) {
        if let Some(removal) = self.remove_in_background() {
            // An error means that the watchdog has stopped.
            let _ = removal.await;
        }
    }

    /// Forgets an entry that the caller has removed.
    pub(crate) fn forget(&mut self) {
        self.entries.remove(&self.claim.owner);
    }

    fn remove_in_background(&mut self) -> Option<JoinHandle<()>> {
        let (joining, mut may_join_late) = (self.joining.take(), std::mem::take(&mut self.may_join_late));
        let is_queued = self.entries.remove(&self.claim.owner) || joining.is_some();
        if !is_queued && !may_join_late {
            return None;
        }
        let (entries, context) = (Arc::clone(&self.entries), self.context.clone());
        let (queue, claim, counted) =
            (Arc::clone(&self.queue), self.claim.clone(), self.entries.leaving.subscribe());
        let mut retry = Retry::of(WriteKind::Leave, self.ttl);
        Some(self.context.io().spawn(async move {
            if let Some(joining) = joining {
                may_join_late |= joining.await.is_ok_and(|joined| is_unanswered(&joined));
            }
            let sent_at = context.now();
            let left = if is_queued { queue.leave(&claim).await } else { Ok(()) };
            drop(counted);
            if let Err(error) = left
                && retry.pause(&context, &error, sent_at).await
            {
                // An entry that stays expires.
                entries.remove_stored(&*queue, &claim, &context, &mut retry).await;
            }
            if may_join_late {
                let io = context.io().clone();
                drop(io.spawn(entries.remove_late(queue, claim, context)));
            }
        }))
    }
}

/// The error's effect does not tell: a join changes no grant, so stores report it as a read.
fn is_unanswered(joined: &Joined) -> bool {
    joined.as_ref().is_err_and(BackendError::is_outage)
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        self.remove_in_background();
    }
}

impl Debug for QueueEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueueEntry").field("claim", &self.claim).finish_non_exhaustive()
    }
}
