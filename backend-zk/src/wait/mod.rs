//! Waiting for a name that is held.

pub(crate) mod waiter;
pub(crate) mod watcher;
