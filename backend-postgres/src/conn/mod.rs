//! Connections to the servers. Nothing here depends on the store, on leases or on waiting.

pub(crate) mod abandoned;
pub(crate) mod connector;
pub(crate) mod hosts;
pub(crate) mod identity;
pub(crate) mod login;
pub(crate) mod pool;
pub(crate) mod server;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod survey;
pub(crate) mod tls;
