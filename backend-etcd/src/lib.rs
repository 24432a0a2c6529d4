//! etcd backend of leasehold: leases shared by all clients of one etcd cluster.
//!
#![doc = include_str!("../docs.md")]

mod admin;
mod backend;
mod clean_up;
mod config;
mod conn;
mod core;
mod descriptor;
mod error;
pub mod examine;
mod fence;
#[cfg(test)]
mod golden;
mod keys;
mod last_grants;
mod lease;
mod lifecycle;
mod movable;
mod observe;
mod rights;
mod wait;

pub use backend::EtcdBackend;
pub use config::{Endpoint, EtcdConfig};
pub use descriptor::DESCRIPTOR;
pub use fence::{FenceError, fence_answer, fence_compare, fence_txn};
pub use leasehold_backend_common::{ConfigError, Secret, TlsConfig};

/// The client that carries out what [`fence_txn`] makes: the same version as this crate's.
pub use etcd_client;

/// The first scheme of URLs that name a store of this kind, and the profile's name.
pub const SCHEME: &str = "etcd";

/// Every scheme: `etcd://h1:2379,h2:2379/prefix`, and `etcds:` with TLS.
pub const SCHEMES: &[&str] = &["etcd", "etcds"];

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
