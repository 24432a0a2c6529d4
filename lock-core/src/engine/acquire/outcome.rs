//! What an acquire gives: a lease, somebody else's name, or an error.

use std::time::Duration;

use crate::{BackendError, Contention, Lease, LeaseName, SettingsError, Token};

/// The result of one attempt. Contention is not an error.
#[derive(Debug)]
#[must_use = "a granted lease is released when it is dropped"]
pub enum TryAcquire {
    /// The lease.
    Granted(Lease),
    /// Another owner holds the name.
    Held(Contention),
}

/// How long to wait for a held name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Wait until the name is granted. During a store outage, retry until the store responds or
    /// [`Settings::outage_limit`](crate::Settings::outage_limit) is reached.
    Forever,
    /// Wait for this long. A slow response from the store can add up to the operation timeout.
    AtMost(Duration),
}

/// An error from acquiring a lease. Any grant that the store may have made is released in the background.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum AcquireError {
    /// The name [cannot be acquired](LeaseName::refuse_for_acquire). Nothing was sent.
    #[error(transparent)]
    Name(#[from] crate::NameError),
    /// The settings conflict with each other. Nothing was sent.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The store did not respond, or rejected the request.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The wait timed out.
    #[error("{name:?} is {} after {waited:?}: nothing was acquired", .seen.describe())]
    TimedOut {
        /// The name.
        name: LeaseName,
        /// How long the call waited.
        waited: Duration,
        /// The holder that was seen last.
        seen: Box<Contention>,
    },
    /// The grant had expired by the time it arrived. It is released in the background. A wait first tries three more times.
    #[error(
        "{name:?} was granted, but the store took {took:?} of its ttl of {ttl:?} to respond, so it is \
         released. Use a longer ttl or a faster store"
    )]
    GrantedTooLate {
        /// The name.
        name: LeaseName,
        /// How long the response took.
        took: Duration,
        /// The granted TTL.
        ttl: Duration,
    },
    /// The store twice granted a token that is not larger than an earlier one, so it has lost data.
    #[error(
        "{name:?} was granted with fencing token {granted}, but {seen} was seen before: the store has lost data (restored, wiped, failed over?). Nothing was acquired; raise its epoch (leasehold epoch raise)"
    )]
    TokenRegression {
        /// The name.
        name: LeaseName,
        /// The granted token.
        granted: Token,
        /// The earlier token, which is larger or equal.
        seen: Token,
    },
    /// The client was shut down.
    #[error("this client was shut down: nothing was acquired")]
    Closed,
}

crate::debug_as_display!(AcquireError);

impl AcquireError {
    /// See [`BackendError::for_lock`].
    pub(super) fn for_lock(self, name: &LeaseName) -> Self {
        match self {
            AcquireError::Backend(error) => error.for_lock(name).in_op("acquire").into(),
            AcquireError::GrantedTooLate { took, ttl, .. } => {
                AcquireError::GrantedTooLate { name: name.clone(), took, ttl }
            }
            other => other,
        }
    }

    /// The backend's error, if any.
    pub fn backend(&self) -> Option<&BackendError> {
        match self {
            AcquireError::Backend(e) => Some(e),
            _ => None,
        }
    }
}
