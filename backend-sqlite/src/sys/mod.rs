//! What differs between operating systems: the identity of the clock, and access to the database file.

#[cfg(not(target_os = "linux"))]
mod fallback;
pub(crate) mod files;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(unix)]
mod mutexes;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(not(target_os = "linux"))]
pub(crate) use fallback::*;
#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(target_os = "macos")]
pub(crate) use macos::*;
#[cfg(unix)]
pub(crate) use mutexes::SQLITE_MUTEXES;
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;

/// On macOS, `fsync` leaves a commit in the drive's cache.
pub(crate) const NEEDS_FULLFSYNC: bool = cfg!(target_os = "macos");
