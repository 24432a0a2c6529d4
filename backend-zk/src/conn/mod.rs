//! Connections to the servers. Nothing here depends on the store, on leases or on waiting.

pub(crate) mod acl;
mod deletes;
pub(crate) mod fork;
pub(crate) mod link;
pub(crate) mod login;
#[cfg(target_os = "linux")]
mod nodelay;
pub(crate) mod pool;
pub(crate) mod reads;
pub(crate) mod relay;
pub(crate) mod servers;
pub(crate) mod session;
