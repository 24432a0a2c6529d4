//! Waiting for a name that is held.

pub(crate) mod hub;
pub(crate) mod waiter;
