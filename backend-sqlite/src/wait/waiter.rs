//! Waiting for a name, with an entry in its queue ([`crate::wait::queue`]).
//!
//! 1. A release in this process wakes the first waiter.
//! 2. After any commit, or a pause ([`Signals`]), the waiter checks with a cheap read that waits for no writer. It
//!    returns when it is first, and the name is free or has another holder than the one it saw.
//!
//! Looks are spaced: a file that is written to all the time costs a waiter 60 looks a second, not one for each
//! commit. Wake-up and watch are latching, and the spacing only delays a look, so that no wake-up is lost. A waiter further back
//! in the queue checks less often.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, BootTime, Claim, Contention, HolderView, PollWaiter, QueueEntry, Waiter, async_trait,
};

use crate::core::{File, Store};
use crate::lease::record::Standing;
use crate::wait::queue::Queues;
use crate::wait::signals::{LOOK_EVERY_MAX, LOOK_EVERY_MIN, Signals};

#[derive(Debug)]
pub(crate) struct SqliteWaiter {
    entry: QueueEntry,
    watcher: Watcher,
}

/// Stands in for the notifications of a server.
struct Watcher {
    store: Arc<Store>,
    file: Arc<File>,
    claim: Claim,
    /// How many were ahead at the last look.
    ahead: usize,
    signals: Signals,
    last_look: BootTime,
    /// No look before this.
    next_look: BootTime,
    spacing: Duration,
}

impl SqliteWaiter {
    pub(crate) async fn new(store: &Arc<Store>, file: Arc<File>, request: &AcquireRequest) -> Self {
        let watcher = Watcher::new(store, file, request.claim());
        let entry = store.entries.join(Arc::new(Queues(Arc::clone(store))), request, &store.context).await;
        SqliteWaiter { entry, watcher }
    }
}

#[async_trait]
impl Waiter for SqliteWaiter {
    async fn wait(&mut self, seen: &Contention) {
        self.entry.wait(seen, self.watcher.changed(seen)).await;
    }

    fn is_blocked(&self) -> bool {
        self.entry.is_blocked()
    }

    fn is_first(&self) -> bool {
        self.entry.is_first()
    }

    fn lag(&self) -> Option<Duration> {
        Some(self.watcher.signals.lag)
    }

    async fn leave(&mut self) {
        self.entry.leave().await;
    }
}

impl Watcher {
    fn new(store: &Arc<Store>, file: Arc<File>, claim: Claim) -> Self {
        Watcher {
            signals: Signals::new(store, &file, file.wakeups.subscribe_as(claim.name.as_str(), &claim.owner)),
            ahead: 0,
            last_look: store.now(),
            next_look: store.now(),
            spacing: LOOK_EVERY_MIN,
            claim,
            store: Arc::clone(store),
            file,
        }
    }

    /// Whether trying again makes sense: this waiter is first and the name is free or has another holder, or the read fails.
    async fn has_changed(&mut self, seen: Option<&HolderView>) -> bool {
        let now = self.store.now();
        let Ok(look) = self.store.look(&self.file, "wait", &self.claim.name).await else { return true };
        let ahead = look.queue.ahead_of(&self.claim.owner);
        let places = u32::try_from(ahead + 1).unwrap_or(u32::MAX);
        let advanced = u32::try_from(self.ahead.saturating_sub(ahead)).unwrap_or(u32::MAX);
        self.spacing = if advanced > 0 {
            // A quarter of the time until its turn, at the pace of the queue.
            let per_place = (now.since(self.last_look) / advanced / 4).clamp(LOOK_EVERY_MIN, LOOK_EVERY_MAX);
            LOOK_EVERY_MIN + per_place * (places - 1)
        } else if ahead != self.ahead || now.since(self.next_look) > LOOK_EVERY_MAX * places {
            LOOK_EVERY_MIN * places
        } else {
            (self.spacing * 2).min(LOOK_EVERY_MAX * places)
        };
        // Each look reads the whole queue, so a long one must be read less often.
        let longest = PollWaiter::PAUSE_MAX.max(LOOK_EVERY_MAX / 2 * places);
        (self.ahead, self.last_look, self.next_look) = (ahead, now, now + self.spacing.min(longest));
        ahead == 0
            && look.row.as_ref().is_none_or(|row| {
                // A conversion keeps the token.
                let holder = row.owner.map(|owner| (row.token, owner.fingerprint()));
                let seen = seen.map(|seen| (seen.token, seen.fingerprint.clone()));
                row.standing(&self.store.clock_id, self.store.now()) == Standing::Free || holder != seen
            })
    }

    /// Completes when trying again makes sense.
    async fn changed(&mut self, seen: &Contention) {
        let started = self.store.now();
        let end = started + seen.remaining.unwrap_or(PollWaiter::PAUSE_MAX);
        while self.signals.is_look_due(seen, self.next_look, end).await {
            // A removed file has no commits any more: the attempt opens its successor.
            let is_over = self.store.now() >= end || !matches!(self.store.same_file("wait"), Ok(Ok(_)));
            if is_over || self.has_changed(seen.holder.as_ref()).await {
                return;
            }
        }
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher").field("name", &self.claim.name).finish_non_exhaustive()
    }
}
