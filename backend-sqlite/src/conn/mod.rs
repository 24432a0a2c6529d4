//! The database file and the connections to it. Nothing here depends on the store, on leases or on waiting.

pub(crate) mod connect;
mod driven;
pub(crate) mod file;
pub(crate) mod fork;
pub(crate) mod index;
pub(crate) mod line;
