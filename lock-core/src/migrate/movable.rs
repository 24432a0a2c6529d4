//! What a migration asks of a store.
//!
//! Every store refuses a grant when its epoch has no token left above the floor of all names, in the same atomic step as
//! the grant. So a store is sealed by raising that floor to the last token of an epoch, and reopened by raising it into
//! a later one. A client that never heard of migrations is refused as well. Renewals and releases go on.
//!
//! Floors only rise. A seal or a reopening that arrives late therefore changes nothing.

use std::fmt::Debug;

use async_trait::async_trait;

use super::decide::Stage;
use super::record::{Part, Place};
use crate::{BackendError, LeaseBackend, LeaseName, Token};

/// What a migration asks of its stores beyond leases, names and fenced values. A facet of backends.
///
/// # Contract
/// After [`raise_floor`](crate::LeaseAdmin::raise_floor) of all names to the last token of an epoch, acquires fail with
/// [`TokenRegression`](crate::ErrorKind::TokenRegression), until the floor is raised into a later epoch.
#[async_trait]
pub trait Movable: Debug + Send + Sync {
    /// The highest epoch of any token that the store has granted, and of any floor. Read from the store, never cached.
    ///
    /// # Errors
    /// As [`LeaseBackend::inspect`]; the effect is always none.
    ///
    /// # Cancel safety
    /// Dropped, nothing remains.
    async fn epoch(&self) -> Result<u64, BackendError>;

    /// The names under which a fencing mark or fenced values are kept, in any order.
    ///
    /// # Errors
    /// As [`LeaseBackend::inspect`]; the effect is always none.
    ///
    /// # Cancel safety
    /// Dropped, nothing remains.
    async fn fenced_names(&self) -> Result<Vec<LeaseName>, BackendError>;
}

/// Whether a migration has sealed `store`. Raising its epoch would reopen it, beside the store that the fleet moved to.
///
/// # Errors
/// As [`LeaseBackend::inspect`]; the effect is always none.
///
/// # Cancel safety
/// Dropped, nothing remains.
pub async fn is_sealed(store: &dyn LeaseBackend) -> Result<bool, BackendError> {
    let facets = store.facets();
    let (Some(values), Some(_)) = (facets.fenced, facets.movable) else { return Ok(false) };
    let record = Place { store: values, backend: store.profile().name, part: Part::Out }.read().await?;
    Ok(record.is_some_and(|record| matches!(record.stage, Stage::Sealed | Stage::Target)))
}

/// Whether raising the floor of all names to `floor` seals a store that is in `epoch`, or reopens it. For stores that
/// make tokens of a base and a counter of their own: they replace the base then, which they otherwise only lift.
pub fn moves_seal(epoch: u64, is_sealed: bool, floor: Token) -> bool {
    if floor.native() == Token::NATIVE_MAX {
        floor.epoch() >= epoch
    } else {
        is_sealed && floor.epoch() > epoch
    }
}
