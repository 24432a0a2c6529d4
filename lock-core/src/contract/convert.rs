//! The facet that turns a writer's grant into a reader's.

use std::fmt::Debug;

use async_trait::async_trait;

use crate::{AcquireRequest, BackendError, Claim, Grant};

/// What [`Lease::downgrade`](crate::Lease::downgrade) needs from a store.
#[async_trait]
pub trait Convert: Debug + Send + Sync {
    /// Replaces the unexpired exclusive grant `from` by the grant that `to` describes, in one atomic step. The name is never
    /// free in between, and its queue is ignored and unchanged. Returns `None`, and changes nothing, if neither owner holds
    /// the name.
    ///
    /// `to` has the same name, the same TTL and another owner. Its mode is [`Mode::Shared`](crate::Mode::Shared).
    ///
    /// # Behaviour
    /// * The new grant has the owner and holder information of `to`, and the token of `from`.
    /// * Renewals and releases of `from` no longer affect it, even if they were sent earlier.
    /// * A repeated call returns the same grant.
    /// * The first waiter should be notified, because it may be a reader.
    ///
    /// # Errors
    /// As [`acquire`](crate::LeaseBackend::acquire). If the effect is unknown, either owner may hold the name.
    ///
    /// # Cancel safety
    /// If the future is dropped, either owner may hold the name. Release `from`, and then `to`.
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, BackendError>;
}
