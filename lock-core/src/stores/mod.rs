//! Backends that need no store client: memory, and the migration and quorum wrappers.

pub(crate) mod memory;
pub mod migrate;
pub mod quorum;
mod sweep;
