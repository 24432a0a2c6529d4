//! The queue of each name, and the waiter that stands in it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::MemoryBackend;
use crate::{
    AcquireRequest, BackendError, BootTime, Claim, Contention, LeaseName, OwnerId, QueueEntry, WaitQueue,
    Waiter, Wakeup, queue_ticket,
};

/// The waiters of each name in order, with the expiry of their entries.
#[derive(Default)]
pub(crate) struct Queues(HashMap<LeaseName, VecDeque<(OwnerId, BootTime)>>);

impl Queues {
    /// The first waiter that has not expired.
    pub(super) fn first(&self, name: &LeaseName, now: BootTime) -> Option<(OwnerId, BootTime)> {
        self.0.get(name)?.iter().copied().find(|(_, expires)| now < *expires)
    }

    fn join(&mut self, claim: &Claim, expires: BootTime) {
        let expires = if mutant!(QueueEntryNeverExpires) { BootTime::MAX } else { expires };
        let queue = self.0.entry(claim.name.clone()).or_default();
        match queue.iter_mut().find(|(owner, _)| *owner == claim.owner) {
            Some(entry) => entry.1 = expires,
            None => queue.push_back((claim.owner, expires)),
        }
    }

    /// Whether the owner had an entry.
    pub(super) fn remove(&mut self, name: &LeaseName, owner: OwnerId) -> bool {
        let Some(queue) = self.0.get_mut(name) else { return false };
        let entry = queue.iter().position(|(other, _)| *other == owner).and_then(|at| queue.remove(at));
        if queue.is_empty() {
            self.0.remove(name);
        }
        entry.is_some()
    }
}

impl super::Contents {
    /// How long an earlier waiter keeps `owner` from a name that is free.
    pub(super) fn blocked_by_queue(
        &self,
        name: &LeaseName,
        owner: OwnerId,
        now: BootTime,
    ) -> Option<Duration> {
        let (_, expires) = self.queues.first(name, now).filter(|(first, _)| *first != owner)?;
        self.held_for(name, now).is_none().then(|| expires.since(now))
    }

    fn held_for(&self, name: &LeaseName, now: BootTime) -> Option<Duration> {
        self.records.get(name).filter(|record| record.is_live(now)).map(|record| record.expires.since(now))
    }
}

impl MemoryBackend {
    /// Wakes the first waiter of a name, or all of them if every entry has expired.
    pub(super) fn wake_first(&self, name: &LeaseName, now: BootTime) {
        let first = self.contents().queues.first(name, now);
        let ticket = first.map(|(owner, _)| queue_ticket(&owner)).unwrap_or_default();
        self.store.wakeups.wake_ticket(name.as_str(), &ticket);
    }

    pub(super) fn remove_entry(&self, claim: &Claim) {
        let now = self.context.now();
        let mut contents = self.contents();
        if contents.queues.remove(&claim.name, claim.owner) && contents.held_for(&claim.name, now).is_none() {
            drop(contents);
            self.wake_first(&claim.name, now);
        }
    }
}

#[async_trait]
impl WaitQueue for MemoryBackend {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        let now = self.context.now();
        let mut contents = self.open("waiter")?;
        contents.queues.join(claim, now + ttl);
        let blocked_for = contents.held_for(&claim.name, now);
        Ok(blocked_for
            .or_else(|| contents.blocked_by_queue(&claim.name, claim.owner, now))
            .unwrap_or_default())
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        self.remove_entry(claim);
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct MemoryWaiter {
    backend: MemoryBackend,
    claim: Claim,
    wakeup: Wakeup,
    entry: QueueEntry,
    was_notified: bool,
}

impl MemoryWaiter {
    pub(super) async fn new(backend: &MemoryBackend, request: &AcquireRequest) -> Self {
        let wakeup = backend.store.wakeups.subscribe_as(request.name.as_str(), &request.owner);
        let entry = backend.store.entries.join(Arc::new(backend.clone()), request, &backend.context).await;
        MemoryWaiter { backend: backend.clone(), claim: request.claim(), wakeup, entry, was_notified: false }
    }
}

#[async_trait]
impl Waiter for MemoryWaiter {
    async fn wait(&mut self, seen: &Contention) {
        self.was_notified = self.entry.wait(seen, self.wakeup.woken()).await;
    }

    fn is_blocked(&self) -> bool {
        self.entry.is_blocked()
    }

    fn is_first(&self) -> bool {
        self.entry.is_first()
    }

    fn lag(&self) -> Option<Duration> {
        self.was_notified.then_some(Duration::ZERO)
    }
}

impl Drop for MemoryWaiter {
    /// No other thread is involved, so a test sees the effect at once.
    fn drop(&mut self) {
        self.entry.forget();
        self.backend.remove_entry(&self.claim);
    }
}
