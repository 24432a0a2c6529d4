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
//! It is the same client on the same watchdog, which renews on threads of its own: a program that computes for minutes loses
//! no lease. Nobody can stop a thread from outside, so the work looks at its lease between its steps
//! ([`check`](crate::Lease::check), [`permit`](crate::Lease::permit)), or has itself told by
//! [`Settings::on_overrun`](crate::Settings::on_overrun) and [`Lease::wait_lost`].
//!
//! # What can go wrong, and where it is handled
//! * A call is made from inside an async runtime: it would block everybody there, and panics. Use
//!   [`leasehold::LeaseClient`](crate::LeaseClient).
//! * The calling thread is blocked, or does not call for hours: connections are driven by the watchdog's I/O thread.

use std::ops::Deref;
use std::time::Duration;

use leasehold_core::{
    AcquireError, BackendError, Contention, Inspection, LeaseName, LeaseOver, Released, RenewError, Settings,
    StepError, Token, Wait, Watchdog,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use crate::OpenError;

mod lock;

pub use lock::Lock;

/// A client of the store that `url` names, on the process-wide watchdog.
///
/// # Errors
/// [`OpenError`].
///
/// # Panics
/// Inside an async runtime, as every call of this module.
pub fn client(url: &str) -> Result<LeaseClient, OpenError> {
    let watchdog = Watchdog::global()?;
    let io = watchdog.context().io().clone();
    let backend = io.block_on(crate::connect(url, &watchdog))?;
    Ok(LeaseClient::new(crate::LeaseClient::with_backend(backend, &watchdog), &watchdog))
}

/// Acquires leases from one store. Clones share everything.
#[derive(Clone, Debug)]
pub struct LeaseClient {
    client: crate::LeaseClient,
    io: Handle,
}

/// What one try gives. Being refused is a value, not an error.
#[derive(Debug)]
#[must_use = "a granted lease is released when it is dropped"]
pub enum TryAcquire {
    /// The lease.
    Granted(Lease),
    /// Somebody else has it.
    Held(Contention),
}

impl LeaseClient {
    /// A blocking client beside an async one; `watchdog` is the one that `client` was made with.
    pub fn new(client: crate::LeaseClient, watchdog: &Watchdog) -> Self {
        LeaseClient { client, io: watchdog.context().io().clone() }
    }

    /// One try, without waiting: at most the operation timeout.
    ///
    /// # Errors
    /// As [`leasehold::LeaseClient::try_acquire`](crate::LeaseClient::try_acquire).
    pub fn try_acquire(&self, name: &LeaseName, settings: &Settings) -> Result<TryAcquire, AcquireError> {
        Ok(match self.io.block_on(self.client.try_acquire(name, settings))? {
            crate::TryAcquire::Granted(lease) => TryAcquire::Granted(self.guard(lease)),
            crate::TryAcquire::Held(seen) => TryAcquire::Held(seen),
        })
    }

    /// Waits until the name is granted, or the wait is over.
    ///
    /// # Errors
    /// As [`leasehold::LeaseClient::acquire`](crate::LeaseClient::acquire).
    pub fn acquire(&self, name: &LeaseName, settings: &Settings, wait: Wait) -> Result<Lease, AcquireError> {
        self.io.block_on(self.client.acquire(name, settings, wait)).map(|lease| self.guard(lease))
    }

    /// The name as the store holds it now.
    ///
    /// # Errors
    /// The backend's, or a timeout.
    pub fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.io.block_on(self.client.inspect(name))
    }

    /// Takes no more acquires, waits at most `limit` for the clean-ups under way, and closes the store. Returns how many
    /// clean-ups were left. A program that drops a lease just before it ends calls this, or the name stays taken for its
    /// ttl.
    pub fn shutdown(&self, limit: Duration) -> usize {
        self.io.block_on(self.client.shutdown(limit))
    }

    fn guard(&self, lease: crate::Lease) -> Lease {
        Lease { lease, io: self.io.clone() }
    }
}

/// A held lease. Everything that needs no answer of the store is that of [`leasehold::Lease`](crate::Lease):
/// [`check`](crate::Lease::check), [`permit`](crate::Lease::permit), [`token`](crate::Lease::token) and more.
#[derive(Debug)]
#[must_use = "a lease is released when it is dropped"]
pub struct Lease {
    lease: crate::Lease,
    io: Handle,
}

impl Deref for Lease {
    type Target = crate::Lease;

    fn deref(&self) -> &crate::Lease {
        &self.lease
    }
}

impl Lease {
    /// Gives the lease back and tells the outcome.
    ///
    /// # Errors
    /// As [`leasehold::Lease::release`](crate::Lease::release).
    pub fn release(self) -> Result<Released, BackendError> {
        self.io.block_on(self.lease.release())
    }

    /// Renews now, whatever the watchdog does.
    ///
    /// # Errors
    /// As [`leasehold::Lease::renew`](crate::Lease::renew).
    pub fn renew(&self) -> Result<(), RenewError> {
        self.io.block_on(self.lease.renew())
    }

    /// Changes the ttl.
    ///
    /// # Errors
    /// As [`leasehold::Lease::set_ttl`](crate::Lease::set_ttl).
    pub fn set_ttl(&self, ttl: Duration) -> Result<(), RenewError> {
        self.io.block_on(self.lease.set_ttl(ttl))
    }

    /// Blocks until the lease is lost or reaches a limit: for a thread that stops the work of others. None when it is
    /// still held after `limit`.
    pub fn wait_lost(&self, limit: Duration) -> Option<LeaseOver> {
        self.io.block_on(async { tokio::time::timeout(limit, self.lease.lost()).await.ok() })
    }

    /// Opens the log of `job`, to do it in steps that the next holder of this name does not do again.
    ///
    /// # Errors
    /// As [`leasehold::Lease::steps`](crate::Lease::steps).
    pub fn steps(&self, job: &str) -> Result<Steps<'_>, StepError> {
        Ok(Steps { steps: self.io.block_on(self.lease.steps(job))?, io: &self.io })
    }
}

/// The steps of a job that works under a lease. See [`leasehold::Steps`](crate::Steps).
#[derive(Debug)]
pub struct Steps<'a> {
    steps: crate::Steps<'a>,
    io: &'a Handle,
}

impl Steps<'_> {
    /// Does the step `key` by `work`, or hands out its result if it is done already. `work` gets the fencing token for the
    /// resource; nobody stops it when the lease is over, and its result is not recorded then.
    ///
    /// # Errors
    /// As [`leasehold::Steps::step`](crate::Steps::step).
    pub fn step<T, E>(&mut self, key: &str, work: impl FnOnce(Token) -> Result<T, E>) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<StepError>,
    {
        if let Some(done) = self.io.block_on(self.steps.begin(key))? {
            return Ok(done);
        }
        // Outside of the runtime: it may make calls of this module itself.
        let output = work(self.steps.token())?;
        self.io.block_on(self.steps.done(key, &output))?;
        Ok(output)
    }

    /// Ends the job: its log is deleted.
    ///
    /// # Errors
    /// As [`leasehold::Steps::finish`](crate::Steps::finish).
    pub fn finish(self) -> Result<(), StepError> {
        self.io.block_on(self.steps.finish())
    }
}
