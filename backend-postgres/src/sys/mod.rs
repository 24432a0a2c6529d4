//! What differs between operating systems: Unix sockets, which the TLS relay also needs, and libpq's directory.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use unix::{RelayListener, libpq_directory};
#[cfg(windows)]
pub(crate) use windows::{RelayListener, libpq_directory};

pub(crate) const HAS_UNIX_SOCKETS: bool = cfg!(unix);
