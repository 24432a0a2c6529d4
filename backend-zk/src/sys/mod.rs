//! The kernel's socket tables, which only Linux shows in `/proc`.

pub(crate) mod peer;
pub(crate) mod sockets;
