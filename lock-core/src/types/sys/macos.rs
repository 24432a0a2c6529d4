//! The clocks of macOS.

use std::time::Duration;

use nix::libc::{CLOCK_MONOTONIC_RAW, CLOCK_UPTIME_RAW, clockid_t};
use nix::time::ClockId;

use crate::BootTime;

/// Unlike its namesake on Linux, this clock runs on while the machine sleeps.
pub(crate) fn now() -> BootTime {
    reading(CLOCK_MONOTONIC_RAW)
}

pub(crate) fn awake() -> BootTime {
    reading(CLOCK_UPTIME_RAW)
}

fn reading(id: clockid_t) -> BootTime {
    let time = ClockId::from_raw(id).now().expect("macOS has had this clock since 10.12");
    BootTime::ZERO + Duration::from(time)
}
