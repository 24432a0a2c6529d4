//! What differs between operating systems: the clocks, the alarm, the host name and forks.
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

/// Registers functions that run before each fork, and after it in the parent and in the child.
#[cfg(unix)]
#[allow(unsafe_code, reason = "neither std nor rustix has fork handlers")]
pub(crate) fn at_fork(before: extern "C" fn(), parent: extern "C" fn(), child: extern "C" fn()) {
    unsafe extern "C" {
        fn pthread_atfork(
            before: extern "C" fn(),
            parent: extern "C" fn(),
            child: extern "C" fn(),
        ) -> std::ffi::c_int;
    }
    // SAFETY: this is the signature of POSIX, and the handlers are safe functions.
    let error = unsafe { pthread_atfork(before, parent, child) };
    assert_eq!(error, 0, "no memory for a fork handler");
}

#[cfg(not(unix))]
pub(crate) fn at_fork(_: extern "C" fn(), _: extern "C" fn(), _: extern "C" fn()) {}
