//! What a client knows of the stored pauses, on its own clock.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::BootTime;

use crate::expiry::Timing;
use crate::format::Pause;

/// The longest pause, and the longest time that one acquire spends in pauses.
pub(crate) const LENGTH_MAX: Duration = Duration::from_secs(2);
/// Every acquire reads all of them.
pub(crate) const STORED_MAX: usize = 32;
/// For how long a reader that joins others relies on its client's last read of `meta`.
const KNOWN_FOR: Duration = Duration::from_millis(100);

/// The pauses that a client has seen.
#[derive(Default)]
pub(crate) struct Pauses {
    pub(crate) by_id: BTreeMap<u32, Known>,
    read_at: BootTime,
}

pub(crate) struct Known {
    pub(crate) lock: u32,
    /// Fixed by the first sighting, because the store's clock may be coarser than a pause.
    pub(crate) until: BootTime,
    /// It is for an acquire of this client, which may take several calls.
    pub(crate) is_own: bool,
}

impl Pauses {
    pub(crate) fn note(&mut self, stored: &[Pause], read: Timing, tolerance: Duration) {
        self.read_at = self.read_at.max(read.replied);
        self.by_id.retain(|id, known| read.sent < known.until || stored.iter().any(|pause| pause.id == *id));
        for pause in stored.iter().take(STORED_MAX) {
            let age = Duration::from_micros(read.store_us.saturating_sub(pause.stamp_us));
            let length = Duration::from_micros(pause.length_us).min(LENGTH_MAX);
            let until = read.replied + length.saturating_sub(age.saturating_sub(tolerance));
            self.by_id.entry(pause.id).or_insert(Known { lock: pause.lock, until, is_own: false });
        }
    }

    pub(crate) fn is_outdated(&self, now: BootTime) -> bool {
        now.since(self.read_at) > KNOWN_FOR
    }

    /// The pause of `lock` that ends last, if that is after `at`.
    pub(crate) fn beyond(&mut self, lock: u32, at: BootTime) -> Option<&mut Known> {
        self.by_id.values_mut().filter(|it| it.lock == lock && at < it.until).max_by_key(|it| it.until)
    }
}
