//! How long to wait before a connection is tried again.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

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
    /// In µs.
    longest: AtomicU64,
}

impl Default for Pauses {
    fn default() -> Self {
        Pauses { longest: AtomicU64::new(micros(PAUSE_MAX)) }
    }
}

impl Pauses {
    /// Caps the backoff for leases with this `ttl`, which depend on the connection from now on.
    pub fn hurry(&self, ttl: Duration) {
        let pause = (ttl / RENEWAL_PAUSE_DIVISOR).max(PAUSE_MIN);
        self.longest.fetch_min(micros(pause), Ordering::Relaxed);
    }

    /// The backoff after a failure that follows `failures` earlier ones.
    pub fn after(&self, failures: u32) -> Duration {
        let longest = Duration::from_micros(self.longest.load(Ordering::Relaxed));
        PAUSE_MIN.saturating_mul(1 << failures.min(10)).min(longest)
    }
}

fn micros(d: Duration) -> u64 {
    u64::try_from(d.as_micros()).unwrap_or(u64::MAX)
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
}
