//! The facet that a migration needs from its stores.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::stream::BoxStream;

use crate::{BackendError, HolderView, LeaseBackend, LeaseName};

/// Names that are read from a store as they are needed: see [`Movable::fenced_names`].
pub type NameStream<'a> = BoxStream<'a, Result<LeaseName, BackendError>>;

/// What a migration needs from its stores beyond leases, names and fenced values. A facet of backends.
///
/// # Contract
/// After [`raise_floor`](crate::LeaseAdmin::raise_floor) of all names to the last token of an epoch, acquires
/// fail with [`TokenRegression`](crate::ErrorKind::TokenRegression), until the floor is raised into a later
/// epoch. The new floor may take effect one name at a time. However, a name that was refused once is refused
/// to all clients from then on, and a grant that got past the seal is shown by every later
/// [`inspect`](LeaseBackend::inspect): clients lock such a name in the target alone.
#[async_trait]
pub trait Movable: Debug + Send + Sync {
    /// The highest epoch of any token that the store has granted, and of any floor. Read from the store, never cached.
    ///
    /// # Errors
    /// As [`LeaseBackend::inspect`]; the effect is always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn epoch(&self) -> Result<u64, BackendError>;

    /// The names that have a high-water mark or fenced values, in any order. A name that exists for the whole
    /// scan appears at least once. The store is read one page at a time if its protocol allows that.
    ///
    /// # Errors
    /// As [`LeaseBackend::inspect`]; the effect is always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    fn fenced_names(&self) -> NameStream<'_>;

    /// Whether the store has a trace of any grant, even a released one. The default knows of none.
    ///
    /// # Errors
    /// As [`LeaseBackend::inspect`]; the effect is always none.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    async fn has_granted(&self) -> Result<bool, BackendError> {
        Ok(false)
    }

    /// The store behind the check that [`guard_target`](crate::backend::guard::guard_target) adds. A wrapper passes it on, and a
    /// store keeps the default.
    fn unguarded(&self) -> Option<Arc<dyn LeaseBackend>> {
        None
    }
}

/// The holder metadata in which a migration's target keeps the token that the source granted.
pub const TOKEN_KEY: &str = "leasehold:token";

/// The holder metadata that marks the copy of a detached lease in the target. It has the original's fingerprint.
pub const ORIGINAL_KEY: &str = "leasehold:original";

/// The holder metadata of a detached lease that was acquired through a migration URL.
pub const PREPARED_KEY: &str = "leasehold:prepared";

/// The holder metadata that marks a reader that a migration can move. It has the reader's fingerprint.
pub const READER_KEY: &str = "leasehold:reader";

/// A holder in the target with the token that it was granted.
pub fn unmarked_holder(mut holder: HolderView) -> HolderView {
    if let Some(token) = holder.info.take_note(TOKEN_KEY).and_then(|token| token.parse().ok()) {
        holder.token = token;
    }
    if let Some(fingerprint) = holder.info.take_note(ORIGINAL_KEY) {
        holder.fingerprint = fingerprint;
    }
    holder.info.take_note(PREPARED_KEY);
    holder
}
