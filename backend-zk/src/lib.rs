//! ZooKeeper backend of leasehold: leases shared by all clients of one ensemble.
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
mod sys;
mod wait;

pub use backend::ZkBackend;
pub use config::{Endpoint, ZkConfig};
pub use descriptor::DESCRIPTOR;
pub use fence::{FenceError, fenced_multi};
pub use leasehold_backend_common::{ConfigError, Secret, TlsConfig};

/// The client that [`fenced_multi`] works with: the same version as this crate's.
pub use zookeeper_client;

/// The first scheme of URLs that name a store of this kind, and the profile's name.
pub const SCHEME: &str = "zk";

/// Every scheme: `zk://h1:2181,h2:2181/chroot` or `zookeeper:`, and `zks:` with TLS.
pub const SCHEMES: &[&str] = &["zk", "zookeeper", "zks"];

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
