//! The queue of a name. It has a record of its own, so that waiters never make a renewal conflict.
//!
//! Mutual exclusion does not depend on it, so its entries simply expire by the store's clock.

use std::time::Duration;

use leasehold_core::{
    BackendError, Claim, LeaseName, OwnerId, QueueEntry, WaitQueue, async_trait, queue_ticket,
};

use crate::call::{Call, Client, Raw, Slot};
use crate::format::{Data, Entry, Lease, Queue};
use crate::lease::Seen;

/// What an attempt finds.
pub(crate) struct State {
    pub(crate) lease: Seen,
    /// The live entries. `None` on a store without queues.
    pub(crate) queue: Option<Slot<Queue>>,
}

impl State {
    /// The entries that precede `owner`: all of them if it has none.
    pub(crate) fn ahead_of(&self, owner: &OwnerId) -> &[Entry] {
        let entries = self.queue.as_ref().map_or(&[][..], |queue| &queue.data.entries);
        let ticket = queue_ticket(owner);
        &entries[..entries.iter().position(|entry| entry.ticket == ticket).unwrap_or(entries.len())]
    }

    /// How long the first waiter keeps `owner` from a free name, unless it refreshes its entry.
    pub(crate) fn queued_for(&self, owner: &OwnerId) -> Option<Duration> {
        Some(time_left(self.ahead_of(owner).first()?, self.queue.as_ref()?.timing.store_us))
    }
}

fn time_left(entry: &Entry, store_us: u64) -> Duration {
    Duration::from_micros(entry.expires_us.saturating_sub(store_us))
}

impl Client {
    /// The keys of a name's [`State`].
    pub(crate) fn state_keys(&self, name: &LeaseName) -> Vec<String> {
        [Lease::key(name)].into_iter().chain(self.options.has_queue.then(|| Queue::key(name))).collect()
    }

    /// Drops expired entries, and those that a step back of the store's clock would keep for too long.
    pub(crate) fn prune(&self, queue: &mut Slot<Queue>) {
        let (store_us, longest) = (queue.timing.store_us, QueueEntry::TTL_MAX + self.profile.expiry_lag);
        let is_live = |left: Duration| !left.is_zero() && left <= longest * 2;
        queue.data.entries.retain(|entry| is_live(time_left(entry, store_us)));
    }
}

impl Call<'_> {
    /// Decodes the next records, which were read by [`Client::state_keys`]. They are consumed even on an error.
    pub(crate) fn state(
        &self,
        name: &LeaseName,
        raw: &mut impl Iterator<Item = Raw>,
    ) -> Result<State, BackendError> {
        let lease = self.judge(name, raw.next());
        let mut queue = self.client.options.has_queue.then(|| self.decode(raw.next())).transpose()?;
        queue.iter_mut().for_each(|queue| self.client.prune(queue));
        Ok(State { lease: lease?, queue })
    }

    pub(crate) async fn read_state(&mut self, name: &LeaseName) -> Result<State, BackendError> {
        let raw = self.read_many(self.client.state_keys(name)).await?;
        self.state(name, &mut raw.into_iter())
    }

    /// Removes the owner's entry. `known` saves the first read.
    pub(crate) async fn leave(
        &mut self,
        claim: &Claim,
        mut known: Option<Slot<Queue>>,
    ) -> Result<(), BackendError> {
        let ticket = queue_ticket(&claim.owner);
        loop {
            let mut queue = match known.take() {
                Some(queue) => queue,
                None => self.read(Queue::key(&claim.name)).await?,
            };
            let before = queue.data.entries.len();
            queue.data.entries.retain(|entry| entry.ticket != ticket);
            if queue.data.entries.len() == before || self.swap(&mut queue).await? {
                return Ok(());
            }
        }
    }
}

impl Client {
    async fn enqueue(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        let mut call = self.call("waiter", Some(&claim.name));
        let (ticket, lasts) = (queue_ticket(&claim.owner), ttl.saturating_add(self.options.tolerance()));
        loop {
            let state = call.read_state(&claim.name).await?;
            let held_for = state.lease.live().map(|record| record.expires.since(state.lease.now));
            let blocked_for = held_for.or(state.queued_for(&claim.owner)).unwrap_or_default();
            let Some(mut queue) = state.queue else { return Ok(blocked_for) };
            let (store_us, entries) = (queue.timing.store_us, &mut queue.data.entries);
            let expires_us = store_us.saturating_add(u64::try_from(lasts.as_micros()).unwrap_or(u64::MAX));
            match entries.iter().position(|entry| entry.ticket == ticket) {
                // A waiter joins again after every refusal, which need not cost a write.
                Some(at) if time_left(&entries[at], store_us) > lasts - ttl / 4 => return Ok(blocked_for),
                Some(at) => entries[at].expires_us = expires_us,
                None if entries.len() >= self.options.queue_max => return Ok(blocked_for),
                None => entries.push(Entry { ticket: ticket.clone(), expires_us }),
            }
            if call.swap(&mut queue).await? {
                return Ok(blocked_for);
            }
        }
    }
}

#[async_trait]
impl WaitQueue for Client {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        let blocked_for = self.enqueue(claim, ttl).await?;
        if !blocked_for.is_zero() {
            self.leave_room();
        }
        Ok(blocked_for)
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        self.call("waiter", Some(&claim.name)).leave(claim, None).await?;
        self.watch.wake(&Lease::key(&claim.name));
        Ok(())
    }
}
