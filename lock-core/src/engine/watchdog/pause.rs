//! For how long nothing of this process ran, as somebody can tell who runs again.
//!
//! A pause leaves two traces. Nobody came when the watchdog was to run: that shows one of any kind, but only from that
//! moment on. And a machine that was suspended has a monotonic clock that has fallen behind the boot clock, by just as
//! long as it slept.

use std::time::Duration;

use super::step::PAUSE_MIN;
use crate::{BootTime, Clock};

/// The last pause, and what tells the next one.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    /// For how long the machine has been suspended since its boot, as far as that was seen.
    suspended: Duration,
    from: BootTime,
    to: BootTime,
}

/// For how long the machine has been suspended since its boot. `now` was read before: a process that is held up in
/// between sees less of it, and never more.
pub(super) fn suspended(clock: &dyn Clock, now: BootTime) -> Duration {
    now.since(clock.awake())
}

impl Pauses {
    /// What lies before is nobody's pause.
    pub(super) fn new(suspended: Duration) -> Self {
        Pauses { suspended, ..Pauses::default() }
    }

    /// For how long nothing has run, seen by somebody who runs `now`: `late` after the watchdog was to.
    pub(super) fn seen(&mut self, now: BootTime, late: Duration, suspended: Duration) -> Duration {
        let slept = suspended.saturating_sub(self.suspended);
        self.suspended = self.suspended.max(suspended);
        // Whoever comes on time has missed nothing, also on a machine that has slept meanwhile.
        if late < PAUSE_MIN {
            return late;
        }
        let length = late.max(slept);
        let from = now.before(length);
        // Whoever was first after it may have seen more of it.
        if from > self.to || length > self.to.since(self.from) {
            (self.from, self.to) = (from, now);
        }
        self.to.since(self.from)
    }

    /// For how long nothing ran when `moment` passed; none when somebody did, as far as that was seen.
    pub(super) fn at(&self, moment: BootTime) -> Option<Duration> {
        (self.from < self.to && self.from <= moment && moment <= self.to).then(|| self.to.since(self.from))
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    const S: fn(u64) -> Duration = Duration::from_secs;

    fn at(seconds: u64) -> BootTime {
        BootTime::ZERO + S(seconds)
    }

    #[test]
    fn a_suspend_counts_as_a_whole_and_a_standstill_from_the_planned_wake_on() {
        // The machine had slept for two hours before the process began.
        let mut pauses = Pauses::new(S(7_200));
        assert_eq!(pauses.seen(at(10), S(0), S(7_200)), S(0));
        assert_eq!(pauses.at(at(10)), None);
        // Asleep from 11 to 51; the watchdog was to run at 20.
        assert_eq!(pauses.seen(at(51), S(31), S(7_240)), S(40));
        let found = [10, 11, 51, 52].map(|second| pauses.at(at(second)));
        assert_eq!(found, [None, Some(S(40)), Some(S(40)), None]);
        // Stopped while the machine was awake.
        assert_eq!(pauses.seen(at(90), S(25), S(7_240)), S(25));
        // A short sleep that nobody missed anything by is no part of a later pause.
        assert_eq!(pauses.seen(at(200), S(0), S(7_245)), S(0));
        assert_eq!(pauses.seen(at(210), S(1), S(7_245)), S(1));
    }

    #[test]
    fn whoever_comes_second_sees_the_same_pause() {
        let mut pauses = Pauses::default();
        for _ in 0..2 {
            assert_eq!(pauses.seen(at(100), S(30), S(40)), S(40));
        }
    }
}
