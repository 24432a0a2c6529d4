//! Waiting for a name that is held.

pub(crate) mod hub;
pub(crate) mod room;
pub(crate) mod waiter;
