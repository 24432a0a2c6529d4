//! Waiting for a name that is held.

pub(crate) mod listener;
pub(crate) mod waiter;
