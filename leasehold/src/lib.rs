//! Distributed locks with fencing tokens, with the same semantics on every store.
//!
//! A **lease** is a named lock that expires unless its holder renews it. A watchdog renews it in the
//! background, and ends it for the holder *before* the store can grant the name again. Every grant has a
//! **fencing token**, which lets the protected resource reject writes from a former holder.
//!
//! ```
//! #[tokio::main]
//! async fn main() -> Result<(), leasehold::Error> {
//!     let client = leasehold::client("memory://docs").await?; // or "redis://localhost", …
//!     client.lock("reports/nightly").run(async |lease| println!("token {}", lease.token())).await
//! }
//! ```
//!
//! # What an application needs
//!
//! | Item | Use |
//! |---|---|
//! | [`client`], [`LeaseClient`] | Connects to a store. Create one client, and clone it. |
//! | [`Lock`] | Waits for a name, runs your work, stops it if the lease is lost, and releases the lease. A lock can also be [shared](Lock::shared), a [semaphore](Lock::limit), or run [once per period](Lock::once_per). |
//! | [`Lease`], [`Token`] | A lock that is held, and its fencing token. |
//! | [`Election`] | Elects one leader among several processes. |
//! | [`LockAll`] | Locks several names at once. |
//! | [`Error`] | The error that these return. |
//! | [`blocking`] | The same API without an async runtime. |
//! | [`testing`] | An in-memory store with a manual clock and fault injection, for your tests. |
//!
//! The manual in the repository's `docs` folder has guides, beginning with `docs/guides/rust.md`.
//!
//! # Stores
//!
//! The URL selects the store.
//!
//! | URL | Store | Feature |
//! |---|---|---|
//! | `memory://name` | in memory, shared within the process by name | always available |
//! | `sqlite:///abs/path.db`, `sqlite://rel.db`, `sqlite:rel.db` | a local file | `sqlite` (on by default) |
//! | `postgres://role@host:5432/database`, `postgresql://`, optionally with comma-separated hosts | a PostgreSQL database | `postgres` |
//! | `mysql://user@host:3306/database`, `mariadb://` | a MySQL or MariaDB database | `mysql` |
//! | `mongodb://user@h1,h2/database`, `mongodb+srv://user@name/database` | a MongoDB server or replica set | `mongodb` |
//! | `redis://host:6379/0`, `rediss://host` (TLS), `redis+unix:///run/redis.sock`, `valkey://`, `valkeys://` | a Redis or Valkey server | `redis` |
//! | `redis+sentinel://h1,h2,h3/primary/0`, `rediss+sentinel:` (TLS) | the Redis or Valkey primary that Sentinels watch | `redis` |
//! | `redis+cluster://h1,h2,h3`, `rediss+cluster:` (TLS) | a Redis or Valkey cluster | `redis` |
//! | `etcd://h1:2379,h2:2379/prefix`, `etcds://` (TLS) | an etcd cluster | `etcd` (needs `protoc` to build) |
//! | `zk://h1:2181,h2:2181/root`, `zookeeper://`, `zks://` (TLS) | a ZooKeeper ensemble | `zk` |
//! | `k8s://NAMESPACE` | Kubernetes Leases | `kubernetes` (the program also chooses a version feature of k8s-openapi) |
//! | `s3://BUCKET/PREFIX` | objects in an S3 bucket; experimental | `s3` |
//! | `az://CONTAINER/PREFIX` | blobs in Azure Blob Storage; experimental | `azure` |
//! | `migrate:?id=ID&from=URL&to=URL` | clients that [move](migrate) from one store to another | always available |
//! | `redis+quorum://a,b,c`, `quorum:?node=URL&node=URL&node=URL` (each percent-encoded) | a [quorum](QuorumBackend) of independent stores | always available |
//!
//! Connection strings of other clients (libpq, JDBC, Npgsql, StackExchange.Redis, …) are
//! [converted](StoreUrl::canonical).
//!
//! `?demand=fifo,survives_failover` rejects a store that lacks a required property ([`Demand`]).
//! `?min_epoch=N` keeps tokens increasing when a store loses its data after its epoch was raised
//! ([`raise_epoch`]).
//!
//! # Everything else
//!
//! Most applications need none of these items. The crate re-exports many of them from [`leasehold_core`].
//!
//! | Purpose | Items |
//! |---|---|
//! | Tuning a lease | [`Settings`], [`Plan`], [`Wait`] |
//! | Watching your own lease | [`LeaseState`], [`LeaseOver`], [`LostCause`], [`RunError`] |
//! | Fencing a resource | [`FencedFile`], [`FencePost`], [`Stale`], and the fences in each store's module |
//! | Periodic and resumable jobs | [`OncePer`], [`Period`], [`CalendarUnit`], [`Steps`] |
//! | Inspecting and revoking leases | [`Holders`], [`RevokeRequest`], [`Revokes`], [`Supervisor`] |
//! | Monitoring | [`metrics`], [`events`], and the module `history` with the feature of that name |
//! | URLs and connections | [`StoreUrl`], [`Registry`], [`connect`], [`Watchdog`] |
//! | Operating a store | [`migrate`], [`quorum`], [`raise_epoch`] |
//! | Writing a backend | [`backend`], and a [`descriptor`] for [`RegistryBuilder::store`] |
//!
//! # Errors when connecting
//!
//! * A typo in the scheme or a parameter gives a typed error with a suggestion, before any I/O.
//! * A password in the URL is not printed: [`StoreUrl`] displays only allow-listed parts, and no error quotes
//!   the URL.
//! * If the watchdog cannot start, the call fails with [`OpenError::Watchdog`], because no lease is safe
//!   without it.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod absent;
pub mod blocking;
mod catalog;
mod demand;
mod epoch;
mod error;
mod facts;
mod fenced_file;
#[cfg(feature = "history")]
pub mod history;
mod memory;
mod migrating;
mod pasted;
mod registry;
mod serialized;
mod stores;
mod sys;
mod url;
mod voting;

