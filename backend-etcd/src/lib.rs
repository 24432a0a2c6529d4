//! etcd backend of leasehold: leases among all who reach one etcd cluster.
//!
#![doc = include_str!("../docs.md")]

mod acquire;
mod admin;
mod adopt;
mod backend;
mod batch;
mod chunk;
mod combine;
mod config;
mod core;
mod date;
mod env;
mod error;
pub mod examine;
mod fence;
mod foreign;
#[cfg(test)]
mod golden;
mod janitor;
mod keys;
mod line;
mod link;
mod look;
mod members;
mod movable;
mod places;
mod proxy;
mod record;
mod release;
mod renew;
mod rights;
mod runtimes;
mod table;
mod tokens;
mod version;
mod waiter;

pub use backend::EtcdBackend;
pub use config::{Endpoint, EtcdConfig};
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
