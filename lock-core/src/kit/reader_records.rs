//! Removes the fenced values that readers leave behind: their notes, and the records of 0.1.6's groups.

use futures_util::TryStreamExt;

use super::fence::high_water_mark;
use super::kinds::{RecordKind, Removal};
use crate::{BackendError, LeaseBackend, LeaseName};

/// Removes the fenced values that readers have left in `store`, for the names that are free in `locks`, of which `store` is a
/// part. Returns their number.
///
/// # Errors
/// The first error of either store. What was removed until then stays removed.
pub async fn forget_all_ended(
    store: &dyn LeaseBackend,
    locks: &dyn LeaseBackend,
) -> Result<u64, BackendError> {
    let facets = store.facets();
    let (Some(_), Some(movable)) = (facets.admin, facets.movable) else { return Ok(0) };
    let (mut records, mut forgotten) = (movable.fenced_names(), 0);
    while let Some(record) = records.try_next().await? {
        forgotten += u64::from(forget_if_ended(store, locks, &record).await?);
    }
    Ok(forgotten)
}

/// As [`forget_all_ended`], for one record of any kind. Later readers write under a larger token, which the removal compares.
pub(crate) async fn forget_if_ended(
    store: &dyn LeaseBackend,
    locks: &dyn LeaseBackend,
    record: &LeaseName,
) -> Result<bool, BackendError> {
    let (facets, name) = (store.facets(), RecordKind::lock_of(record, Removal::WithReaders));
    let (Some(admin), Some(values), Some(name)) = (facets.admin, facets.fenced, name) else {
        return Ok(false);
    };
    let mark = high_water_mark(values, record).await?;
    let has_ended = !locks.inspect(&name).await?.is_taken() || mutant!(LiveReadersAreForgotten);
    Ok(has_ended && admin.forget_fenced(record, mark).await?)
}
