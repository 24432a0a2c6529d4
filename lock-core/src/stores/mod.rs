//! What needs no store client: the memory backend, and the guard that clients put around a store.

pub mod guard;
pub(crate) mod memory;
pub(crate) mod sweep;
