//! How long to wait before a connection is tried again.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::backend::Backoff;

/// The pause after a first failure.
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The core repeats a renewal that failed after this part of the ttl at the latest.
const RENEWAL_PAUSE_DIVISOR: u32 = 12;

/// Backoff between connection attempts. It grows with each failure from 25 ms to one second, and is capped by
/// the shortest lease's ttl.
#[derive(Debug)]
pub struct Pauses {
    first: Duration,
    /// In µs.
    longest: AtomicU64,
}

impl Default for Pauses {
    fn default() -> Self {
        Pauses::between(PAUSE_MIN, PAUSE_MAX)
    }
}

impl Pauses {
    /// A backoff that doubles from `first` to `longest`, for at most ten doublings.
    pub const fn between(first: Duration, longest: Duration) -> Self {
        Pauses { first, longest: AtomicU64::new(longest.as_micros() as u64) }
    }

    /// Caps the backoff for leases with this `ttl`, which depend on the connection from now on.
    pub fn hurry(&self, ttl: Duration) {
        let pause = (ttl / RENEWAL_PAUSE_DIVISOR).max(self.first);
        self.longest.fetch_min(u64::try_from(pause.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The backoff after a failure that follows `failures` earlier ones.
    pub fn after(&self, failures: u32) -> Duration {
        let longest = Duration::from_micros(self.longest.load(Ordering::Relaxed));
        Backoff::new(self.first, longest).after(failures.min(10))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A lease of 2 s that is renewed after a third has 1.3 s left: pauses of up to a second, behind a server that was
    /// away for half of that, lost it.
    #[test]
    fn no_pause_is_longer_than_the_shortest_lease_has_time_for() {
        const TTL: Duration = Duration::from_secs(2);
        let pauses = Pauses::default();
        pauses.hurry(TTL * 30);
        assert_eq!((pauses.after(0), pauses.after(20)), (PAUSE_MIN, PAUSE_MAX));
        pauses.hurry(TTL);
        pauses.hurry(TTL * 30);
        assert_eq!(pauses.after(0), PAUSE_MIN);
        assert!((0..40).all(|failures| pauses.after(failures) <= TTL / 12), "{:?}", pauses.after(39));
        pauses.hurry(Duration::from_millis(100));
        assert_eq!(pauses.after(20), PAUSE_MIN);
    }

    #[test]
    fn a_backoff_doubles_between_its_bounds() {
        let pauses = Pauses::between(Duration::from_millis(250), Duration::from_secs(4));
        assert_eq!(
            [0, 1, 4, 5, u32::MAX].map(|n| pauses.after(n).as_millis()),
            [250, 500, 4_000, 4_000, 4_000]
        );
    }
}
