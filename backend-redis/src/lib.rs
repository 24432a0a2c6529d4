//! Redis and Valkey backend of leasehold: leases shared by all clients of one server.
//!
#![doc = include_str!("../docs.md")]

mod admin;
mod backend;
mod cluster;
mod config;
mod confirm;
mod conn;
mod core;
mod descriptor;
mod error;
pub mod examine;
mod fence;
mod from_client;
#[cfg(test)]
mod golden;
mod keys;
mod lease;
mod listing;
mod recovery;
mod rights;
mod tickets;
mod wait;

pub use crate::core::Counters;
pub use backend::RedisBackend;
pub use config::{Address, Protocol, RedisConfig};
pub use descriptor::DESCRIPTOR;
pub use fence::{FENCE_PRELUDE, fence_script, fence_token, mark_key, stale};
pub use leasehold_backend_common::{ConfigError, Secret, TlsConfig};

/// The client that [`fence_script`]'s result is run with: the same version as this crate's, for a script of your own.
pub use redis;

/// The first scheme of URLs that name a store of this kind, and the profile's name.
pub const SCHEME: &str = "redis";

/// Every scheme: `redis://host:6379/0`, `rediss://host` with TLS, `redis+unix:///run/redis.sock`, and the same for
/// Valkey; for both `redis+sentinel://host,host,host/primary` and `redis+cluster://host,host,host`, which begin with
/// `rediss+` where they speak TLS.
pub const SCHEMES: &[&str] = &[
    "redis",
    "rediss",
    "redis+unix",
    "redis+sentinel",
    "rediss+sentinel",
    "redis+cluster",
    "rediss+cluster",
    "valkey",
    "valkeys",
];

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
