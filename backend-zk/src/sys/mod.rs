//! The kernel's socket tables, which only Linux shows.

pub(crate) mod connection;
#[cfg(target_os = "linux")]
pub(crate) mod diag;
pub(crate) mod peer;
pub(crate) mod sockets;
