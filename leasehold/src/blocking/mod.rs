//! Leases for programs without an async runtime.
//!
//! ```
//! # fn main() -> Result<(), leasehold::Error> {
//! let client = leasehold::blocking::client("memory://blocking")?;
//! client.lock("reports/nightly").run(|lease| println!("token {}", lease.token()))?;
//! # Ok(())
//! # }
//! ```
//!
//! This module wraps the async client and uses the same watchdog. The watchdog renews on its own threads, so
//! a program that computes for minutes keeps its leases. A thread cannot be stopped from outside: the work
//! must test its lease between steps ([`check`](crate::Lease::check), [`permit`](crate::Lease::permit)), or
//! get a notification from [`Settings::on_overrun`](crate::Settings::on_overrun) or [`Lease::wait_lost`].
//!
//! # Failure modes
//! * A call from inside an async runtime panics, because it would block the runtime's other tasks. Use
//!   [`leasehold::LeaseClient`](crate::LeaseClient) there.
//! * The calling thread may block, or make no call for hours: the watchdog's I/O thread drives the
//!   connections.

use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    AcquireError, BackendContext, BackendError, Contention, Inspection, LeaseName, LeaseOver, PendingWrite,
    RenewError, Settings, StepError, Token, Wait, Watchdog,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::OpenError;

/// The builder methods that every lock has, and further ones, forwarded to the async type in `$field`.
macro_rules! options {
    ($lock:ident.$field:ident $(: $($name:ident($($argument:ident: $type:ty)?)),+)?) => {
        options!(@each $lock.$field:
            ttl(ttl: std::time::Duration),
            max_hold(max_hold: std::time::Duration),
            min_hold(min_hold: std::time::Duration),
            lock_delay(delay: std::time::Duration),
            progress_every(every: std::time::Duration),
            wait(wait: std::time::Duration),
            label(label: impl Into<String>),
            meta(key: impl Into<String>, value: impl Into<String>),
            settings(settings: crate::Settings)
            $($(, $name($($argument: $type)?))+)?
        );
    };
    (@each $lock:ident.$field:ident: $($name:ident($($argument:ident: $type:ty),*)),+) => {$(
        #[doc = concat!("See [the async method](crate::", stringify!($lock), "::", stringify!($name), ").")]
        pub fn $name(self $(, $argument: $type)*) -> Self {
            $lock { $field: self.$field.$name($($argument),*), ..self }
        }
    )+};
}

mod all;
mod election;
mod lock;
mod once;

pub use all::{Leases, LockAll};
pub use election::Election;
pub use lock::Lock;
pub use once::OncePer;

/// Creates a client for the store at `url`, using the process-wide watchdog.
///
/// # Errors
/// [`OpenError`].
///
/// # Panics
/// Panics inside an async runtime, like every call in this module.
pub fn client(url: &str) -> Result<LeaseClient, OpenError> {
    client_with(&crate::Registry::default(), url)
}

/// As [`client`], with the stores of `registry`.
///
/// # Errors
/// [`OpenError`].
///
/// # Panics
/// As [`client`].
pub fn client_with(registry: &crate::Registry, url: &str) -> Result<LeaseClient, OpenError> {
    let watchdog = Watchdog::global()?;
    let client = watchdog.context().io().block_on(registry.client(url))?;
    Ok(LeaseClient::new(client, &watchdog))
}

/// Blocks on the watchdog's runtime.
#[derive(Clone, Debug)]
struct Io(Arc<BackendContext>);

impl Io {
    fn block_on<F: Future>(&self, call: F) -> F::Output {
        if !self.0.is_inherited() {
            return self.0.io().block_on(call);
        }
        // Entering the parent's runtime takes one of its locks. The call only has to report the fork.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("it needs neither threads nor descriptors").block_on(call)
    }
}

/// Acquires leases from one store. Clones share all state.
#[derive(Clone, Debug)]
pub struct LeaseClient {
    client: crate::LeaseClient,
    io: Io,
}

/// The result of one attempt. Contention is not an error.
#[derive(Debug)]
#[must_use = "a granted lease is released when it is dropped"]
pub enum TryAcquire {
    /// The lease.
    Granted(Lease),
    /// Another owner holds the name.
    Held(Contention),
}

impl LeaseClient {
    /// Wraps an async client. `watchdog` must be the one that `client` was created with.
    pub fn new(client: crate::LeaseClient, watchdog: &Watchdog) -> Self {
        LeaseClient { client, io: Io(Arc::new(watchdog.context())) }
    }

    /// Acquires the name unless somebody holds it. Takes at most the operation timeout.
    ///
    /// # Errors
    /// As [`leasehold::LeaseClient::try_acquire`](crate::LeaseClient::try_acquire).
    pub fn try_acquire(&self, name: &LeaseName, settings: &Settings) -> Result<TryAcquire, AcquireError> {
        Ok(match self.io.block_on(self.client.try_acquire(name, settings))? {
            crate::TryAcquire::Granted(lease) => TryAcquire::Granted(self.guard(lease)),
            crate::TryAcquire::Held(seen) => TryAcquire::Held(seen),
        })
    }

    /// Waits until the name is granted or the wait times out.
    ///
    /// # Errors
    /// As [`leasehold::LeaseClient::acquire`](crate::LeaseClient::acquire).
    pub fn acquire(&self, name: &LeaseName, settings: &Settings, wait: Wait) -> Result<Lease, AcquireError> {
        self.io.block_on(self.client.acquire(name, settings, wait)).map(|lease| self.guard(lease))
    }

