//! A record takes one write per round trip, which is too few for many distant readers. So a reader whose renewal has lost its
//! write posts it in a mailbox, and the next reader to renew or to join carries it into the record. `DESIGN.md` has the argument.

use std::collections::HashMap;

use leasehold_core::backend::RecordKind;
use leasehold_core::{BackendError, BootTime, LeaseName, OwnerId, QueueEntry, Record, Renewal};

use crate::call::{Call, Raw, Slot};
use crate::format::{Data, Entry, Lease, Queue, Reader};
use crate::lease::Seen;

/// Each takes one write per round trip.
const MAILBOXES_MAX: usize = 16;
/// A posted renewal lapses after this part of its TTL, so that nobody revives a dead reader much later.
const TTL_PARTS: u32 = 6;
/// With no more rivals than this, a retry is quicker than a post.
const FEW_RIVALS: usize = 4;
/// The round trips from a post's stamp until its reader looks again, at most.
const TRIPS_PER_POST: u32 = 4;
/// After so many conflicts at mailboxes, the lease record gets a try.
const MISSES_MAX: u32 = 4;

/// The mailboxes of one name, during one call that renews or admits readers.
pub(crate) struct Mailboxes {
    /// Empty if they cannot be used.
    keys: Vec<String>,
    /// Whether to read them with the lease record.
    is_open: bool,
    /// As they were last read.
    slots: Vec<Slot<Queue>>,
    /// The anchors of the countdowns that this call has posted, by their IDs.
    anchors: HashMap<u32, BootTime>,
    /// The countdown ID of each reader in the last read.
    listed: HashMap<OwnerId, u32>,
    misses: u32,
}

impl Mailboxes {
    /// For a call that renews so many readers.
    pub(crate) fn of(call: &Call<'_>, name: &LeaseName, readers: usize) -> Self {
        let options = &call.client.options;
        // As many as one round trip reads beside the lease record.
        let count = (options.keys_per_read.max(options.connections) - 1).min(MAILBOXES_MAX);
        let (reserved, kind) = (LeaseName::RESERVED, RecordKind::Mailbox.prefix());
        let names = (0..count)
            .filter_map(|at| LeaseName::new(format!("{reserved}{kind}{at}/{}", name.as_str())).ok());
        let keys = names.map(|name| Queue::key(&name)).collect();
        // A near reader never loses its write, and still has to carry for distant ones, if that takes no further request.
        let is_open = count < options.keys_per_read && call.client.sightings.lock().readers(name) > readers;
        Mailboxes {
            keys,
            is_open,
            slots: Vec::new(),
            anchors: HashMap::new(),
            listed: HashMap::new(),
            misses: 0,
        }
    }

