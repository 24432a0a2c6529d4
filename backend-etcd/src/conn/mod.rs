//! Connections to the servers. Nothing here depends on the store, on leases or on waiting.

pub(crate) mod date;
pub(crate) mod link;
pub(crate) mod members;
pub(crate) mod runtimes;
pub(crate) mod version;
pub(crate) mod watch;
