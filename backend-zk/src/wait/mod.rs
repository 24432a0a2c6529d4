//! Waiting for a name that is held.

pub(crate) mod waiter;
