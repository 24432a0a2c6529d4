//! Backends that need no store client: memory, and the migration wrapper.

pub(crate) mod memory;
pub mod migrate;
pub(crate) mod sweep;
