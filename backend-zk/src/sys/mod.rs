//! The kernel's socket tables, which only Linux shows.

pub(crate) mod peer;
pub(crate) mod sockets;
#[cfg(target_os = "linux")]
pub(crate) mod traffic;
