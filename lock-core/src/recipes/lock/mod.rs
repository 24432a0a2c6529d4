//! Locks built on exclusive leases: one-call locking, semaphores, shared locks and several names at once.
//! They use only [`LeaseBackend`](crate::LeaseBackend) and its facets.

#[macro_use]
pub(super) mod options;

mod all;
mod detached;
mod error;
pub(super) mod limit;
mod permits;
mod shared;
mod values;

use std::time::Duration;

pub use all::{Leases, LockAll};
pub use detached::Detachable;
pub use error::{Error, InvalidLock};

use crate::engine::acquire::{Role, Waiting};
use crate::engine::unwind;
use crate::kit::limit::{Caller, Limit};
use crate::kit::names::Names;
use crate::{
    Contention, Inspection, Lease, LeaseClient, LeaseName, LeaseOver, LeaseState, LostCause, Mode, NameError,
    Released, Settings,
};
pub(super) use options::Options;

/// A lock that is not acquired yet. [`LeaseClient::lock`] creates it, and options chain on it.
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until `run` or `acquire` is awaited"]
pub struct Lock {
    pub(super) name: Result<LeaseName, NameError>,
    pub(super) options: Options,
    is_shared: bool,
    limit: Option<u32>,
    permits: Option<u32>,
    needs_first_permit: bool,
}

impl LeaseClient {
    /// An exclusive lock on `name`. An invalid name is reported when the lock is acquired.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), leasehold_core::Error> {
    /// # let client = leasehold_core::testing::TestStore::new()?.client();
    /// client.lock("reports/nightly").run(async |lease| println!("token {}", lease.token())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn lock(&self, name: impl AsRef<str>) -> Lock {
        Lock::exclusive(LeaseName::new(name), Options::new(self))
    }

    /// As [`LeaseClient::inspect`], for a name that is given as text.
    ///
    /// # Errors
    /// [`Error::Name`] or [`Error::Backend`].
    pub async fn inspect_str(&self, name: &str) -> Result<Inspection, Error> {
        Ok(self.inspect(&name.parse()?).await?)
    }
}

impl Lock {
    /// The largest [limit](Lock::limit).
    pub const LIMIT_MAX: u32 = Limit::MAX;

    pub(super) fn exclusive(name: Result<LeaseName, NameError>, options: Options) -> Self {
        Lock { name, options, is_shared: false, limit: None, permits: None, needs_first_permit: false }
    }

    option_methods!();

    /// Takes the name as a reader: concurrently with other readers, but never with an exclusive holder. Readers and writers
    /// are served in the order of their arrival, if the store has a queue.
    ///
    /// Readers that overlap have the same token, which is above the previous writer's and below the next one's. `min_hold` is
    /// not supported.
    ///
    /// The store needs [`Profile::shared`](crate::Profile::shared).
    pub fn shared(mut self) -> Self {
        self.is_shared = true;
        self
    }

    /// Takes one of `limit` permits of a semaphore. Each permit is an exclusive lease named `NAME#permit-K`, and its
    /// token orders the holders of that permit only. No permit is held beside an exclusive or a shared lock on `NAME`.
    ///
    /// Waiters are served in order. While a permit is taken or a caller waits, another limit fails with [`Error::LimitMismatch`], unless the
    /// limit was [set](LeaseClient::set_limit). The store needs fenced values.
    pub fn limit(mut self, limit: u32) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Takes `permits` permits of the [semaphore](Lock::limit) at once, or none. The lease has the name and the token of
    /// the first, and ends if any of them is lost. It does not support [`Lease::set_ttl`].
    pub fn permits(mut self, permits: u32) -> Self {
        self.permits = Some(permits);
        self
    }

    /// Waits for the first permit, which has the steps of a limit of one, also if that limit is raised. Public for the CLI.
    #[doc(hidden)]
    pub fn first_permit(self) -> Self {
        Lock { limit: Some(1), needs_first_permit: true, ..self }
    }

