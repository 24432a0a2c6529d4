//! Waiting behind a pooler, where no notification arrives.
//!
//! A waiter without a queue entry would be passed for as long as others have one. But an entry that polls delays those behind it,
//! and each refresh locks the row until the commit arrives. So only a few polling waiters of a name have an entry, and poll
//! quickly. The others try to get one at random times.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_backend_common::listen::OP;
use leasehold_backend_common::queue_waiter::{self, Place, Policy, Reservation};
use leasehold_backend_common::reconnect::jittered;
use leasehold_core::{
    AcquireRequest, BackendError, BootTime, Claim, Contention, Mode, QueueEntry, WaitQueue, Waiter,
    async_trait,
};

use crate::core::Store;
use crate::error::Does;
use crate::wait::notes::NoteSender;
use crate::wait::polls::Polls;
use crate::wait::queue::{Queue, mode_note, query};

/// The polling waiters of a name that have an entry, without its readers.
const ENTRIES_MAX: u32 = 4;
/// Readers enter together, so more of them add no delay.
const READER_ENTRIES_MAX: u32 = 64;
/// Before each try for an entry, less jitter. A shorter wait writes nothing.
const JOIN_AFTER: Duration = Duration::from_millis(600);
/// The statement rounds an entry's expiry up to a whole second.
const ENTRY_TTL_MAX: Duration = QueueEntry::TTL_MAX.saturating_sub(Duration::from_secs(1));
/// The shortest pause of a waiter with an entry, while it keeps its connection.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The same where each poll may cost a login.
const LOGIN_PAUSE_MIN: Duration = Duration::from_millis(50);

pub(super) async fn start(
    store: &Arc<Store>,
    request: &AcquireRequest,
) -> Result<Box<dyn Waiter>, BackendError> {
    let queue = PolledQueue {
        store: Arc::clone(store),
        is_full: false.into(),
        has_row: false.into(),
        note: NoteSender::default(),
    };
    let (queue, request, polls) = (Arc::new(queue), request.clone(), Polls::new(store));
    queue_waiter::start(Polling { queue, request, polls, join_at: None, queued_since: None }).await
}

#[derive(Debug)]
struct PolledQueue {
    store: Arc<Store>,
    /// The last join wrote no entry.
    is_full: AtomicBool,
    /// The row of a semaphore's queue was created, and no outage has given it time to be collected.
    has_row: AtomicBool,
    note: NoteSender,
}

#[async_trait]
impl WaitQueue for PolledQueue {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        self.join_with_note(claim, ttl, "").await
    }

    /// Only an attempt tells this waiter that it is its turn.
    async fn join_with_note(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: &str,
    ) -> Result<Duration, BackendError> {
        let store = &self.store;
        self.is_full.store(false, Ordering::Relaxed);
        if !self.has_row.swap(false, Ordering::Relaxed) && matches!(claim.mode, Mode::Permits(_)) {
            store.create_rows(store.new_call(OP), std::slice::from_ref(&claim.name)).await?;
        }
        let most = if claim.mode == Mode::Shared { READER_ENTRIES_MAX } else { ENTRIES_MAX };
        let join = || {
            let join = query(&store.statements.join_polling, claim).bind(ttl.as_millis() as i64);
            join.bind(mode_note(claim.mode)).bind(i64::from(most))
        };
        // Waiters that each keep one connection and need a second would deadlock a pool in session mode.
        let rows = store.run(store.new_call(OP), Does::Write, store.idle_purpose(), join).await?;
        self.is_full.store(rows.is_empty(), Ordering::Relaxed);
        self.has_row.store(true, Ordering::Relaxed);
        if let Some(row) = rows.first() {
            self.note.send(store, store.idle_purpose(), claim, row, note).await;
        }
        Ok(ttl)
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        if self.is_full.load(Ordering::Relaxed) { Ok(()) } else { Queue::new(&self.store).leave(claim).await }
    }
}

#[derive(Debug)]
struct Polling {
    queue: Arc<PolledQueue>,
    request: AcquireRequest,
    polls: Polls,
    /// When the entry is written next. None before the first wait.
    join_at: Option<BootTime>,
    queued_since: Option<BootTime>,
}

#[async_trait]
impl Policy for Polling {
    async fn update(&mut self, _: &mut Place) -> Result<bool, BackendError> {
        Ok(false)
    }

    fn close_idle(&self) {}

    async fn poll(&mut self, seen: &Contention, reservation: &mut Reservation) {
        let (store, request) = (&self.queue.store, &self.request);
        let (now, ttl) = (store.now(), request.store_ttl.clamp(QueueEntry::TTL_MIN, ENTRY_TTL_MAX));
        let first = || if Reservation::is_needed(seen, request) { now } else { now + jittered(JOIN_AFTER) };
        if now >= *self.join_at.get_or_insert_with(first) {
            reservation
                .write(ttl, request, &store.entries, Arc::clone(&self.queue) as _, &store.context)
                .await;
            let is_queued = !self.queue.is_full.load(Ordering::Relaxed);
            self.queued_since = is_queued.then(|| self.queued_since.unwrap_or(now));
            self.join_at = Some(now + if is_queued { ttl / 3 } else { jittered(JOIN_AFTER) });
        }
        let mut pause = self.polls.next_pause(store, seen, Duration::ZERO);
        if let Some(since) = self.queued_since {
            // The pauses of the entries ahead are part of its time in the queue, so a larger share would feed on itself.
            let share = now.since(since) / if request.mode == Mode::Shared { 2 } else { 2 * ENTRIES_MAX };
            let least = if store.is_multiplexed() { PAUSE_MIN } else { LOGIN_PAUSE_MIN };
            pause = pause.min(share.clamp(least, ttl / 5));
        }
        store.context.sleep(pause).await;
    }
}
