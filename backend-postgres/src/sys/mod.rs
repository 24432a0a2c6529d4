//! What differs between operating systems: Unix sockets, which the TLS relay also needs.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use unix::RelayListener;
#[cfg(windows)]
pub(crate) use windows::RelayListener;

pub(crate) const HAS_UNIX_SOCKETS: bool = cfg!(unix);