    /// Waits for the lock, runs `work`, and releases the lock, whatever `work` returns.
    ///
    /// If the lease is lost, `work` is dropped at its current await. [`Lease::cancelled`] fires when `work` has ended.
    ///
    /// # Errors
    /// As [`Lock::acquire`], and [`Error::Lost`] if the lease ended before the work did.
    ///
    /// # Panics
    /// A panic of `work` continues once the release has been answered or has timed out. The [lock delay](Lock::lock_delay) applies.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lock is released in the background. If `work` had started, the
    /// [lock delay](Lock::lock_delay) applies.
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run<T>(&self, work: impl AsyncFnOnce(&Lease) -> T) -> Result<T, Error> {
        Ok(run_and_release(self.acquire().await?, work).await?)
    }

    /// As [`Lock::run`], without waiting.
    ///
    /// # Errors
    /// As [`Lock::run`]; [`Error::Held`] if the lock is taken.
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn try_run<T>(&self, work: impl AsyncFnOnce(&Lease) -> T) -> Result<T, Error> {
        Ok(run_and_release(self.try_acquire().await?, work).await?)
    }

    /// Waits for the lock, also through outages and recovery delays of the store, and returns its guard.
    ///
    /// # Errors
    /// [`Error::Held`] if the [wait](Lock::wait) ends first, and at once inside a `run` whose lock this call would wait
    /// for. A try or a wait that ends in a [recovery delay](crate::BackendError::recovers_in) fails with [`Error::Backend`]
    /// instead. Invalid input is rejected before any write.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no grant.
    pub async fn acquire(&self) -> Result<Lease, Error> {
        self.acquire_observed(|_| {}).await
    }

    /// As [`Lock::acquire`], without waiting.
    ///
    /// # Errors
    /// As [`Lock::acquire`]; [`Error::Held`] if the lock is taken.
    pub async fn try_acquire(&self) -> Result<Lease, Error> {
        self.clone().wait(Duration::ZERO).acquire().await
    }

    /// As [`Lock::acquire`], and calls `observe` with the holder that it waits for.
    ///
    /// # Errors
    /// As [`Lock::acquire`].
    pub async fn acquire_observed(
        &self,
        mut observe: impl FnMut(&Contention) + Send,
    ) -> Result<Lease, Error> {
        let (name, settings) = (self.name_to_acquire()?, self.options.checked()?);
        self.acquire_within(&mut self.options.waiting().observed_by(&mut observe), &name, &settings).await
    }

    pub(super) fn name_to_acquire(&self) -> Result<LeaseName, NameError> {
        self.name.clone().and_then(|name| name.refuse_for_acquire().map(|()| name))
    }

    /// Acquires the lock in order to remove what is stored under its name, which may be one that users cannot acquire.
    pub(super) async fn acquire_for_removal(&self) -> Result<Lease, Error> {
        let (name, settings) = (self.name.clone()?, self.options.checked()?);
        self.acquire_within(&mut self.options.waiting(), &name, &settings).await
    }

    pub(super) async fn acquire_within(
        &self,
        waiting: &mut Waiting<'_>,
        name: &LeaseName,
        settings: &Settings,
    ) -> Result<Lease, Error> {
        match self.mode()? {
            Mode::Exclusive => Ok(waiting.lease(name, settings, Role::Lock).await?),
            // Boxed, so that they do not enlarge the future of an exclusive lock.
            Mode::Permit { of: limit } => {
                let (permits, needs_first) = (self.permits.unwrap_or(1), self.needs_first_permit);
                let caller = Caller { limit, permits, needs_first, is_arriving: false };
                Box::pin(permits::acquire(waiting, name, settings, caller)).await
            }
            _ => Box::pin(shared::acquire(waiting, name, settings)).await,
        }
    }

