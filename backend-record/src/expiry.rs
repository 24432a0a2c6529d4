//! When a grant expires, by this client's boot clock. `docs/record-stores.md` has the safety argument.
//!
//! The first sighting of a version fixes its expiry. Forgetting a sighting is safe, because the next one is judged afresh.

use std::collections::HashMap;
use std::time::Duration;

use leasehold_core::{BootTime, LeaseName, OwnerId, Token};

const SIGHTINGS_MAX: usize = 16_384;
/// The store's clock may gain one part in this many on the boot clock before that counts as a jump.
const DRIFT_PARTS: u32 = 1_000;

/// When a read happened.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) sent: BootTime,
    pub(crate) replied: BootTime,
    pub(crate) store_us: u64,
}

struct Sighting {
    write_id: String,
    free_at: BootTime,
    /// The grant that this client has checked against the floor and returned.
    confirmed: Option<(OwnerId, Token)>,
    /// Whether the store has refused to replace this write.
    was_locked: bool,
}

pub(crate) struct Sightings {
    tolerance: Duration,
    names: HashMap<LeaseName, Sighting>,
    last_read: Option<Timing>,
    /// When this client last noticed that the store's clock had jumped forward.
    jumped_at: Option<BootTime>,
    /// At least the sum of all those jumps.
    jumped_by: Duration,
}

impl Sightings {
    pub(crate) fn new(tolerance: Duration) -> Self {
        Sightings {
            tolerance,
            names: HashMap::new(),
            last_read: None,
            jumped_at: None,
            jumped_by: Duration::ZERO,
        }
    }

    /// Compares the store's clock with the boot clock. Call it for every read, in the order of the replies.
    pub(crate) fn note_clock(&mut self, read: Timing) {
        let Some(last) = self.last_read.replace(read) else { return };
        let passed = read.replied.since(last.sent);
        let most = (passed + passed / DRIFT_PARTS).saturating_add(self.tolerance);
        let gained = Duration::from_micros(read.store_us.saturating_sub(last.store_us));
        if gained > most {
            // The boot clock may be a hundredth fast.
            let least = read.sent.since(last.replied) / 100 * 99;
            let jump = gained.saturating_add(self.tolerance).saturating_sub(least);
            (self.jumped_at, self.jumped_by) = (Some(read.replied), self.jumped_by.saturating_add(jump));
        }
    }

    /// The grant is over if a read that was sent at or after the returned time still finds this write. It lasts as long as
    /// any of `countdowns`, each a stamp and a TTL.
    pub(crate) fn free_at(
        &mut self,
        name: &LeaseName,
        write_id: &str,
        countdowns: &[(u64, Duration)],
        read: Timing,
    ) -> BootTime {
        if let Some(seen) = self.names.get(name).filter(|seen| seen.write_id == write_id) {
            return seen.free_at;
        }
        let ends = countdowns.iter().map(|&countdown| self.end(countdown, read));
        let free_at = ends.max().unwrap_or(BootTime::ZERO);
        self.insert(name, write_id, free_at, read.replied);
        free_at
    }

    /// When a countdown ends, by this read alone.
    fn end(&self, (stamp_us, ttl): (u64, Duration), read: Timing) -> BootTime {
        let age = Duration::from_micros(read.store_us.saturating_sub(stamp_us));
        let age = age.saturating_sub(self.tolerance);
        let by_clock = read.replied + ttl - age;
        // Drift during an idle period looks like a small jump, which must not revive a grant that is long over.
        let latest = read.replied + ttl - age.saturating_sub(self.jumped_by);
        // A stamp from before a jump looks too old, but its write was sent before the jump was noticed.
        self.jumped_at.map_or(by_clock, |jumped_at| by_clock.max(latest.min(jumped_at + ttl)))
    }

    /// Whether the store's time in this read shows that a countdown has ended.
    pub(crate) fn is_over(&self, countdown: (u64, Duration), read: Timing) -> bool {
        self.end(countdown, read) <= read.replied
    }

    /// Whether a grant that this client has returned may still be held.
    pub(crate) fn may_hold(&self, now: BootTime) -> bool {
        self.names.values().any(|seen| seen.confirmed.is_some() && now < seen.free_at)
    }

    pub(crate) fn insert(&mut self, name: &LeaseName, write_id: &str, free_at: BootTime, now: BootTime) {
        if self.names.len() >= SIGHTINGS_MAX {
            self.names.retain(|_, seen| now < seen.free_at);
            if self.names.len() > SIGHTINGS_MAX / 2 {
                self.names.clear();
            }
        }
        let confirmed = self.names.get(name).and_then(|seen| seen.confirmed);
        let seen = Sighting { write_id: write_id.to_owned(), free_at, confirmed, was_locked: false };
        self.names.insert(name.clone(), seen);
    }

    pub(crate) fn forget(&mut self, name: &LeaseName) {
        self.names.remove(name);
    }

    pub(crate) fn confirm(&mut self, name: &LeaseName, owner: OwnerId, token: Token) {
        if let Some(seen) = self.names.get_mut(name) {
            seen.confirmed = Some((owner, token));
        }
    }

    pub(crate) fn note_locked(&mut self, name: &LeaseName) {
        if let Some(seen) = self.names.get_mut(name) {
            seen.was_locked = true;
        }
    }

    pub(crate) fn was_locked(&self, name: &LeaseName) -> bool {
        self.names.get(name).is_some_and(|seen| seen.was_locked)
    }

    pub(crate) fn is_confirmed(&self, name: &LeaseName, owner: OwnerId, token: Token) -> bool {
        self.names.get(name).is_some_and(|seen| seen.confirmed == Some((owner, token)))
    }
}