use std::sync::Arc;

pub use leasehold_backend_common::{descriptor, did_you_mean};
#[cfg(feature = "calendar")]
#[doc(no_inline)]
pub use leasehold_core::Zone;
#[doc(no_inline)]
pub use leasehold_core::{
    AcquireError, BackendError, CalendarUnit, CancellationToken, Complaint, Contention, Detachable, Effect,
    EndReason, ErrorKind, FencePost, FinishedPeriod, FormerHolder, GarbageReport, Happening, Health,
    HoldMode, Holder, HolderInfo, HolderInfoError, HolderView, Holders, Inspection, InvalidLock, LeaseName,
    LeaseOver, LeaseState, Leases, LostCause, MemoryBackend, NameError, Notice, OtherHolder, PendingRevoke,
    PendingWrite, Period, PeriodOffset, PeriodStatus, PeriodWarning, Permit, Plan, Released, RenewError,
    RevokeError, RevokeRequest, RevokeRequested, RevokeStanding, Revokes, Rule, RuleError, RunError,
    Schedule, Settings, SettingsError, Stale, StepError, StepLog, Steps, Supervisor, TokenError, TryAcquire,
    Wait, WaiterView, Watchdog, WatchdogError, WatchdogStats, WriteKind, current_thread_runtime, deadline,
    events, invariants, is_users_key, metrics, testing,
};
// Applications meet these too. All other items for backend authors are only in `backend`.
#[doc(no_inline)]
pub use leasehold_core::backend::{
    BackendContext, BootTime, Durability, Fenced, FencedStore, FencedValue, LeaseAdmin, LeaseBackend, Mode,
    Observe, Profile,
};
#[doc(hidden)]
pub use leasehold_core::fork;
// Only these get a page here, so that the list stays short.
#[cfg(feature = "azure")]
pub use leasehold_azure as azure;
pub use leasehold_core::{
    Election, Error, Lease, LeaseClient, Lock, LockAll, OncePer, Token, backend, fork_count,
};
#[cfg(feature = "etcd-no-provider")]
pub use leasehold_etcd as etcd;
#[cfg(feature = "kubernetes-no-provider")]
pub use leasehold_kubernetes as kubernetes;
pub use leasehold_migrate as migrate;
pub use leasehold_migrate::MigratingBackend;
#[cfg(feature = "mongodb")]
pub use leasehold_mongodb as mongodb;
#[cfg(feature = "mysql")]
pub use leasehold_mysql as mysql;
#[cfg(feature = "postgres-no-provider")]
pub use leasehold_postgres as postgres;
pub use leasehold_quorum as quorum;
pub use leasehold_quorum::QuorumBackend;
#[cfg(feature = "redis-no-provider")]
pub use leasehold_redis as redis;
#[cfg(feature = "s3-no-provider")]
pub use leasehold_s3 as s3;
#[cfg(feature = "sqlite")]
pub use leasehold_sqlite as sqlite;
#[cfg(feature = "zk-no-provider")]
pub use leasehold_zk as zk;

