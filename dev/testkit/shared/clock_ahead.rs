//! A wrong wall clock, for the tests of etcd and ZooKeeper.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{BootTime, Clock, SystemClock};

/// The boot clock of this machine, and a wall clock that is ahead.
#[derive(Debug)]
pub(crate) struct Ahead(pub(crate) Duration);

impl Clock for Ahead {
    fn now(&self) -> BootTime {
        SystemClock.now()
    }

    fn awake(&self) -> BootTime {
        SystemClock.awake()
    }

    fn unix_micros(&self) -> u64 {
        SystemClock.unix_micros() + u64::try_from(self.0.as_micros()).expect("fits")
    }

    fn alarm(&self) -> std::io::Result<Arc<dyn leasehold_core::Alarm>> {
        SystemClock.alarm()
    }
}
