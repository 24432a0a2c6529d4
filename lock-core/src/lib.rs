//! The store-independent core of leasehold.
//!
//! A **lease** is a named lock that expires unless its holder renews it. This crate contains the
//! [`LeaseBackend`] trait that stores implement, the [`Watchdog`] that renews and ends leases, the
//! [`LeaseClient`] and [`Lease`] guard that applications use, and an in-memory backend. It depends on no
//! store client, and starts only the watchdog's two threads.
//!
//! ```
//! use leasehold_core::{LeaseClient, MemoryBackend, Settings, TryAcquire, Watchdog};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let watchdog = Watchdog::start()?;
//! let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
//! let name = "reports/nightly".parse()?;
//! match client.try_acquire(&name, &Settings::new()).await? {
//!     TryAcquire::Granted(lease) => {
//!         let token = lease.token(); // hand it to the resource with every write
//!         lease.check()?; // stop when this fails
//!         lease.release().await?;
//! #       let _ = token;
//!     }
//!     TryAcquire::Held(contention) => println!("busy for {:?}", contention.remaining),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! | Term | Meaning |
//! |---|---|
//! | lease | a named lock that expires unless it is renewed |
//! | holder, owner ID | the client that has the lease; 128 random bits that identify one acquisition |
//! | grant | one successful acquisition of a name, with an owner and a token |
//! | TTL | how long the store keeps a grant without a renewal |
//! | renew | reset a grant's expiry in the store |
//! | release, revoke, expire | a lease is released by its holder, revoked by another client, or expires by the store's clock |
//! | fencing token | a number that increases with every grant, so that a resource can reject stale writes |
//! | lost | the lease ended against its holder's will: stop the work |
//!
//! [`invariants`] lists the guarantees by ID.

/// Whether a [`mutant::Mutant`] is active. Without `--cfg leasehold_mutants`, this is the constant `false`.
#[cfg(leasehold_mutants)]
#[doc(hidden)]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::mutant::is_planted($crate::mutant::Mutant::$name)
    };
}

/// The constant `false`: this build has no mutants.
#[cfg(not(leasehold_mutants))]
#[doc(hidden)]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::no_mutant()
    };
}

/// A function instead of a literal, so that lints do not treat a mutant's condition as constant.
#[cfg(not(leasehold_mutants))]
#[doc(hidden)]
#[inline(always)]
pub const fn no_mutant() -> bool {
    false
}

mod audit;
mod backend;
mod blocking;
mod cell;
mod client;
mod clock;
mod context;
pub mod deadline;
mod deprecated;
mod error;
pub mod events;
mod examine;
mod fence;
mod handover;
mod holder;
pub mod invariants;
mod lease;
mod lock;
mod measured;
mod memory;
pub mod metrics;
pub mod migrate;
#[cfg(leasehold_mutants)]
#[doc(hidden)]
pub mod mutant;
mod name;
mod outcome;
mod owner;
mod profile;
mod pursuit;
mod queue;
pub mod quorum;
mod record;
mod request;
mod revoke;
mod rng;
mod serialized;
mod settings;
mod state;
mod steps;
mod supervise;
mod sync;
mod sys;
pub mod testing;
mod time;
mod timers;
mod token;
mod token_marks;
mod wait_queue;
mod waiter;
mod wakeups;
mod watchdog;
mod work;

pub use async_trait::async_trait;
pub use tokio_util::sync::CancellationToken;

pub use audit::{AUDIT_RECORDS_MAX, AuditLog};
pub use backend::{
    FENCED_KEY_BYTES_MAX, FENCED_VALUE_BYTES_MAX, Facets, Fenced, FencedStore, FencedValue, ForceRelease,
    LeaseAdmin, LeaseBackend, Page, Stale, Waiter, refuse_fenced,
};
pub use blocking::Blocking;
pub use client::LeaseClient;
pub use clock::{Alarm, Clock, ManualClock, SystemClock};
pub use context::BackendContext;
#[allow(deprecated)]
pub use deprecated::SuspendDetector;
pub use error::{BackendError, Effect, ErrorKind};
pub use examine::{Diagnosis, Examine, Finding, Severity};
pub use fence::FencePost;
pub use holder::{HolderInfo, HolderInfoError};
pub use lease::{Lease, RenewError};
#[cfg(feature = "calendar")]
pub use lock::Zone;
pub use lock::{
    CalendarUnit, Election, Error, FinishedPeriod, InvalidLock, Leases, Lock, LockAll, OncePer, Period,
    Schedule,
};
pub use memory::MemoryBackend;
pub use migrate::MigratingBackend;
pub use name::{LeaseName, NameError};
pub use outcome::{AcquireError, TryAcquire, Wait};
pub use owner::OwnerId;
pub use profile::{Declared, Durability, Expiry, Order, Profile, TokenSource, TtlChange, WaitMode};
pub use quorum::QuorumBackend;
pub use record::{NoRecord, Record, Write};
pub use request::{
    AcquireRequest, Admission, Attempt, Claim, Contention, Grant, HolderView, Inspection, LostCause, Mode,
    OtherHolder, ReleaseRequest, Released, RenewAnswer, Renewal, Revoke,
};
pub use revoke::{PendingRevoke, RevokeError, RevokeRequest, RevokeRequested, RevokeStanding, Revokes};
pub use settings::{Plan, Settings, SettingsError};
pub use state::{EndReason, LeaseOver, LeaseState};
pub use steps::{StepError, StepLog, Steps};
pub use supervise::{Complaint, Happening, Health, Notice, Rule, RuleError, Supervisor};
pub use time::BootTime;
pub use timers::Sleep;
pub use token::{Token, TokenError};
pub use wait_queue::{QueueEntries, QueueEntry, WaitQueue, queue_ticket};
pub use waiter::PollWaiter;
pub use wakeups::{Wakeup, Wakeups};
#[doc(hidden)]
pub use watchdog::Driven;
pub use watchdog::{Watchdog, WatchdogError, WatchdogStats};
pub use work::{Permit, RunError};
