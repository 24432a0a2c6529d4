//! The queue of a name. It has a record of its own, so that waiters never make a renewal conflict.
//!
//! Mutual exclusion does not depend on it, so its entries simply expire by the store's clock.

use std::time::Duration;

use leasehold_core::{
    BackendError, Claim, Contention, LeaseName, Mode, QueueEntry, WaitQueue, async_trait, queue_ticket,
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
    /// The entries that precede the claim's own and conflict with it. All entries precede a claim that has none, and a writer's
    /// [mark](crate::mark) precedes every reader.
    pub(crate) fn ahead_of(&self, claim: &Claim) -> impl Iterator<Item = &Entry> {
        let entries = self.queue.as_ref().map_or(&[][..], |queue| &queue.data.entries);
        let (ticket, mode) = (queue_ticket(&claim.owner), claim.mode);
        let passes = leasehold_core::mutant!(RecordLayerReaderPassesWriter) && mode == Mode::Shared;
        let mark = self.lease.slot.data.mark.iter().filter(move |_| mode == Mode::Shared);
        let earlier = mark.chain(entries).take_while(move |entry| !passes && entry.ticket() != ticket);
        earlier.filter(move |entry| entry.is_waiter() && conflicts(mode, entry.mode()))
    }

    /// Whether the name is taken in a mode that excludes the claim.
    pub(crate) fn is_taken_against(&self, claim: &Claim) -> bool {
        let Seen { record, readers, now, .. } = &self.lease;
        readers
            .held_against(record.as_ref(), claim.owner, *now)
            .is_some_and(|held| conflicts(claim.mode, held))
    }

    /// Why the claim has to wait, if it conflicts with a holder or an earlier waiter.
    pub(crate) fn refusal(&self, claim: &Claim) -> Option<Contention> {
        let (lease, waiter) = (&self.lease, self.ahead_of(claim).next());
        let is_taken = self.is_taken_against(claim);
        if lease.is_held_by(claim.owner) || (!is_taken && waiter.is_none()) {
            return None;
        }
        let mut held =
            lease.live().map(|record| lease.readers.contention(record, lease.now)).unwrap_or_default();
        if let (false, Some(waiter)) = (is_taken, waiter) {
            let read = self.queue.as_ref().map_or(lease.slot.timing, |queue| queue.timing);
            held.remaining = Some(time_left(waiter, read.store_us));
        }
        held.is_reserved_for_waiter = !is_taken;
        held.is_behind_writer = waiter.is_some() && claim.mode == Mode::Shared;
        Some(held)
    }
}

fn conflicts(mode: Mode, other: Mode) -> bool {
    mode.admit([other], &[]).is_none()
}

pub(crate) fn time_left(entry: &Entry, store_us: u64) -> Duration {
    Duration::from_micros(entry.expires_us.saturating_sub(store_us))
}

impl Client {
    /// The keys of a name's [`State`].
    pub(crate) fn state_keys(&self, name: &LeaseName) -> Vec<String> {
        [Lease::key(name)].into_iter().chain(self.options.has_queue.then(|| Queue::key(name))).collect()
    }

    /// False for an expired entry, and for one that a step back of the store's clock would keep for too long.
    pub(crate) fn is_live(&self, entry: &Entry, store_us: u64) -> bool {
        let left = time_left(entry, store_us);
        !left.is_zero() && left <= (QueueEntry::TTL_MAX + self.profile.expiry_lag) * 2
    }

    pub(crate) fn prune(&self, queue: &mut Slot<Queue>) {
        queue.data.entries.retain(|entry| self.is_live(entry, queue.timing.store_us));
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

    /// As [`Call::glance_many`]. A wrong reading costs a waiter at most the time until its next poll or refresh.
    pub(crate) async fn glance_at_state(&mut self, name: &LeaseName) -> Result<State, BackendError> {
        let raw = self.glance_many(self.client.state_keys(name)).await?;
        self.state(name, &mut raw.into_iter())
    }

    /// Removes the owner's entry. `known` saves the first read.
    pub(crate) async fn leave(
        &mut self,
        claim: &Claim,
        mut known: Option<Slot<Queue>>,
    ) -> Result<(), BackendError> {
        if !self.client.options.has_queue {
            return self.unmark(claim).await;
        }
        let ticket = queue_ticket(&claim.owner);
        loop {
            let is_known = known.is_some();
            let mut queue = match known.take() {
                Some(queue) => queue,
                None => self.glance(Queue::key(&claim.name)).await?,
            };
            let before = queue.data.entries.len();
            queue.data.entries.retain(|entry| entry.ticket() != ticket);
            let has_left = match queue.data.entries.len() == before {
                // Most acquires have no entry, and one that is missed expires.
                true => is_known || self.may_rely_on(queue.timing),
                false => self.swap(&mut queue).await?,
            };
            if has_left {
                return Ok(());
            }
        }
    }
}

impl Client {
    async fn enqueue(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: Option<&str>,
    ) -> Result<Duration, BackendError> {
        let blocked_for = self.write_entry(claim, ttl, note).await?;
        if !blocked_for.is_zero() {
            self.leave_room();
        }
        Ok(blocked_for)
    }

    async fn write_entry(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: Option<&str>,
    ) -> Result<Duration, BackendError> {
        let mut call = self.call("waiter", Some(&claim.name));
        if !self.options.has_queue {
            return call.mark(claim, ttl).await;
        }
        let _turn = call.turn_at::<Queue>(claim).await?;
        let (ticket, lasts) = (queue_ticket(&claim.owner), ttl.saturating_add(self.options.tolerance()));
        loop {
            let state = call.glance_at_state(&claim.name).await?;
            let blocked_for = state.refusal(claim).and_then(|held| held.remaining).unwrap_or_default();
            let Some(mut queue) = state.queue else { return Ok(blocked_for) };
            let (store_us, entries) = (queue.timing.store_us, &mut queue.data.entries);
            let expires_us = store_us.saturating_add(u64::try_from(lasts.as_micros()).unwrap_or(u64::MAX));
            let own = entries.iter().position(|entry| entry.ticket() == ticket);
            let is_fresh = own.is_some_and(|at| time_left(&entries[at], store_us) > lasts - ttl / 4);
            match own {
                Some(at) => entries[at].expires_us = expires_us,
                None if entries.len() >= self.options.queue_max => return Ok(blocked_for),
                None => entries.push(Entry::new(&claim.owner, claim.mode, expires_us)),
            }
            let has_new_note = note.is_some_and(|note| self.name_waiter(&mut queue, &ticket, note));
            // A waiter joins again after every refusal, which need not cost a write.
            if (is_fresh && !has_new_note) || call.swap(&mut queue).await? {
                return Ok(blocked_for);
            }
        }
    }
}

#[async_trait]
impl WaitQueue for Client {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        self.enqueue(claim, ttl, None).await
    }

    async fn join_with_note(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: &str,
    ) -> Result<Duration, BackendError> {
        self.enqueue(claim, ttl, Some(note)).await
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        let mut call = self.call("waiter", Some(&claim.name)).continuing();
        let _turn = call.turn_at::<Queue>(claim).await?;
        call.leave(claim, None).await?;
        self.watch.wake(&Lease::key(&claim.name));
        Ok(())
    }
}
