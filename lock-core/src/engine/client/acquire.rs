//! The client's own ways to acquire. Like every lock, they enter [`Waiting`].

use crate::engine::acquire::{Role, Waiting};
use crate::{AcquireError, Contention, Lease, LeaseClient, LeaseName, Settings, TryAcquire, Wait};

impl LeaseClient {
    /// Acquires the name unless somebody holds it. A request that fails is repeated under the same owner, within the
    /// operation timeout, the TTL and any [`Settings::outage_limit`]. If this client has just dropped a guard of the name, that
    /// release comes first, with a timeout of its own.
    ///
    /// A held name also returns `Ok`, so match on the result. [`Lock::try_acquire`](crate::Lock::try_acquire)
    /// returns an error instead.
    ///
    /// # Errors
    /// [`AcquireError`]. If the store granted the name despite the error, the grant is released within the
    /// operation timeout.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no grant (I7, `cancel/dropped_at_every_poll_leaves_nothing`).
    pub async fn try_acquire(
        &self,
        name: &LeaseName,
        settings: &Settings,
    ) -> Result<TryAcquire, AcquireError> {
        name.refuse_for_acquire()?;
        Waiting::new(self, settings, None).acquire(name, settings, Role::Lock).await
    }

    /// Waits until the name is granted or the wait times out.
    ///
    /// ```
    /// use std::time::Duration;
    /// use leasehold_core::{LeaseClient, MemoryBackend, Settings, Wait, Watchdog};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let watchdog = Watchdog::start()?;
    /// let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    /// let name = "deploy".parse()?;
    /// let lease = client.acquire(&name, &Settings::new(), Wait::AtMost(Duration::from_secs(60))).await?;
    /// let answer = lease.run(async { 6 * 7 }).await?; // stopped if the lease is lost
    /// lease.release().await?;
    /// # assert_eq!(answer, 42);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Order
    /// Tasks of one client that wait for one name are served first come, first served. Only the first contends in the
    /// store, and the next starts when that task's lease ends. Between processes, the store's
    /// [`Order`](crate::Profile::order) decides.
    ///
    /// Where clients may wait [outside the store's queue](crate::Profile::has_unqueued_waiters), a client that
    /// reacquires a name at once first pauses for 2% of the time that it held the name, and 100 ms at most (on a store
    /// that is polled: 10%, and 250 ms).
    ///
    /// # Outages
    /// If the store does not respond or [refuses connections](crate::BackendError::is_outage), the client retries until the
    /// wait times out or the outage has lasted for [`Settings::outage_limit`]. The backoff grows to 5 s. An error that a
    /// retry cannot fix (a missing permission for the name, an invalid setting, a corrupt record) ends the wait at once.
    ///
    /// # Errors
    /// [`AcquireError`]. A wait that times out returns [`AcquireError::TimedOut`] if the name is held, and
    /// the store's error during an outage.
    ///
    /// # Cancel safety
    /// As [`LeaseClient::try_acquire`]. The caller loses its position in the queue.
    pub async fn acquire(
        &self,
        name: &LeaseName,
        settings: &Settings,
        wait: Wait,
    ) -> Result<Lease, AcquireError> {
        name.refuse_for_acquire()?;
        Waiting::new(self, settings, Some(wait)).lease(name, settings, Role::Lock).await
    }

    /// As [`LeaseClient::acquire`], and calls `observe` after every refusal, for example to show the user who
    /// holds the name. A client that has just waited for the same name queues at once, and asks only after 0.5 s.
    ///
    /// # Errors
    /// As [`LeaseClient::acquire`].
    pub async fn acquire_observed(
        &self,
        name: &LeaseName,
        settings: &Settings,
        wait: Wait,
        mut observe: impl FnMut(&Contention) + Send,
    ) -> Result<Lease, AcquireError> {
        name.refuse_for_acquire()?;
        let mut waiting = Waiting::new(self, settings, Some(wait)).observed_by(&mut observe);
        waiting.lease(name, settings, Role::Lock).await
    }
}
