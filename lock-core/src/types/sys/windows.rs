//! The clocks and the host name of Windows.

// `Instant` hides its reading, which SQLite rows share between processes, and does not promise to count suspend.
#![allow(unsafe_code)]

use std::sync::LazyLock;

use winapi_util::sysinfo::{ComputerNameKind, get_computer_name};
use windows_sys::Win32::System::Performance::{QueryPerformanceCounter, QueryPerformanceFrequency};
use windows_sys::Win32::System::WindowsProgramming::QueryUnbiasedInterruptTime;

use crate::BootTime;

/// Fixed at boot.
static TICKS_PER_SECOND: LazyLock<u64> = LazyLock::new(|| {
    let mut frequency = 0;
    // SAFETY: the call writes one integer through a pointer to a live one.
    let succeeded = unsafe { QueryPerformanceFrequency(&mut frequency) } != 0;
    assert!(succeeded && frequency > 0, "Windows has no performance counter");
    frequency.unsigned_abs()
});

/// The performance counter includes standby and hibernation.
pub(crate) fn now() -> BootTime {
    let mut ticks = 0;
    // SAFETY: the call writes one integer through a pointer to a live one.
    let succeeded = unsafe { QueryPerformanceCounter(&mut ticks) } != 0;
    assert!(succeeded, "Windows has no performance counter");
    let nanos = u128::from(ticks.unsigned_abs()) * 1_000_000_000 / u128::from(*TICKS_PER_SECOND);
    BootTime::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Advances once per timer interrupt, which is precise enough to report the length of a suspend.
pub(crate) fn awake() -> BootTime {
    let mut hundreds_of_nanos = 0;
    // SAFETY: the call writes one integer through a pointer to a live one. It fails only for a null pointer.
    unsafe { QueryUnbiasedInterruptTime(&mut hundreds_of_nanos) };
    BootTime::from_nanos(hundreds_of_nanos.saturating_mul(100))
}

pub(crate) fn host_name() -> String {
    let name = get_computer_name(ComputerNameKind::PhysicalDnsHostname).unwrap_or_default();
    name.to_string_lossy().into_owned()
}
