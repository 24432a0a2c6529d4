//! The clocks of simulated machines: one true time, and for each machine an offset and a rate of its own.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_core::{Alarm, BackendContext, BootTime, Clock, Watchdog};

/// The true time of a run, in nanoseconds. Only the simulation moves it.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrueTime(Arc<AtomicU64>);

impl TrueTime {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, ns: u64) {
        self.0.store(ns, Ordering::Relaxed);
    }
}

/// The clock of one machine.
#[derive(Debug)]
pub(crate) struct MachineClock {
    time: TrueTime,
    /// What the boot clock showed when the run began.
    booted: u64,
    /// How much faster than the true time it goes, in millionths.
    faster_ppm: i64,
    /// The wall clock's error, in microseconds: it may step.
    wall_error_us: AtomicI64,
    /// For how long the machine has been suspended.
    suspended: AtomicU64,
}

/// The wall clock when a run begins, in microseconds since 1970: some time in 2026.
const WALL_US: u64 = 1_790_000_000_000_000;

impl MachineClock {
    pub(crate) fn new(time: &TrueTime, booted: u64, faster_ppm: i64) -> Arc<Self> {
        let (wall_error_us, suspended) = (AtomicI64::new(0), AtomicU64::new(0));
        Arc::new(MachineClock { time: time.clone(), booted, faster_ppm, wall_error_us, suspended })
    }

    /// The clock that shows the true time.
    pub(crate) fn exact(time: &TrueTime) -> Arc<Self> {
        Self::new(time, 0, 0)
    }

    /// A context for code that only reads this clock. Its sleeps and tasks do not run.
    pub(crate) fn into_context(self: Arc<Self>) -> BackendContext {
        let runtime =
            tokio::runtime::Builder::new_current_thread().build().expect("nothing is asked of the system");
        Watchdog::driven(self, runtime.handle().clone()).0.context()
    }

    fn reading(&self, true_ns: u64) -> u64 {
        let gained = i128::from(true_ns) * i128::from(self.faster_ppm) / 1_000_000;
        self.booted + (i128::from(true_ns) + gained).max(0) as u64
    }

    /// The first moment of the true time at which this clock shows `local` or more.
    pub(crate) fn true_time_of(&self, local: BootTime) -> u64 {
        if local == BootTime::MAX {
            return u64::MAX;
        }
        let local = local.as_nanos();
        let since = i128::from(local.saturating_sub(self.booted));
        let guess = since * 1_000_000 / (1_000_000 + i128::from(self.faster_ppm));
        let mut at = (guess as u64).saturating_sub(2);
        while self.reading(at) < local {
            at += 1;
        }
        at
    }

    /// The machine is suspended for so long from now on: nothing may look at its clocks meanwhile.
    pub(crate) fn suspend(&self, ns: u64) {
        self.suspended.fetch_add(ns, Ordering::Relaxed);
    }

    /// The wall clock steps, as an operator or a time daemon makes it.
    pub(crate) fn step_wall(&self, by_us: i64) {
        self.wall_error_us.fetch_add(by_us, Ordering::Relaxed);
    }
}

impl Clock for MachineClock {
    fn now(&self) -> BootTime {
        BootTime::from_nanos(self.reading(self.time.get()))
    }

    fn awake(&self) -> BootTime {
        self.now().before(Duration::from_nanos(self.suspended.load(Ordering::Relaxed)))
    }

    fn unix_micros(&self) -> u64 {
        let error = self.wall_error_us.load(Ordering::Relaxed);
        (WALL_US + self.time.get() / 1_000).saturating_add_signed(error)
    }

    fn alarm(&self) -> io::Result<Arc<dyn Alarm>> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "a simulated clock wakes no thread"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reading_is_found_again_whatever_the_rate() {
        let time = TrueTime::default();
        for ppm in [-4_000, -1, 0, 3, 4_000] {
            let clock = MachineClock::new(&time, 77_000_000_001, ppm);
            for at in [0, 1, 999, 1_000_003, 3_600_000_000_007] {
                time.set(at);
                let now = clock.now();
                let found = clock.true_time_of(now);
                time.set(found);
                assert!(found <= at && clock.now() >= now, "{ppm} {at}: {found}");
            }
        }
    }
}
