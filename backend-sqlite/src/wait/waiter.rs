//! Waiting for a name, with an entry in its queue ([`crate::wait::queue`]).
//!
//! 1. A release in this process wakes the first waiter.
//! 2. After any commit (the file watch), or a pause, the waiter checks with a cheap read that waits for no writer. It
//!    returns when it is first, and the name is free or has another holder than the one it saw.
//!
//! The kernel tells of a commit when its first byte is written to the log; others see it only after the log was
//! synchronised, which takes a disk some milliseconds. So one look is not enough: more follow, each after twice
//! the time ([`FOLLOW_UP_MIN`] to [`FOLLOW_UP_MAX`]).
//!
//! Looks are spaced: a file that is written to all the time costs a waiter 60 looks a second, not one for each
//! commit. Wake-up and watch are latching, and the spacing only delays a look, so that no wake-up is lost. A waiter further back
//! in the queue checks less often.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold_core::{
    AcquireRequest, BootTime, Claim, Contention, PollWaiter, QueueEntry, Token, Waiter, Wakeup, async_trait,
};
use tokio::sync::watch;

use crate::core::{File, Store};
use crate::lease::record::Standing;
use crate::wait::queue::Queues;

/// Time between two looks: the first commit after a quiet time is looked at almost at once.
const LOOK_EVERY_MIN: Duration = Duration::from_millis(1);
/// Time between two looks while commits of others keep coming.
const LOOK_EVERY_MAX: Duration = Duration::from_millis(16);

/// Looks that follow a commit come after this time and twice as late each, because the commit may not have been
/// visible yet: up to this one, which slow disks need.
const FOLLOW_UP_MIN: Duration = Duration::from_millis(1);
const FOLLOW_UP_MAX: Duration = Duration::from_millis(64);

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
    wakeup: Wakeup,
    commits: Option<watch::Receiver<u64>>,
    poll: PollWaiter,
    /// When to look again after a commit.
    follow_up: Option<Duration>,
    last_look: BootTime,
    /// No look before this.
    next_look: BootTime,
    spacing: Duration,
    /// The last nap, if no release or commit ended it.
    lag: Duration,
}

/// What ended a nap.
enum Woken {
    Release,
    Commit,
    Time,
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
        Some(self.watcher.lag)
    }

    async fn leave(&mut self) {
        self.entry.leave().await;
    }
}

impl Watcher {
    fn new(store: &Arc<Store>, file: Arc<File>, claim: Claim) -> Self {
        Watcher {
            wakeup: file.wakeups.subscribe_as(claim.name.as_str(), &claim.owner),
            ahead: 0,
            commits: file.commits.subscribe(),
            poll: PollWaiter::new(store.context.clone()),
            follow_up: None,
            last_look: store.now(),
            next_look: store.now(),
            spacing: LOOK_EVERY_MIN,
            lag: Duration::ZERO,
            claim,
            store: Arc::clone(store),
            file,
        }
    }

    /// Sleeps until a release wakes it, a commit is seen, or `until`.
    async fn nap(&mut self, until: BootTime) -> Woken {
        let released = pin!(self.wakeup.woken());
        let commits = &mut self.commits;
        let commit = pin!(async {
            if let Some(counted) = commits {
                if counted.changed().await.is_ok() {
                    return;
                }
                // The task that counts has gone with its runtime.
                *commits = None;
            }
            std::future::pending().await
        });
        match self.store.context.timeout_at(until, select(released, commit)).await {
            Some(Either::Left(_)) => Woken::Release,
            Some(Either::Right(_)) => Woken::Commit,
            None => Woken::Time,
        }
    }

    /// Whether trying again makes sense: this waiter is first and the name is free or has another holder, or the read fails.
    async fn has_changed(&mut self, seen: Option<Token>) -> bool {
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
                let holder = row.owner.map(|_| row.token);
                row.standing(&self.store.clock_id, self.store.now()) == Standing::Free || holder != seen
            })
    }

    /// Completes when trying again makes sense.
    async fn changed(&mut self, seen: &Contention) {
        let started = self.store.now();
        let end = started + seen.remaining.unwrap_or(PollWaiter::PAUSE_MAX);
        let holder = seen.holder.as_ref().map(|holder| holder.token);
        loop {
            self.lag = Duration::ZERO;
            let pause = self.follow_up.unwrap_or_else(|| self.poll.next_pause(seen));
            match self.nap((self.store.now() + pause).min(end)).await {
                Woken::Release => return,
                Woken::Commit => self.follow_up = Some(FOLLOW_UP_MIN),
                Woken::Time => {
                    self.lag = pause;
                    self.follow_up = self.follow_up.map(|d| d * 2).filter(|d| *d <= FOLLOW_UP_MAX);
                }
            }
            // A release wakes through the spacing too; the commits that follow are in the same look.
            let (context, until) = (&self.store.context, self.next_look.min(end));
            // A sleep ends early once the watchdog has stopped.
            if context.now() < until
                && (context.timeout_at(until, self.wakeup.woken()).await.is_some() || context.now() < until)
            {
                return;
            }
            // A removed file has no commits any more: the attempt opens its successor.
            let is_over = self.store.now() >= end || !matches!(self.store.same_file("wait"), Ok(Ok(_)));
            if is_over || self.has_changed(holder).await {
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