    /// Reads the current state of a name.
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    pub fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.io.block_on(self.client.inspect(name))
    }

    /// As [`LeaseClient::inspect`], for a name that is given as text.
    ///
    /// # Errors
    /// As [`leasehold::LeaseClient::inspect_str`](crate::LeaseClient::inspect_str).
    pub fn inspect_str(&self, name: &str) -> Result<Inspection, crate::Error> {
        self.io.block_on(self.client.inspect_str(name))
    }

    /// The clients that wait for a name. See [the async method](crate::LeaseClient::waiters).
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    pub fn waiters(&self, name: &LeaseName) -> Result<Option<Vec<crate::WaiterView>>, BackendError> {
        self.io.block_on(self.client.waiters(name))
    }

    /// The writes that the store has not acknowledged yet, oldest first.
    pub fn pending_writes(&self) -> Vec<PendingWrite> {
        self.client.pending_writes()
    }

    /// Waits for the pending writes that are worth delaying an exit, and returns those that remain. See
    /// [the async method](crate::LeaseClient::flush).
    pub fn flush(&self, limit: Duration) -> Vec<PendingWrite> {
        self.io.block_on(self.client.flush(limit))
    }

    /// Rejects new acquires, waits at most `limit` for the pending writes, and closes the store. Returns the
    /// number of unfinished ones. Call this if the program drops a lease just before it exits; otherwise
    /// the name stays taken until its TTL expires.
    pub fn shutdown(&self, limit: Duration) -> usize {
        self.io.block_on(self.client.shutdown(limit))
    }

    fn guard(&self, lease: crate::Lease) -> Lease {
        Lease { lease, io: self.io.clone() }
    }
}

/// A held lease. Methods that do not contact the store come from [`leasehold::Lease`](crate::Lease):
/// [`check`](crate::Lease::check), [`permit`](crate::Lease::permit), [`token`](crate::Lease::token) and
/// others.
#[derive(Debug)]
#[must_use = "a lease is released when it is dropped"]
pub struct Lease {
    lease: crate::Lease,
    io: Io,
}

impl Deref for Lease {
    type Target = crate::Lease;

    fn deref(&self) -> &crate::Lease {
        &self.lease
    }
}

impl Lease {
    /// Calls `work`, and returns the lease with its output. After a panic, it releases the lease first.
    fn work<T>(self, work: impl FnOnce(&Lease) -> T) -> (Self, T) {
        match catch_unwind(AssertUnwindSafe(|| self.in_scope(|| work(&self)))) {
            Ok(output) => (self, output),
            Err(panic) => self.io.block_on(self.lease.release_and_resume(panic)),
        }
    }

    /// Releases the lease, and fails if it did not last until now.
    ///
    /// # Errors
    /// As [`leasehold::Lease::release`](crate::Lease::release).
    pub fn release(self) -> Result<(), crate::Error> {
        self.io.block_on(self.lease.release())
    }

    /// As [`Lease::release`], but it is no error if the store does not respond.
    ///
    /// # Errors
    /// As [`leasehold::Lease::complete`](crate::Lease::complete).
    pub fn complete(self) -> Result<(), LeaseOver> {
        self.io.block_on(self.lease.complete())
    }

    /// Renews the lease now, independently of the watchdog.
    ///
    /// # Errors
    /// As [`leasehold::Lease::renew`](crate::Lease::renew).
    pub fn renew(&self) -> Result<(), RenewError> {
        self.io.block_on(self.lease.renew())
    }

    /// Changes the TTL.
    ///
    /// # Errors
    /// As [`leasehold::Lease::set_ttl`](crate::Lease::set_ttl).
    pub fn set_ttl(&self, ttl: Duration) -> Result<(), RenewError> {
        self.io.block_on(self.lease.set_ttl(ttl))
    }

    /// Blocks until the lease is lost or reaches a limit, for example in a thread that stops the workers.
    /// Returns `None` if the lease is still held after `limit`.
    pub fn wait_lost(&self, limit: Duration) -> Option<LeaseOver> {
        self.io.block_on(async { tokio::time::timeout(limit, self.lease.lost()).await.ok() })
    }

    /// Opens the step log of `job`. The next holder of this name skips the steps that it records as done.
    ///
    /// # Errors
    /// As [`leasehold::Lease::steps`](crate::Lease::steps).
    pub fn steps(&self, job: &str) -> Result<Steps<'_>, StepError> {
        Ok(Steps { steps: self.io.block_on(self.lease.steps(job))?, lease: self })
    }
}

/// The steps of a job that works under a lease. See [`leasehold::Steps`](crate::Steps).
#[derive(Debug)]
pub struct Steps<'a> {
    steps: crate::Steps<'a>,
    lease: &'a Lease,
}

impl Steps<'_> {
    /// Runs `work` as step `key`, or returns the recorded result if the step is already done. `work` receives
    /// the fencing token for the resource. If the lease ends, `work` is not interrupted, but its result is
    /// not recorded.
    ///
    /// # Errors
    /// As [`leasehold::Steps::step`](crate::Steps::step).
    pub fn step<T, E>(&mut self, key: &str, work: impl FnOnce(Token) -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<StepError>,
    {
        if let Some(done) = self.lease.io.block_on(self.steps.begin(key))? {
            return Ok(done);
        }
        // Outside of the runtime: it may make calls of this module itself.
        let output = self.lease.in_scope(|| work(self.steps.token()))?;
        self.lease.io.block_on(self.steps.done(key, &output))?;
        Ok(output)
    }

    /// Finishes the job and deletes its log.
    ///
    /// # Errors
    /// As [`leasehold::Steps::finish`](crate::Steps::finish).
    pub fn finish(self) -> Result<(), StepError> {
        self.lease.io.block_on(self.steps.finish())
    }
}