pub use demand::Demand;
pub use epoch::raise_epoch;
pub use error::{ConnectError, OpenError, RegistryError};
pub use facts::{StoreFacts, diagnoses, stores};
pub use fenced_file::{FencedFile, FencedFileError, Replacement};
pub use migrating::MigrationUrl;
pub use registry::{Connecting, Registry, RegistryBuilder};
pub use url::{StoreUrl, UrlError};

/// Connects to the store at `url`, for use with `watchdog`.
///
/// # Errors
/// [`ConnectError`] for an invalid URL, before any I/O, or with the backend's error.
///
/// # Cancel safety
/// Dropping the future abandons the connection; no lease exists yet.
pub async fn connect(url: &str, watchdog: &Watchdog) -> Result<Arc<dyn LeaseBackend>, ConnectError> {
    Registry::default().connect(url, watchdog).await
}

/// Creates a client for the store at `url`, using the process-wide watchdog.
///
/// # Errors
/// [`OpenError`].
///
/// # Cancel safety
/// As [`connect`].
pub async fn client(url: &str) -> Result<LeaseClient, OpenError> {
    Registry::default().client(url).await
}

/// The examples of the top page are compiled and run as documentation tests.
#[cfg(doctest)]
#[doc = include_str!(concat!("../", env!("CARGO_PKG_README")))]
struct TopPage;

/// The same for the manual. Its pages are symlinks, which `cargo package` replaces with copies.
#[cfg(doctest)]
#[doc = include_str!("../manual/extending/writing-a-backend")]
struct WritingABackendPage;

#[cfg(doctest)]
#[doc = include_str!("../manual/guides/rust")]
struct RustPage;

#[cfg(doctest)]
#[doc = include_str!("../manual/guides/semaphores")]
struct SemaphoresPage;

#[cfg(doctest)]
#[doc = include_str!("../manual/guides/steps")]
struct StepsPage;

#[cfg(doctest)]
#[doc = include_str!("../manual/guides/testing")]
struct TestingPage;

#[cfg(doctest)]
#[doc = include_str!("../manual/operations/revocation")]
struct RevocationPage;

#[cfg(doctest)]
#[doc = include_str!("../manual/reference/fences")]
struct FencesPage;

#[cfg(doctest)]
#[doc = include_str!("../manual/reference/lock-kinds")]
struct LockKindsPage;

#[cfg(doctest)]
#[doc = include_str!("../manual/reference/periods")]
struct PeriodsPage;

#[cfg(doctest)]
#[doc = include_str!("../manual/reference/rust-api")]
struct RustApiPage;
