//! PostgreSQL backend of leasehold: leases shared by all clients of one database.
//!
#![doc = include_str!("../docs.md")]

mod admin;
mod audit;
mod backend;
mod config;
mod conn;
mod convert;
mod core;
mod descriptor;
mod error;
pub mod examine;
mod fence;
mod fragments;
mod from_sqlx;
mod last_grants;
mod lease;
mod lifecycle;
mod member;
mod movable;
mod schema;
mod statements;
mod sweep;
mod sys;
mod wait;
pub mod xact;

pub use crate::core::Counters;
pub use backend::PostgresBackend;
pub use config::{Host, Mode, Namespace, Pooler, PostgresConfig, SchemaMode, SslMode};
pub use descriptor::DESCRIPTOR;
pub use fence::{Fence, FenceError};
pub use schema::{rights_sql, schema_sql};

pub use leasehold_backend_common::{ConfigError, Secret, TlsConfig};
/// The client that [`Fence`] works with, in the version that it takes.
pub use sqlx;

/// The first scheme of URLs that name a store of this kind, and the profile's name.
pub const SCHEME: &str = "postgres";

/// Every scheme: `postgres://role@host:5432/database`, and the other spelling of it.
pub const SCHEMES: &[&str] = &["postgres", "postgresql"];

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
