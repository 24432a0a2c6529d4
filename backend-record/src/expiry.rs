//! When a grant expires, by this client's boot clock. `DESIGN.md` has the safety argument.
//!
//! The first sighting of a version fixes its expiry. Forgetting a sighting is safe while the store's clocks agree and
//! nobody deletes its records, because the next one is judged afresh. A waiter relies on neither, so its names are never forgotten.

use std::collections::HashMap;
use std::time::Duration;

use leasehold_core::{BootTime, LeaseName, OwnerId, Token};

use crate::format::Reader;

/// Besides those of the names that are waited for.
const SIGHTINGS_MAX: usize = 16_384;
/// The store's clock may gain one part in this many on the boot clock before that counts as a jump.
const DRIFT_PARTS: u32 = 1_000;

/// For this long after its acquire, a release needs no read. The acquire's reads then vouch for the server: a later write
/// could reach one that has become a replica.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// When a read happened.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) sent: BootTime,
    pub(crate) replied: BootTime,
    pub(crate) store_us: u64,
    /// It may be a former primary's. That can only make a sighting's grant end later.
    pub(crate) is_unproven: bool,
}

struct Sighting {
    /// Empty if the record is absent.
    write_id: String,
    free_at: BootTime,
    /// The next write was applied after this.
    seen_at: BootTime,
    /// The token and TTL, if another client wrote the grant.
    other: Option<(Token, Duration)>,
    /// The grant that this client has checked against the floor and returned.
    confirmed: Option<(OwnerId, Token)>,
    confirmed_at: BootTime,
    /// The version of that grant, until it is renewed, if a release would keep nothing else of the record.
    version: Option<String>,
    /// Whether the store has refused to replace this write.
    was_locked: bool,
    /// The end of each reader's countdown, by [`Reader::id`].
    readers: HashMap<(OwnerId, u32), BootTime>,
}

/// A grant whose record was deleted or emptied before it had expired.
#[derive(Clone, Copy)]
pub(crate) struct Vanished {
    pub(crate) token: Token,
    /// `None` until an acquire has found that `gc` did not delete it.
    pub(crate) kept_until: Option<BootTime>,
}

pub(crate) struct Sightings {
    tolerance: Duration,
    names: HashMap<LeaseName, Sighting>,
    /// The number of waiters and watchers of each name that has any.
    awaited: HashMap<LeaseName, usize>,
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
            awaited: HashMap::new(),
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
    /// any of `countdowns`, each a stamp and a TTL. `token` is `None` if another program wrote last.
    pub(crate) fn free_at(
        &mut self,
        name: &LeaseName,
        write_id: &str,
        countdowns: &[(u64, Duration)],
        token: Option<Token>,
        read: Timing,
    ) -> BootTime {
        let before = match self.names.get_mut(name) {
            Some(seen) if seen.write_id == write_id => {
                seen.seen_at = seen.seen_at.max(read.sent);
                return seen.free_at;
            }
            before => before.map(|seen| seen.seen_at.min(read.sent)),
        };
        let other = token.zip(countdowns.first().map(|(_, ttl)| *ttl));
        // Whatever its stamp says, the write is younger than the last read that found another.
        let earliest = before.zip(other).map(|(before, (_, ttl))| before + ttl);
        let ends = countdowns.iter().map(|&countdown| self.end(countdown, read));
        let free_at = ends.chain(earliest).max().unwrap_or(BootTime::ZERO);
        self.insert(name, write_id, free_at, read.sent).other = other;
        free_at
    }

    /// As [`Sightings::free_at`] for each reader, whose first sighting outlasts the writes of others. Call it before that.
    pub(crate) fn ends_of(&self, name: &LeaseName, readers: &[Reader], read: Timing) -> Vec<BootTime> {
        let before = self.names.get(name);
        let end_of = |reader: &Reader| {
            let (known, countdown) =
                (before.and_then(|seen| seen.readers.get(&reader.id())), reader.countdown());
            let earliest = before.map_or(BootTime::ZERO, |seen| seen.seen_at.min(read.sent) + countdown.1);
            known.copied().unwrap_or_else(|| self.end(countdown, read).max(earliest))
        };
        readers.iter().map(end_of).collect()
    }

    /// Adds the readers and their `ends` to the sighting that was just noted. `other` is set if this client wrote their record
    /// on behalf of others.
    pub(crate) fn note_readers(
        &mut self,
        name: &LeaseName,
        readers: &[Reader],
        ends: &[BootTime],
        other: Option<(Token, Duration)>,
    ) {
        if let (Some(seen), Some(last)) = (self.names.get_mut(name), ends.iter().max()) {
            seen.readers = readers.iter().map(Reader::id).zip(ends.iter().copied()).collect();
            (seen.free_at, seen.other) = (*last, seen.other.or(other));
        }
    }

