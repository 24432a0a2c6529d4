//! An estimate of a server's wall clock.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use leasehold_core::BootTime;

/// The offset between a server's wall clock and the boot clock, from the latest response with a time.
///
/// A response arrives after the server has read its clock, so the estimate is never ahead while that clock runs on. It only
/// dates the last moment at which an attempt may be granted. No holder's deadline depends on it (I3).
#[derive(Debug, Default)]
pub struct ServerClock {
    offset_us: AtomicI64,
    is_known: AtomicBool,
}

impl ServerClock {
    /// Records a server time that arrived at `now`.
    pub fn learn(&self, server_us: u64, now: BootTime) {
        let server = i64::try_from(server_us).unwrap_or(i64::MAX);
        let boot = i64::try_from(now.as_micros()).unwrap_or(0);
        self.offset_us.store(server.saturating_sub(boot), Ordering::Relaxed);
        self.is_known.store(true, Ordering::Release);
    }

    /// Whether the server has reported its time.
    pub fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Acquire)
    }

    /// The server's time at `at`, in µs since 1970. Before its first report, the far future.
    pub fn at(&self, at: BootTime) -> u64 {
        if !self.is_known() {
            return u64::MAX;
        }
        let boot = i64::try_from(at.as_micros()).unwrap_or(i64::MAX);
        u64::try_from(self.offset_us.load(Ordering::Relaxed).saturating_add(boot)).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_moment_is_never_later_than_the_truth() {
        let clock = ServerClock::default();
        let at = |ms: u64| BootTime::from_nanos(ms * 1_000_000);
        assert_eq!(clock.at(at(5)), u64::MAX);
        // Sent at 1,000 s by the server's clock, and 30 ms under way.
        clock.learn(1_000_000_000, at(130));
        assert_eq!((clock.at(at(0)), clock.at(at(300))), (999_870_000, 1_000_170_000));
    }
}
