//! An alarm for systems whose timed waits may stop during suspend.

use std::io;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::{Alarm, BootTime};

/// The longest wait between two readings of the clock, and so the longest delay of the alarm after a resume.
const WAIT_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct PollingAlarm {
    is_rung: Mutex<bool>,
    rung: Condvar,
}

impl PollingAlarm {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(PollingAlarm::default())
    }

    fn wait_on(&self, now: impl Fn() -> BootTime, until: BootTime) {
        let mut is_rung = self.is_rung.lock().unwrap_or_else(PoisonError::into_inner);
        while !std::mem::take(&mut *is_rung) {
            let left = until.since(now());
            if left.is_zero() {
                return;
            }
            (is_rung, _) =
                self.rung.wait_timeout(is_rung, left.min(WAIT_MAX)).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Alarm for PollingAlarm {
    fn wait(&self, until: BootTime) {
        self.wait_on(super::now, until);
    }

    fn ring(&self) {
        *self.is_rung.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.rung.notify_all();
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::types::sys::now;

    #[test]
    fn a_deadline_that_passed_during_a_suspend_ends_the_wait() {
        const DAY: Duration = Duration::from_secs(24 * 3600);
        let readings = Cell::new(0);
        // The machine sleeps for a day after the first reading.
        let clock = || BootTime::ZERO + DAY * readings.replace(readings.get() + 1);
        PollingAlarm::default().wait_on(clock, BootTime::ZERO + DAY);
        assert_eq!(readings.get(), 2);
    }

    #[test]
    fn a_ring_ends_one_wait() {
        let alarm = PollingAlarm::new().expect("an alarm");
        std::thread::scope(|scope| {
            scope.spawn(|| alarm.wait(BootTime::MAX));
            alarm.ring();
        });
        let until = now() + Duration::from_millis(20);
        alarm.wait(until);
        assert!(now() >= until);
    }
}