    /// Notes a read that found no grant. If the record of another client's unexpired grant is gone, returns what is known.
    pub(crate) fn note_free(&mut self, name: &LeaseName, write_id: &str, read: Timing) -> Option<Vanished> {
        match self.names.get(name) {
            // Replies can overtake each other.
            Some(seen) if read.sent < seen.seen_at => return None,
            Some(Sighting { other: Some((token, _)), free_at, write_id: last, .. })
                if write_id.is_empty() && read.sent < *free_at =>
            {
                return Some(Vanished { token: *token, kept_until: last.is_empty().then_some(*free_at) });
            }
            _ => {}
        }
        self.insert(name, write_id, BootTime::ZERO, read.sent);
        None
    }

    /// Keeps the name of a vanished grant for a whole TTL, since its holder may have renewed it after the last sighting.
    /// Returns that TTL.
    pub(crate) fn wait_out(&mut self, name: &LeaseName, now: BootTime) -> Option<Duration> {
        let seen = self.names.get_mut(name)?;
        let (_, ttl) = seen.other?;
        (seen.write_id, seen.free_at) = (String::new(), now + ttl);
        Some(ttl)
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

    /// The number of readers in the last record of `name` that this client has seen.
    pub(crate) fn readers(&self, name: &LeaseName) -> usize {
        self.names.get(name).map_or(0, |seen| seen.readers.len())
    }

    /// Whether a grant that this client has returned may still be held.
    pub(crate) fn may_hold(&self, now: BootTime) -> bool {
        self.names.values().any(|seen| seen.confirmed.is_some() && now < seen.free_at)
    }

    /// Whether the last grant of `name` that this client has seen expires before `at`.
    pub(crate) fn ends_before(&self, name: &LeaseName, at: BootTime) -> bool {
        self.names.get(name).is_some_and(|seen| seen.free_at < at)
    }

    /// Notes a write that was sent at or after `at`.
    pub(crate) fn note_written(&mut self, name: &LeaseName, write_id: &str, free_at: BootTime, at: BootTime) {
        self.insert(name, write_id, free_at, at);
    }

    fn insert(
        &mut self,
        name: &LeaseName,
        write_id: &str,
        free_at: BootTime,
        now: BootTime,
    ) -> &mut Sighting {
        let awaited = &self.awaited;
        if self.names.len() >= SIGHTINGS_MAX + awaited.len() {
            self.names.retain(|name, seen| now < seen.free_at || awaited.contains_key(name));
            if self.names.len() > SIGHTINGS_MAX / 2 + awaited.len() {
                self.names.retain(|name, _| awaited.contains_key(name));
            }
        }
        let seen = Sighting {
            write_id: write_id.to_owned(),
            free_at,
            seen_at: now,
            other: None,
            confirmed: self.names.get(name).and_then(|seen| seen.confirmed),
            confirmed_at: self.names.get(name).map_or(BootTime::ZERO, |seen| seen.confirmed_at),
            version: None,
            was_locked: false,
            readers: HashMap::new(),
        };
        self.names.entry(name.clone()).insert_entry(seen).into_mut()
    }

    pub(crate) fn begin_wait(&mut self, name: &LeaseName) {
        *self.awaited.entry(name.clone()).or_default() += 1;
    }

    pub(crate) fn waiters(&self, name: &LeaseName) -> usize {
        self.awaited.get(name).copied().unwrap_or(0)
    }

    pub(crate) fn end_wait(&mut self, name: &LeaseName) {
        match self.awaited.get_mut(name) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.awaited.remove(name),
        }
    }

    pub(crate) fn forget(&mut self, name: &LeaseName) {
        self.names.remove(name);
    }

    pub(crate) fn confirm(
        &mut self,
        name: &LeaseName,
        owner: OwnerId,
        token: Token,
        version: Option<String>,
        now: BootTime,
    ) {
        if let Some(seen) = self.names.get_mut(name) {
            (seen.confirmed, seen.confirmed_at, seen.version) = (Some((owner, token)), now, version);
        }
    }

    /// The token and version of the grant that this client has just made for `owner`. Only one call gets them.
    pub(crate) fn take_fresh(
        &mut self,
        name: &LeaseName,
        owner: OwnerId,
        now: BootTime,
    ) -> Option<(Token, String)> {
        let seen = self.names.get_mut(name).filter(|seen| now.since(seen.seen_at) < FRESH_FOR)?;
        let (_, token) = seen.confirmed.filter(|(confirmed, _)| *confirmed == owner)?;
        Some((token, seen.version.take()?))
    }

    pub(crate) fn note_locked(&mut self, name: &LeaseName) {
        if let Some(seen) = self.names.get_mut(name) {
            seen.was_locked = true;
        }
    }

    pub(crate) fn was_locked(&self, name: &LeaseName) -> bool {
        self.names.get(name).is_some_and(|seen| seen.was_locked)
    }

    /// Whether this client had returned a larger token before the read that found `token`.
    pub(crate) fn is_outdated(&self, name: &LeaseName, token: Token, read: Timing) -> bool {
        let earlier = self.names.get(name).filter(|seen| seen.confirmed_at < read.sent);
        earlier.and_then(|seen| seen.confirmed).is_some_and(|(_, confirmed)| token < confirmed)
    }

    pub(crate) fn is_confirmed(&self, name: &LeaseName, owner: OwnerId, token: Token) -> bool {
        self.names.get(name).is_some_and(|seen| seen.confirmed == Some((owner, token)))
    }
}
