//! Waiting for a name, with an entry in its queue ([`crate::wait::queue`]).
//!
//! 1. A release in this process wakes the first waiter, or the first run of readers.
//! 2. After any commit, or a pause ([`Signals`]), the waiters near the head check with a cheap read that waits for no
//!    writer. Each returns when the name admits it.
//! 3. The others ignore commits. They check when their turn may be near ([`Pace`]), so they depend on nobody to wake them.
//!
//! Looks are spaced: a file that is written to all the time costs a waiter 60 looks a second, not one for each
//! commit. Wake-up and watch are latching, and the spacing only delays a look, so that no wake-up is lost.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, BootTime, Claim, Contention, Mode, PollWaiter, QueueEntry, Waiter, async_trait,
};

use crate::core::{File, Store};
use crate::lease::record::{Look, Queue, Standing};
use crate::wait::pace::Pace;
use crate::wait::queue::Queues;
use crate::wait::signals::{LOOK_EVERY_MAX, Signals};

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
    queues: Arc<Queues>,
    pace: Pace,
    signals: Signals,
    /// No look before this.
    next_look: BootTime,
    spacing: Duration,
}

impl SqliteWaiter {
    pub(crate) async fn new(store: &Arc<Store>, file: Arc<File>, request: &AcquireRequest) -> Self {
        let queues = Arc::new(Queues::new(store));
        let mut watcher = Watcher::new(store, file, request.claim(), Arc::clone(&queues));
        let entry = store.entries.join(queues, request, &store.context).await;
        watcher.plan(watcher.queues.earlier().len());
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
    fn new(store: &Arc<Store>, file: Arc<File>, claim: Claim, queues: Arc<Queues>) -> Self {
        Watcher {
            signals: Signals::new(store, file.wakeups.subscribe_as(claim.name.as_str(), &claim.owner), None),
            queues,
            pace: Pace::new(store.now()),
            next_look: store.now(),
            spacing: Duration::ZERO,
            claim,
            store: Arc::clone(store),
            file,
        }
    }

    /// Decides what prompts the next look of a waiter behind `ahead` others.
    fn plan(&mut self, ahead: usize) {
        let now = self.store.now();
        self.pace.record(ahead, now);
        self.signals.follow(self.pace.is_near().then_some(&self.file.commits));
        self.spacing = if self.signals.follows_commits() {
            let was_quiet = now.since(self.next_look) > LOOK_EVERY_MAX;
            self.pace.spacing(if was_quiet { Duration::ZERO } else { self.spacing }, now)
        } else {
            self.pace.pause(now)
        };
        self.next_look = now + self.spacing;
    }

    /// Whether trying again before `end` makes sense, or the read fails.
    async fn has_changed(&mut self, seen: &Contention, end: BootTime) -> bool {
        let Ok(look) = self.store.look_for(&self.file, "wait", &self.claim).await else { return true };
        let ahead = look.queue.ahead_of(&self.claim.owner, self.queues.earlier());
        let served_before = look.queue.served_before(&self.claim);
        // Only the head of a long run of readers reacts to commits, so that the number of looks stays bounded.
        self.plan(if ahead < Queue::HEAD { served_before } else { ahead });
        served_before == 0 && self.is_worth_an_attempt(&look, seen, end)
    }

    /// For a waiter whose turn it is. Most new holders are not: the attempt would only compete with their release for the write
    /// lock.
    fn is_worth_an_attempt(&self, look: &Look, seen: &Contention, end: BootTime) -> bool {
        let (clock_id, now) = (&self.store.clock_id, self.store.now());
        let Some(row) = &look.row else { return true };
        let Standing::Taken { remaining, unsighted } = row.standing(clock_id, now) else { return true };
        let holder = look.contention(clock_id, now).and_then(|seen| seen.holder);
        // A conversion keeps the token.
        let is_new = holder.as_ref().map(|it| (it.token, &it.fingerprint))
            != seen.holder.as_ref().map(|it| (it.token, &it.fingerprint));
        let is_joinable = look.is_shared() && self.claim.mode == Mode::Shared;
        // Also without a new holder, when the longest reader has left.
        let ends_sooner = now + remaining < end;
        (is_joinable && (is_new || seen.is_behind_writer))
            || (unsighted && ends_sooner)
            || (is_new && (unsighted || ends_sooner || row.owner == Some(self.claim.owner)))
    }

    /// Completes when trying again makes sense.
    async fn changed(&mut self, seen: &Contention) {
        let started = self.store.now();
        let end = started + seen.remaining.unwrap_or(PollWaiter::PAUSE_MAX);
        while self.is_look_due(seen, end).await {
            // A removed file has no commits any more: the attempt opens its successor.
            let is_over = self.store.now() >= end || !matches!(self.store.same_file("wait"), Ok(Ok(_)));
            if is_over || self.has_changed(seen, end).await {
                return;
            }
        }
    }

    async fn is_look_due(&mut self, seen: &Contention, end: BootTime) -> bool {
        if self.signals.follows_commits() {
            self.signals.is_look_due(seen, self.next_look, end).await
        } else {
            self.signals.is_poll_due(self.next_look.min(end)).await
        }
    }
}

leasehold_backend_common::debug_one_field!(Watcher, name = claim.name);
