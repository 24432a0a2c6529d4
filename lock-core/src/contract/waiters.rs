//! The facet that shows who waits for a name.

use std::fmt::Debug;
use std::time::Duration;

use async_trait::async_trait;

use crate::{BackendError, HoldMode, LeaseName};

/// Shows a store's queues. Mutual exclusion never depends on it.
#[async_trait]
pub trait ListWaiters: Debug + Send + Sync {
    /// The first [`WaiterView::LISTED_MAX`] live entries of the queue of `name`, in order. `None` if this store has no queue
    /// after all, as with the tables of an earlier release.
    ///
    /// # Errors
    /// As [`inspect`](crate::LeaseBackend::inspect); the effect is always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn waiters(&self, name: &LeaseName) -> Result<Option<Vec<WaiterView>>, BackendError>;
}

/// A waiting client as others see it. A client of an earlier release has only a mode, and so may any in its first two seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaiterView {
    /// How it wants to hold the name.
    pub mode: HoldMode,
    /// The first 128 bytes of its label.
    pub label: Option<String>,
    /// Its host.
    pub host: Option<String>,
    /// Its process ID.
    pub pid: Option<u32>,
    /// The time since it joined the queue, by its wall clock and the reader's. For display only.
    pub waited: Option<Duration>,
}

impl WaiterView {
    /// The most waiters that are shown for one queue.
    pub const LISTED_MAX: usize = 50;
}
