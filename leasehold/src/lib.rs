//! Leases with fencing tokens that mean the same on every store.
//!
//! A **lease** is a name that one owner holds until a deadline, unless it is renewed. One watchdog
//! keeps it alive, the holder stops *before* the store can give the name away, and every grant has a
//! **fencing token** by which the resource itself refuses whoever comes late.
//!
//! ```
//! #[tokio::main]
//! async fn main() -> Result<(), leasehold::Error> {
//!     let client = leasehold::client("memory://docs").await?; // or "redis://localhost", …
//!     client.lock("reports/nightly").run(async |lease| println!("token {}", lease.token())).await
//! }
//! ```
//!
//! [`Lock::run`] waits for the lock, stops the work if the lease is lost, and releases. See also [`Lock::shared`],
//! [`Lock::limit`], [`Lock::once_per`], [`LockAll`] and [`Election`].
//!
//! | URL | store | feature |
//! |---|---|---|
//! | `memory://name` | this process, for all who name it | always there |
//! | `sqlite:///abs/path.db`, `sqlite://rel.db`, `sqlite:rel.db` | a local file | `sqlite` (on by default) |
//! | `postgres://role@host:5432/database`, `postgresql://`, several hosts with commas between | a PostgreSQL database | `postgres` |
//! | `redis://host:6379/0`, `rediss://host` (TLS), `redis+unix:///run/redis.sock`, `valkey://`, `valkeys://` | a Redis or Valkey server | `redis` |
//! | `redis+sentinel://h1,h2,h3/primary/0`, `rediss+sentinel:` (TLS) | the Redis or Valkey primary that Sentinels watch | `redis` |
//! | `redis+cluster://h1,h2,h3`, `rediss+cluster:` (TLS) | a Redis or Valkey cluster | `redis` |
//! | `etcd://h1:2379,h2:2379/prefix`, `etcds://` (TLS) | an etcd cluster | `etcd` (needs `protoc` to build) |
//! | `zk://h1:2181,h2:2181/root`, `zookeeper://`, `zks://` (TLS) | a ZooKeeper ensemble | `zk` |
//! | `migrate:?id=ID&from=URL&to=URL` | clients that [move](migrate) from one store to another | always there |
//! | `redis+quorum://a,b,c`, `quorum:?node=URL&node=URL&node=URL` (each percent-encoded) | a [quorum](QuorumBackend) of independent stores | always there |
//!
//! Connection strings of other clients (libpq, JDBC, Npgsql, StackExchange.Redis, …) are
//! [converted](StoreUrl::canonical).
//!
//! `?demand=fifo,survives_failover` refuses a store that lacks what the program needs ([`Demand`]).
//! `?min_epoch=N` keeps tokens rising when a store loses its data after its epoch was raised ([`raise_epoch`]).
//!
//! Everything of [`leasehold_core`] is re-exported here. Stores of third parties join through
//! [`Registry::builder`].
//!
//! # What can go wrong, and where it is handled
//! * A typing error in scheme or parameter: a typed error with "did you mean", before any I/O.
//! * The URL holds a password: [`StoreUrl`] shows only what is on an allow-list, and no error
//!   repeats the text of a URL.
//! * The watchdog cannot start: [`OpenError::Watchdog`]; without it nothing can be held safely, so
//!   nothing is acquired.

#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod blocking;
mod demand;
mod epoch;
mod error;
mod facts;
mod fenced_file;
#[cfg(feature = "history")]
pub mod history;
mod migrating;
mod pasted;
mod registry;
mod serialized;
mod stores;
mod url;
mod voting;

use std::sync::Arc;

pub use leasehold_backend_common::did_you_mean;
pub use leasehold_core::*;
#[cfg(feature = "etcd")]
pub use leasehold_etcd as etcd;
#[cfg(feature = "postgres")]
pub use leasehold_postgres as postgres;
#[cfg(feature = "redis")]
pub use leasehold_redis as redis;
#[cfg(feature = "sqlite")]
pub use leasehold_sqlite as sqlite;
#[cfg(feature = "zk")]
pub use leasehold_zk as zk;

pub use demand::Demand;
pub use epoch::raise_epoch;
pub use error::{ConnectError, OpenError, RegistryError};
pub use facts::{StoreFacts, diagnoses, stores};
pub use fenced_file::{FencedFile, FencedFileError};
pub use migrating::MigrationUrl;
pub use registry::{Connecting, Registry, RegistryBuilder};
pub use url::{StoreUrl, UrlError};

/// Connects to the store that `url` names, for the leases that `watchdog` keeps.
///
/// # Errors
/// [`ConnectError`]: a wrong URL before any I/O, or what the backend answers.
///
/// # Cancel safety
/// Dropping the future abandons the connection; no lease exists yet.
pub async fn connect(url: &str, watchdog: &Watchdog) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    Registry::default().connect(url, watchdog).await
}

/// A client of the store that `url` names, on the process-wide watchdog.
///
/// # Errors
/// [`OpenError`].
///
/// # Cancel safety
/// As [`connect`].
pub async fn client(url: &str) -> Result<LeaseClient, OpenError> {
    let watchdog = Watchdog::global()?;
    let backend = connect(url, &watchdog).await?;
    Ok(LeaseClient::with_backend(backend, &watchdog))
}

/// The examples of the top page are compiled and run as documentation tests.
#[cfg(doctest)]
#[doc = include_str!(concat!("../", env!("CARGO_PKG_README")))]
struct TopPage;

/// The same for the manual. Its pages are symlinks, which `cargo package` replaces with copies.
#[cfg(doctest)]
#[doc = include_str!("../manual/library")]
struct Library;

#[cfg(doctest)]
#[doc = include_str!("../manual/writing-a-backend")]
struct WritingABackend;

#[cfg(doctest)]
#[doc = include_str!("../manual/testing")]
struct Testing;

#[cfg(doctest)]
#[doc = include_str!("../manual/fencing")]
struct Fencing;

#[cfg(doctest)]
#[doc = include_str!("../manual/steps")]
struct LongJobs;

#[cfg(doctest)]
#[doc = include_str!("../manual/supervision")]
struct TakingALeaseBack;

#[cfg(doctest)]
#[doc = include_str!("../manual/primitives")]
struct Primitives;
