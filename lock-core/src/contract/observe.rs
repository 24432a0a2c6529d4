//! The facet that reads and watches several names at once, without a place in their queues.

use std::fmt::Debug;

use async_trait::async_trait;

use crate::{BackendError, Inspection, LeaseName};

/// Reads and notifications for semaphores, shared locks and observers of an election. Without this facet, the client
/// inspects one name per request, and polls.
#[async_trait]
pub trait Observe: Debug + Send + Sync {
    /// As [`inspect`](crate::LeaseBackend::inspect) of each name, in the order of `names`, in as few requests as the store
    /// allows. Each result is as recent as an `inspect` would be, but together they need not be a snapshot.
    ///
    /// # Errors
    /// As [`inspect`](crate::LeaseBackend::inspect); the effect is always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError>;

    /// Whether each of `names` is taken, for a store on which that takes fewer round trips than [`Observe::inspect_many`].
    ///
    /// # Errors
    /// As [`Observe::inspect_many`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn are_taken(&self, names: &[LeaseName]) -> Result<Vec<bool>, BackendError> {
        Ok(self.inspect_many(names).await?.iter().map(Inspection::is_taken).collect())
    }

    /// Creates a watcher of `names`. It is in no queue, delays no acquire and does not count as a waiter.
    ///
    /// # Errors
    /// As [`Observe::inspect_many`].
    ///
    /// # Cancel safety
    /// Dropping the future, or the watcher, unsubscribes.
    async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError>;
}

/// Signals that a grant of one of several names may have been released.
#[async_trait]
pub trait Watcher: Debug + Send {
    /// As [`Observe::inspect_many`] of the watched names, and arms the watcher for the grants that it returns.
    ///
    /// # Errors
    /// As [`Observe::inspect_many`].
    ///
    /// # Cancel safety
    /// If the future is dropped, call it again before [`Watcher::changed`].
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError>;

    /// Completes once a grant that the last `inspect` returned has been released, also if that was before this call. It may
    /// complete early, but not again and again without a change in the store. An expiry need not be signalled and a
    /// notification can be lost, so the caller also sets a timer.
    ///
    /// # Cancel safety
    /// Dropping the future loses no notification.
    async fn changed(&mut self);

    /// The position of a name whose release ended the last [`Watcher::changed`], if the notification told. A semaphore's waiter
    /// tries that permit first, which saves it a read. A wrong answer costs one refused attempt.
    fn released(&self) -> Option<usize> {
        None
    }
}