    pub(super) fn mode(&self) -> Result<Mode, InvalidLock> {
        match (self.is_shared, self.limit, self.permits) {
            (_, None, Some(_)) => Err(InvalidLock::PermitsWithoutLimit),
            (false, None, None) => Ok(Mode::Exclusive),
            (true, None, None) => Ok(Mode::Shared),
            (true, Some(_), _) => Err(InvalidLock::SharedWithLimit),
            (false, Some(limit @ 1..=Self::LIMIT_MAX), Some(permits)) if permits == 0 || permits > limit => {
                Err(InvalidLock::Permits { permits, limit })
            }
            (false, Some(of @ 1..=Self::LIMIT_MAX), _) => Ok(Mode::Permit { of }),
            (false, Some(limit), _) => Err(InvalidLock::Limit { limit }),
        }
    }
}

pub(super) fn names_of(name: &LeaseName) -> Result<Names, InvalidLock> {
    Names::new(name).ok_or(InvalidLock::NameTooLong { bytes: name.as_str().len(), max: Names::BYTES_MAX })
}

#[allow(clippy::future_not_send)] // Send whenever `work` is
pub(super) async fn run_and_release<T>(
    lease: Lease,
    work: impl AsyncFnOnce(&Lease) -> T,
) -> Result<T, LeaseOver> {
    let output = match unwind::catch(async { lease.run(work(&lease)).await }).await {
        Ok(ran) => ran.map_err(|error| error.over().clone()),
        Err(panic) => lease.release_and_resume(panic).await,
    };
    if mutant!(RunKeepsTheLock) {
        std::mem::forget(lease);
        return output;
    }
    let completed = lease.complete().await;
    output.and_then(|output| completed.map(|()| output))
}

impl Lease {
    /// Releases a lease under which no work was started, without keeping the name for its
    /// [`min_hold`](crate::Settings::min_hold). If the store does not respond, the release continues in the background.
    ///
    /// # Cancel safety
    /// As [`Lease::release`].
    pub async fn decline(self) {
        self.release_unused().await;
    }

    /// Releases the lease, and fails if it did not last until now.
    ///
    /// The lease first ends locally and renewals stop. The store then deletes the grant if this owner still has it.
    ///
    /// # Errors
    /// [`Error::Lost`] if the lease had ended, here or in the store: another holder may have run beside the work. What the
    /// store finds after the lease's deadline does not count, because the grant may have expired while the release was under way.
    ///
    /// [`Error::Backend`] if the lease had not ended here, and the store does not respond. The release then continues in the
    /// background, until the store responds or the grant expires.
    ///
    /// # Cancel safety
    /// If the future is dropped at any await, the release continues in the background.
    pub async fn release(self) -> Result<(), Error> {
        let (checked, name, token) = (self.check(), self.name().clone(), self.token());
        let (client, deadline) = (self.client.clone(), self.cell.deadline());
        // Such a grant serves its lock delay by expiring, so the store is not asked.
        let is_left_to_expire =
            !self.settings.lock_delay.is_zero() && !self.can_keep_name() && self.cell.has_unfinished_work();
        let released = self.release_grant().await;
        checked?;
        let cause = match released? {
            Released::Released => return Ok(()),
            Released::AlreadyReleased if is_left_to_expire => return Ok(()),
            _ if deadline.is_some_and(|deadline| client.now() >= deadline) => return Ok(()),
            Released::NotHeld { by: Some(holder) } => LostCause::taken(&holder),
            Released::NotHeld { by: None } | Released::AlreadyReleased => LostCause::ExpiredInStore,
        };
        Err(LeaseOver { name, token, state: LeaseState::Lost(cause) }.into())
    }

    /// Ends the work under this lease: fires [`Lease::cancelled`], releases, and reports whether the lease
    /// lasted. It is not an error if the store does not respond: the release then continues in the
    /// background.
    ///
    /// # Errors
    /// [`LeaseOver`] where [`Lease::release`] fails with [`Error::Lost`].
    ///
    /// # Cancel safety
    /// As [`Lease::release`].
    pub async fn complete(self) -> Result<(), LeaseOver> {
        self.cell.cancel();
        match self.release().await {
            Err(Error::Lost(over)) => Err(over),
            _ => Ok(()),
        }
    }
}