    fn can_be_used(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Whether posting the `own` renewals is better than backing off: they have many rivals, and would not lapse at once.
    pub(crate) fn would_help(&self, seen: &Seen, own: &[Renewal]) -> bool {
        let needed = seen.slot.timing.replied.since(seen.slot.timing.sent) * TRIPS_PER_POST;
        self.can_be_used()
            && seen.readers.readers.len() > own.len() + FEW_RIVALS
            && own.iter().all(|renewal| renewal.store_ttl / TTL_PARTS >= needed)
    }

    /// Call it after each conflict at the lease record.
    pub(crate) fn open(&mut self) {
        (self.is_open, self.misses) = (true, 0);
    }

    /// Makes the next look read the lease record alone.
    pub(crate) fn close(&mut self) {
        self.is_open = false;
    }

    /// The lease record, after reading the mailboxes with it.
    pub(crate) async fn look(&mut self, call: &mut Call<'_>, name: &LeaseName) -> Result<Seen, BackendError> {
        self.slots.clear();
        if !self.is_open || !self.can_be_used() {
            return call.glance_at(name).await;
        }
        let mut raw = match call.glance_many([&[Lease::key(name)], &self.keys[..]].concat()).await {
            Ok(raw) => raw.into_iter(),
            Err(error) if error.is_retryable() => return Err(error),
            // A role may have access to the lease record only.
            Err(_) => {
                self.keys.clear();
                return call.glance_at(name).await;
            }
        };
        let seen = call.judge(name, raw.next())?;
        self.keep(call, raw);
        let before =
            std::mem::replace(&mut self.listed, seen.slot.data.readers.iter().map(Reader::id).collect());
        // While renewals win, one will carry this call's. A pause stops only acquires, and asking for it takes several round trips.
        if self.listed.iter().any(|(owner, id)| before.get(owner).is_some_and(|before| before != id)) {
            call.forget_conflicts();
        }
        Ok(seen)
    }

    /// Whether a renewal may be posted: among many readers, one is due.
    pub(crate) fn may_have_posts(seen: &Seen) -> bool {
        let is_due = |live: &Record| {
            let listed = live.owner.and_then(|owner| seen.listed(owner));
            listed.is_some_and(|listed| live.expires < seen.now + listed.countdown().1 / 3 * 2)
        };
        seen.readers.readers.len() > FEW_RIVALS + 1 && seen.readers.readers.iter().any(is_due)
    }

    /// Reads them by themselves. After a failure they count as empty.
    pub(crate) async fn read(&mut self, mut call: Call<'_>) {
        let raw = call.glance_many(self.keys.clone()).await.unwrap_or_default();
        self.keep(&call, raw.into_iter());
    }

    fn keep(&mut self, call: &Call<'_>, raw: impl Iterator<Item = Raw>) {
        self.slots = raw.filter_map(|raw| call.decode(Some(raw)).ok()).collect();
        self.slots.iter_mut().for_each(|slot| call.client.prune(slot));
    }

    /// What `reader` would become by each renewal that is posted for its present countdown.
    fn posted(&self, reader: &Reader) -> impl Iterator<Item = Reader> {
        let (prefix, entries) =
            (Entry::prefix_of(reader), self.slots.iter().flat_map(|slot| &slot.data.entries));
        entries.filter_map(move |entry| entry.renewed(&prefix, reader))
    }

    /// Applies the posted renewals of live readers to `seen`, except for the call's `own` readers.
    pub(crate) fn carry(&self, seen: &mut Seen, own: &[Renewal]) {
        for listed in &mut seen.slot.data.readers {
            if let Some(renewed) = self.posted(listed).max_by_key(|renewed| renewed.stamp_us)
                && !own.iter().any(|renewal| renewal.claim.owner == renewed.owner.0)
                && let Some(live) =
                    seen.readers.readers.iter_mut().find(|it| it.owner == Some(renewed.owner.0))
            {
                live.expires = seen.now + renewed.countdown().1;
                *listed = renewed;
            }
        }
    }

    /// The anchor of the reader's countdown, if it is one that this call has posted.
    pub(crate) fn anchor_of(&self, reader: &Reader) -> Option<BootTime> {
        self.anchors.get(&reader.start_id).copied()
    }

    /// Posts renewals of those `readers` of `seen` that have none waiting, and then leaves others the time to carry them.
    /// Returns false if there is nothing to post, or no way to.
    pub(crate) async fn post(&mut self, call: &mut Call<'_>, seen: &Seen, readers: &[&Reader]) -> bool {
        let is_waiting =
            |reader: &&Reader| self.posted(reader).any(|renewed| self.anchor_of(&renewed).is_some());
        if self.slots.is_empty() || self.misses >= MISSES_MAX || readers.iter().all(is_waiting) {
            return false;
        }
        let (read, start_id) = (seen.slot.timing, leasehold_core::backend::unique_u64() as u32);
        let mut slot = self.slots.swap_remove(fastrand::usize(..self.slots.len()));
        for reader in readers {
            let lasts =
                (reader.countdown().1 / TTL_PARTS).min(QueueEntry::TTL_MAX) + call.client.options.tolerance();
            slot.data.entries.push(Entry::of_renewal(reader, start_id, read.store_us, lasts));
        }
        self.anchors.insert(start_id, read.sent);
        let round_trips = match call.write(&mut slot, &[]).await {
            // A carrier needs a read and a write. If none comes, this call is the next one.
            Ok((true, _)) => {
                self.misses = MISSES_MAX;
                0.5 + fastrand::f64()
            }
            // Rivals that stay in step would leave the mailbox idle during their reads.
            Ok((false, _)) => {
                self.misses += 1;
                fastrand::f64()
            }
            // The lease record may still take writes.
            Err(_) => {
                self.keys.clear();
                0.0
            }
        };
        call.sleep(read.replied.since(read.sent).mul_f64(round_trips)).await;
        true
    }
}
