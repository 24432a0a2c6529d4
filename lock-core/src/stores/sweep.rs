//! The clean-up of a store that consists of others.

use crate::contract::sweep::{SweepPage, SweepRequest};
use crate::{BackendError, LeaseBackend};

/// [`Sweep::remove_free_names`](crate::backend::Sweep::remove_free_names) for a store that wraps `parts`: one page of one
/// part, in turns. A cursor is a part's index and that part's own cursor.
///
/// # Errors
/// None so far: a part that fails is skipped.
///
/// # Cancel safety
/// If the future is dropped, some records may be gone. No lease is touched.
pub async fn remove_free_names(
    parts: &[&dyn LeaseBackend],
    request: &SweepRequest,
) -> Result<SweepPage<u64>, BackendError> {
    let (index, cursor) = request.cursor.split_once(':').unwrap_or_default();
    let index: usize = index.parse().unwrap_or(0);
    let request = SweepRequest { cursor: cursor.to_owned(), ..request.clone() };
    let page = match parts.get(index).and_then(|part| part.facets().sweep) {
        // A part that is down must not keep the others from their turns.
        Some(sweep) => sweep.remove_free_names(&request).await.unwrap_or_default(),
        None => SweepPage::default(),
    };
    let next = match page.next {
        Some(cursor) => Some(format!("{index}:{cursor}")),
        None => (index + 1 < parts.len()).then(|| format!("{}:", index + 1)),
    };
    Ok(SweepPage { next, ..page })
}
