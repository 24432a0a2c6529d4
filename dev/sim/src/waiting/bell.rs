//! PostgreSQL's hand-over: a waiter blocks on the advisory lock of its predecessor, in place of a notification.
//!
//! 1. A join takes the waiter's own lock, marks its entry as blocking, and returns its predecessor.
//! 2. The waiter blocks for one [`SLICE`] at most. An attempt follows, and after a refusal another join.
//! 3. A lock ends with its release, its entry's removal or its session, and one slice after its grant.
//! 4. A waiter listens if its predecessor has no lock, or has kept it for a whole slice.

use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::select;
use leasehold_core::{BackendError, BootTime, Claim, Clock, Mode, OwnerId, WaitQueue, async_trait};
use tokio::sync::Notify;

use super::link::Link;
use super::store::{Server, Store};
use crate::counts::Counts;

pub(super) const SLICE: Duration = Duration::from_millis(900);

/// A session's advisory lock. Each process has one connection for it, so its further waiters have none.
pub(super) struct Lock {
    pub(super) claim: Claim,
    process: usize,
    /// Set from its owner's grant on.
    pub(super) held_until: Option<BootTime>,
    /// The owners whose statements block on it.
    blocked: Vec<OwnerId>,
}

impl Server {
    /// Takes the lock of an owner that has just joined, and returns whom it blocks on.
    fn link_up(&mut self, claim: &Claim, process: usize, stalled: Option<OwnerId>) -> Option<OwnerId> {
        let now = self.clock.now();
        let ended = self.locks.iter().filter(|lock| lock.held_until.is_some_and(|until| until <= now));
        for owner in ended.map(|lock| lock.claim.owner).collect::<Vec<_>>() {
            self.unlock(owner);
        }
        if self.locks.iter().all(|lock| lock.process != process) {
            self.locks.push(Lock { claim: claim.clone(), process, held_until: None, blocked: Vec::new() });
        }
        let holders = self.locks.iter().filter(|it| it.held_until.is_some() && it.claim.name == claim.name);
        let entries = self.live_entries(&claim.name).take_while(|entry| entry.claim.owner != claim.owner);
        let before = holders.map(|lock| &lock.claim).chain(entries.map(|entry| &entry.claim));
        let predecessor = before.filter(|it| (it.mode, claim.mode) != (Mode::Shared, Mode::Shared)).last();
        let predecessor = predecessor.map(|it| it.owner).filter(|owner| Some(*owner) != stalled);
        let has_lock = |owner| self.locks.iter().any(|lock| lock.claim.owner == owner);
        if predecessor.is_some_and(|owner| !has_lock(owner)) {
            Counts::add("bell: predecessor has no lock");
        }
        let blocks_on = predecessor.filter(|owner| has_lock(*owner) && has_lock(claim.owner));
        self.entries.iter_mut().find(|entry| entry.claim.owner == claim.owner)?.blocks_on = blocks_on;
        blocks_on
    }

    /// Whether the statement blocks.
    fn block(&mut self, owner: OwnerId, on: OwnerId) -> bool {
        let lock = self.locks.iter_mut().find(|lock| lock.claim.owner == on);
        lock.map(|lock| lock.blocked.push(owner)).is_some()
    }

    /// Ends the owner's lock, and returns whether that woke somebody.
    pub(super) fn unlock(&mut self, owner: OwnerId) -> bool {
        let Some(lock) = self.locks.extract_if(.., |lock| lock.claim.owner == owner).next() else {
            return false;
        };
        let woken = self.entries.iter().filter(|entry| lock.blocked.contains(&entry.claim.owner));
        woken.fold(false, |_, entry| {
            Counts::add("bell: rang");
            self.notify(entry);
            true
        })
    }
}

/// Ends the lock of a process that dies. A frozen one keeps it.
pub(super) struct Session {
    pub(super) store: Store,
    pub(super) process: usize,
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut server = self.store.lock();
        let own = server.locks.iter().find(|lock| lock.process == self.process).map(|lock| lock.claim.owner);
        if own.is_some_and(|owner| server.unlock(owner)) {
            Counts::add("bell: predecessor died");
        }
    }
}

/// One waiter's side.
#[derive(Debug)]
pub(super) struct Bell {
    link: Link,
    owner: OwnerId,
    state: Mutex<State>,
    joined: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Whom the last join told it to block on.
    predecessor: Option<OwnerId>,
    /// A predecessor that has kept its lock for a whole slice.
    stalled: Option<OwnerId>,
}

impl Bell {
    pub(super) fn new(link: Link, owner: OwnerId) -> Self {
        Bell { link, owner, state: Mutex::default(), joined: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Completes with `woken`, which also carries the end of a blocked statement, or when a slice is over.
    pub(super) async fn beside(&self, woken: impl Future<Output = ()> + Send) {
        select(pin!(woken), pin!(self.slice())).await;
    }

    async fn slice(&self) {
        let predecessor = loop {
            if let Some(predecessor) = self.state().predecessor.take() {
                break predecessor;
            }
            self.joined.notified().await;
        };
        let (owner, context) = (self.owner, &self.link.context);
        let end = context.now() + SLICE;
        let blocks = self.link.ask("block", predecessor, move |server, on| Ok(server.block(owner, *on)));
        if !matches!(context.timeout_at(end, blocks).await, Some(Ok(false))) {
            context.sleep_until(end).await;
            Counts::add("bell: slice ended");
            self.state().stalled = Some(predecessor);
        }
    }
}

#[async_trait]
impl WaitQueue for Bell {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        let (subscriber, stalled) = (self.link.subscriber.clone(), self.state().stalled);
        let join = move |server: &mut Server, claim: &Claim| {
            let process = subscriber.process;
            Ok((server.join(claim, ttl, subscriber)?, server.link_up(claim, process, stalled)))
        };
        let (blocked_for, predecessor) = self.link.ask("join", claim.clone(), join).await?;
        self.state().predecessor = predecessor;
        self.joined.notify_one();
        Ok(blocked_for)
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        self.link.leave(claim).await
    }
}
