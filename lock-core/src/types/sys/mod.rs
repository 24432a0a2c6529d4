//! What differs between operating systems: the clocks, the alarm and the host name.
//!
//! `now` counts suspend, cannot be set, and is the same clock in every process of the machine. `awake` stops in suspend.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(any(not(target_os = "linux"), all(test, not(shuttle))))]
mod polling_alarm;
#[cfg(windows)]
mod windows;

#[cfg(target_os = "linux")]
pub(crate) use linux::{SystemAlarm, awake, now};
#[cfg(target_os = "macos")]
pub(crate) use macos::{awake, now};
#[cfg(not(target_os = "linux"))]
pub(crate) use polling_alarm::PollingAlarm as SystemAlarm;
#[cfg(windows)]
pub(crate) use windows::{awake, host_name, now};

#[cfg(not(any(target_os = "linux", target_os = "macos", windows)))]
compile_error!("leasehold needs a clock that counts suspend, and has one only for Linux, macOS and Windows");

#[cfg(unix)]
pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
