//! A watchdog that runs as tasks on the caller's runtime and follows its clock, for tests that pause tokio's time.

use std::io;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Running, Watchdog, WatchdogShared};
use crate::{Alarm, BootTime, Clock, ManualClock};

/// A manual clock plus the time that has passed on a runtime. Clones share the time.
#[derive(Clone, Debug)]
pub(crate) struct TokioClock {
    manual: ManualClock,
    runtime: Handle,
    started: Instant,
    bell: Arc<Bell>,
}

#[derive(Debug, Default)]
struct Bell(Notify);

impl Alarm for Bell {
    /// No thread waits: the task in [`TokioClock::watchdog`] does.
    fn wait(&self, _: BootTime) {}

    fn ring(&self) {
        self.0.notify_waiters();
    }
}

impl TokioClock {
    /// Panics outside a runtime.
    pub(crate) fn new(manual: ManualClock) -> Self {
        TokioClock { manual, runtime: Handle::current(), started: Instant::now(), bell: Arc::default() }
    }

    /// Makes the watchdogs read the clock again, after the manual part has moved.
    pub(crate) fn ring(&self) {
        self.bell.ring();
    }

    pub(crate) fn watchdog(&self) -> Watchdog {
        let (shared, inbox) = WatchdogShared::new(Arc::new(self.clone()), Arc::<Bell>::clone(&self.bell));
        self.runtime.spawn(super::io::serve(Arc::downgrade(&shared), inbox));
        let (clock, turning) = (self.clone(), Arc::clone(&shared));
        self.runtime.spawn(async move {
            loop {
                // Created before the turn, so that no ring is missed.
                let rung = clock.bell.0.notified();
                match turning.turn() {
                    None => return,
                    Some(BootTime::MAX) => rung.await,
                    Some(next) => _ = tokio::time::timeout(next.since(clock.now()), rung).await,
                }
            }
        });
        Watchdog(Arc::new(Running { shared, io: self.runtime.clone() }))
    }

    fn elapsed(&self) -> std::time::Duration {
        // On another thread, tokio would return the real time.
        let _entered = self.runtime.enter();
        self.started.elapsed()
    }
}

impl Clock for TokioClock {
    fn now(&self) -> BootTime {
        self.manual.now() + self.elapsed()
    }

    fn awake(&self) -> BootTime {
        self.manual.awake() + self.elapsed()
    }

    fn unix_micros(&self) -> u64 {
        self.manual.unix_micros() + self.elapsed().as_micros() as u64
    }

    fn alarm(&self) -> io::Result<Arc<dyn Alarm>> {
        Ok(Arc::<Bell>::clone(&self.bell))
    }
}
