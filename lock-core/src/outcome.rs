//! What an acquire gives: a lease, somebody else's name, or an error.

use std::time::Duration;

use crate::{BackendError, Contention, Lease, LeaseName, SettingsError, Token};

/// What one try gives. Being refused is a value, not an error.
#[derive(Debug)]
#[must_use = "a granted lease is released when it is dropped"]
pub enum TryAcquire {
    /// The lease.
    Granted(Lease),
    /// Somebody else has it.
    Held(Contention),
}

/// How long to wait for a name that somebody else holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Until it is granted, through outages of the store too: it is asked again until it answers, or for
    /// [`Settings::outage_limit`](crate::Settings::outage_limit).
    Forever,
    /// So long, and not independent of the store's answer: up to the operation timeout more.
    AtMost(Duration),
}

/// Why nothing was acquired. Whatever the store may have granted is being taken back.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum AcquireError {
    /// The settings contradict themselves; nothing was sent.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The store did not answer, or refused the question.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The wait is over.
    #[error("{name:?} is {} after {waited:?}: nothing was acquired", .seen.describe())]
    TimedOut {
        /// The name.
        name: LeaseName,
        /// How long was waited.
        waited: Duration,
        /// Who was seen holding it last.
        seen: Box<Contention>,
    },
    /// The grant came so late that its time was over. It is being taken back.
    #[error(
        "{name:?} was granted, but the store took {took:?} of its ttl of {ttl:?} to respond, so it is \
         released. Use a longer ttl or a faster store"
    )]
    GrantedTooLate {
        /// The name.
        name: LeaseName,
        /// How long the answer took.
        took: Duration,
        /// The granted ttl.
        ttl: Duration,
    },
    /// The store granted a token that is not larger than one seen before, twice: it has lost data.
    #[error(
        "{name:?} was granted with fencing token {granted}, but {seen} was seen before: the store has lost data (restored, wiped, failed over?). Nothing was acquired; raise its epoch (leasehold epoch raise)"
    )]
    TokenRegression {
        /// The name.
        name: LeaseName,
        /// The token that came.
        granted: Token,
        /// The larger or equal one seen before.
        seen: Token,
    },
    /// The client was shut down.
    #[error("this client was shut down: nothing was acquired")]
    Closed,
}

crate::debug_as_display!(AcquireError);

impl AcquireError {
    /// The backend's error, where there is one.
    pub fn backend(&self) -> Option<&BackendError> {
        match self {
            AcquireError::Backend(e) => Some(e),
            _ => None,
        }
    }
}
