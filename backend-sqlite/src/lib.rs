//! SQLite backend of leasehold: leases in a local file, among the processes of one machine.
//!
#![doc = include_str!("../docs.md")]

mod admin;
mod audit;
mod backend;
mod config;
mod conn;
mod core;
mod descriptor;
mod error;
pub mod examine;
mod fence;
mod last_grants;
mod lease;
mod schema;
mod sys;
mod wait;

pub use crate::core::Counters;
pub use backend::SqliteBackend;
pub use config::{SchemaMode, SqliteConfig};
pub use descriptor::DESCRIPTOR;
pub use fence::{FenceError, fence, fenced_put, prepare_fence};
pub use leasehold_backend_common::ConfigError;

/// The client whose connection [`fence()`] takes: the same version as this crate's, for a transaction of your own.
pub use sqlx;

/// The scheme of URLs that name a store of this kind: `sqlite:///var/lib/app/leases.db`.
pub const SCHEME: &str = "sqlite";

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
