//! The backoff after writes that the store never answers, as while it waits for a replica.
//!
//! Each such write keeps a session in the server, even after its connection is closed.

use std::time::Duration;

use leasehold_core::BootTime;
use leasehold_core::backend::Backoff;

/// The backoff begins with this many timeouts in a row. A few lost replies explain fewer.
const STALLS_MIN: u32 = 4;
/// The longest pause, in timeouts of a request.
pub(crate) const PAUSE_TIMEOUTS_MAX: u32 = 8;

/// The writes that have timed out since the last one was answered.
pub(crate) struct Stalls {
    count: u32,
    last_at: BootTime,
}

impl Stalls {
    pub(crate) const NONE: Self = Stalls { count: 0, last_at: BootTime::ZERO };

    /// Writes that were under way together count once.
    pub(crate) fn note(&mut self, sent_at: BootTime, now: BootTime) {
        if sent_at >= self.last_at {
            (self.count, self.last_at) = (self.count.saturating_add(1), now);
        }
    }

    pub(crate) fn is_pausing(&self, now: BootTime, timeout: Duration) -> bool {
        let Some(doublings) = self.count.checked_sub(STALLS_MIN) else { return false };
        let backoff = Backoff::new(timeout, timeout.saturating_mul(PAUSE_TIMEOUTS_MAX));
        now < self.last_at + backoff.after(doublings)
    }
}
