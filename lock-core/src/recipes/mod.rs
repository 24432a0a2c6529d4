//! What is built on exclusive leases and fenced values: locks, revocation, step logs and supervision.

pub(crate) mod lock;
pub(crate) mod revoke;
pub(crate) mod steps;
pub(crate) mod supervise;
