//! Creates clients. It joins `engine`, `recipes` and `stores`, which the engine does not import.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use crate::engine::clean_up::Step;
use crate::recipes::clean_up::step::step;
use crate::stores::guard::safeguard;
use crate::stores::guard::seal::is_migrating;
use crate::{BackendError, LeaseBackend, LeaseClient, Watchdog};

const CLEAN_UP: Step = |client, position, pace, occasion| {
    step(client, position, pace, occasion, |store| is_migrating(store).boxed()).boxed()
};

impl LeaseClient {
    /// Creates a client for `backend`. `watchdog` renews its leases.
    ///
    /// It uses `backend` as it is. For a store that may take part in a migration, use [`LeaseClient::open`].
    pub fn new(backend: impl LeaseBackend, watchdog: &Watchdog) -> Self {
        Self::with_backend(Arc::new(backend), watchdog)
    }

    /// As [`LeaseClient::new`], for a shared backend.
    pub fn with_backend(backend: Arc<dyn LeaseBackend>, watchdog: &Watchdog) -> Self {
        Self::with_default_timeout(backend, watchdog, Self::OPERATION_TIMEOUT)
    }

    /// As [`LeaseClient::with_backend`], with an upper bound for each store operation, however many requests it takes.
    pub fn with_operation_timeout(
        backend: Arc<dyn LeaseBackend>,
        watchdog: &Watchdog,
        timeout: Duration,
    ) -> Self {
        Self::build(backend, watchdog, timeout, true, Some(CLEAN_UP))
    }

    /// As [`LeaseClient::with_backend`], with `timeout` in place of [`LeaseClient::OPERATION_TIMEOUT`].
    pub fn with_default_timeout(
        backend: Arc<dyn LeaseBackend>,
        watchdog: &Watchdog,
        timeout: Duration,
    ) -> Self {
        Self::build(backend, watchdog, timeout, false, Some(CLEAN_UP))
    }

    /// Creates a client for `backend` with the checks that a client from a URL has: it refuses to acquire in the target of an
    /// unfinished migration, and is granted no token in an epoch below `min_epoch`. Pass 0 until `leasehold migrate finish`
    /// or `leasehold epoch raise` prints another value.
    ///
    /// # Errors
    /// As [`safeguard`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn open(
        backend: impl LeaseBackend,
        watchdog: &Watchdog,
        min_epoch: u64,
    ) -> Result<Self, BackendError> {
        let backend = safeguard(Arc::new(backend), min_epoch, &watchdog.context()).await?;
        Ok(Self::with_backend(backend, watchdog))
    }
}
