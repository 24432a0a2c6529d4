//! Connections to the servers. Nothing here depends on the store, on leases or on waiting.

pub(crate) mod connector;
pub(crate) mod guides;
pub(crate) mod identity;
pub(crate) mod link;
pub(crate) mod replicas;
pub(crate) mod reports;
pub(crate) mod sentinel;
pub(crate) mod server;
pub(crate) mod wire;
