//! Connections to the servers. Nothing here depends on the store, on leases or on waiting.

pub(crate) mod batch;
pub(crate) mod combine;
pub(crate) mod date;
pub(crate) mod link;
pub(crate) mod members;
pub(crate) mod proxy;
pub(crate) mod runtimes;
pub(crate) mod version;
