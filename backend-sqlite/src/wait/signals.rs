//! When waiters and watchers read the file again: after a commit, or after a pause.
//!
//! The kernel tells of a commit when its first byte is written to the log; others see it only after the log was
//! synchronised, which takes a disk some milliseconds. So one look is not enough: more follow, each after twice
//! the time ([`FOLLOW_UP_MIN`] to [`FOLLOW_UP_MAX`]).

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Either, select};
use leasehold_core::backend::Backoff;
use leasehold_core::{BackendContext, BootTime, Contention, PollWaiter, Wakeup};

use crate::core::Store;
use crate::wait::watch::{Commits, Subscription};

/// Time between two looks: the first commit after a quiet time is looked at almost at once.
pub(super) const LOOK_EVERY_MIN: Duration = Duration::from_millis(1);
/// Time between two looks while commits of others keep coming.
pub(super) const LOOK_EVERY_MAX: Duration = Duration::from_millis(16);

/// Looks that follow a commit come after this time and twice as late each, because the commit may not have been
/// visible yet: up to this one, which slow disks need.
const FOLLOW_UP_MIN: Duration = Duration::from_millis(1);
const FOLLOW_UP_MAX: Duration = Duration::from_millis(64);
const FOLLOW_UPS: Backoff = Backoff::new(FOLLOW_UP_MIN, FOLLOW_UP_MAX);

/// Releases in this process, commits of any process, and a timer.
pub(super) struct Signals {
    context: BackendContext,
    pub(super) wakeup: Wakeup,
    commits: Option<Subscription>,
    poll: PollWaiter,
    /// When to look again after a commit.
    follow_up: Option<Backoff>,
    /// The last nap, if no release or commit ended it.
    pub(super) lag: Duration,
}

/// What ended a nap.
enum Woken {
    Release,
    Commit,
    Time,
}

impl Signals {
    pub(super) fn new(store: &Store, wakeup: Wakeup, commits: Option<Subscription>) -> Self {
        Signals {
            context: store.context.clone(),
            wakeup,
            commits,
            poll: PollWaiter::new(store.context.clone()),
            follow_up: None,
            lag: Duration::ZERO,
        }
    }

    /// Starts or stops reacting to commits.
    pub(super) fn follow(&mut self, commits: Option<&Commits>) {
        match commits {
            None => self.commits = None,
            Some(_) if self.follows_commits() => {}
            // A commit since the last look was not counted.
            Some(commits) => (self.commits, self.follow_up) = (commits.subscribe(), Some(FOLLOW_UPS)),
        }
    }

    pub(super) fn follows_commits(&self) -> bool {
        self.commits.is_some()
    }

    /// Sleeps until a release wakes it, a commit is seen, or `until`.
    async fn nap(&mut self, until: BootTime) -> Woken {
        let released = pin!(self.wakeup.woken());
        let commits = &mut self.commits;
        let commit = pin!(async {
            if let Some(subscription) = commits {
                if subscription.next().await {
                    return;
                }
                // The task that counts has gone with its runtime.
                *commits = None;
            }
            std::future::pending().await
        });
        match self.context.timeout_at(until, select(released, commit)).await {
            Some(Either::Left(_)) => Woken::Release,
            Some(Either::Right(_)) => Woken::Commit,
            None => Woken::Time,
        }
    }

    /// Sleeps until a look is due, at least until `next_look` and at most until `end`. False if the wait is over without
    /// one: after a release in this process, or once the watchdog has stopped.
    pub(super) async fn is_look_due(
        &mut self,
        seen: &Contention,
        next_look: BootTime,
        end: BootTime,
    ) -> bool {
        self.lag = Duration::ZERO;
        let pause = self.follow_up.as_ref().map_or_else(|| self.poll.next_pause(seen), Backoff::pause);
        let until = (self.context.now() + pause).min(end);
        match self.nap(until).await {
            Woken::Release => return false,
            Woken::Commit => self.follow_up = Some(FOLLOW_UPS),
            // A sleep ends early once the watchdog has stopped.
            Woken::Time if self.context.now() < until => return false,
            Woken::Time => {
                self.lag = pause;
                self.follow_up.take_if(|pauses| pauses.next_pause() == FOLLOW_UP_MAX);
            }
        }
        // A release wakes through the spacing too; the commits that follow are in the same look.
        self.sleep_until(next_look.min(end)).await
    }

    /// As [`Signals::is_look_due`], for a look at `until` whatever is committed.
    pub(super) async fn is_poll_due(&mut self, until: BootTime) -> bool {
        self.lag = Duration::ZERO;
        let pause = until.since(self.context.now());
        // Even if the look is due, a release comes first.
        let is_due = self.wakeup.woken().now_or_never().is_none() && self.sleep_until(until).await;
        if is_due {
            self.lag = pause;
        }
        is_due
    }

    /// False if it ends early.
    async fn sleep_until(&mut self, until: BootTime) -> bool {
        let context = &self.context;
        context.now() >= until
            || (context.timeout_at(until, self.wakeup.woken()).await.is_none() && context.now() >= until)
    }
}
