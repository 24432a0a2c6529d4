//! The store-independent core of leasehold.
//!
//! A **lease** is a named lock that expires unless its holder renews it. This crate contains the
//! [`LeaseBackend`] trait that stores implement, the [`Watchdog`] that renews and ends leases, the
//! [`LeaseClient`] and [`Lease`] guard that applications use, and an in-memory backend. It depends on no
//! store client, and starts only the watchdog's two threads.
//!
//! ```
//! use leasehold_core::{LeaseClient, MemoryBackend, Watchdog};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let watchdog = Watchdog::start()?;
//! let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
//! client.lock("reports/nightly").run(async |lease| println!("token {}", lease.token())).await?;
//! # Ok(())
//! # }
//! ```
//!
//! An application needs few types:
//!
//! | Type | Use |
//! |---|---|
//! | [`LeaseClient`] | one store; it creates locks |
//! | [`Lock`], [`LockAll`], [`Election`], [`OncePer`] | wait, run work and release |
//! | [`Lease`], [`Token`] | a held lock and its fencing token |
//! | [`Error`] | what these return |
//!
//! Everything for backend authors is in [`backend`].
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

pub mod backend;
mod contract;
mod engine;
mod kit;
#[cfg(leasehold_mutants)]
#[doc(hidden)]
pub mod mutant;
mod open;
mod recipes;
mod stores;
pub mod testing;
mod types;

// Releases had these at the root. New items for backend authors are only in `backend`.
#[doc(no_inline)]
pub use backend::{
    AUDIT_RECORDS_MAX, AcquireRequest, Admission, Alarm, Attempt, AuditLog, BackendContext, Blocking,
    BootTime, Claim, Clock, Convert, Declared, Diagnosis, Durability, Examine, Expiry, FENCED_KEY_BYTES_MAX,
    FENCED_VALUE_BYTES_MAX, Facets, Fenced, FencedStore, FencedValue, Finding, ForceRelease, Grant,
    LeaseAdmin, LeaseBackend, ManualClock, Mode, NoRecord, Observe, Order, OwnerId, Page, Permits,
    PollWaiter, Profile, QueueEntries, QueueEntry, ReaderList, Record, ReleaseRequest, RenewAnswer, Renewal,
    Revoke, Semaphore, Severity, Sleep, SystemClock, Thoroughness, TokenSource, TtlChange, Verification,
    WaitMode, WaitQueue, Waiter, Wakeup, Wakeups, Watcher, Write, async_trait, queue_ticket, refuse_fenced,
};
pub use contract::backend::Stale;
pub use contract::request::{Contention, HolderView, Inspection, LostCause, OtherHolder, Released};
pub use contract::waiters::WaiterView;
pub use engine::acquire::outcome::{AcquireError, TryAcquire, Wait};
pub use engine::client::LeaseClient;
pub use engine::lease::{Lease, RenewError};
pub use engine::metrics;
pub use engine::settings::{Plan, Settings, SettingsError};
pub use engine::state::{EndReason, LeaseOver, LeaseState};
pub use engine::watchdog::{Watchdog, WatchdogError, WatchdogStats, current_thread_runtime};
pub use engine::work::{Permit, RunError};
pub use kit::events;
pub use kit::fence::FencePost;
pub use recipes::clean_up::GarbageReport;
pub use recipes::election::Election;
pub use recipes::holders::{Holder, Holders};
pub use recipes::lock::{Detachable, Error, InvalidLock, Leases, Lock, LockAll};
#[cfg(feature = "calendar")]
pub use recipes::periodic::Zone;
pub use recipes::periodic::{
    CalendarUnit, FinishedPeriod, FormerHolder, OncePer, Period, PeriodOffset, PeriodStatus, PeriodWarning,
    Schedule,
};
pub use recipes::revoke::{
    PendingRevoke, RevokeError, RevokeRequest, RevokeRequested, RevokeStanding, Revokes,
};
pub use recipes::steps::{StepError, StepLog, Steps, is_users_key};
pub use recipes::supervise::{Complaint, Happening, Health, Notice, Rule, RuleError, Supervisor};
pub use stores::memory::MemoryBackend;
pub use tokio_util::sync::CancellationToken;
pub use types::error::{BackendError, Effect, ErrorKind};
#[doc(hidden)]
pub use types::fork;
pub use types::fork::fork_count;
pub use types::hold_mode::HoldMode;
pub use types::holder::{HolderInfo, HolderInfoError};
pub use types::name::{LeaseName, NameError};
pub use types::pending::{PendingWrite, WriteKind};
pub use types::token::{Token, TokenError};
pub use types::{deadline, invariants};
