//! The clean-up of a store that consists of others.

use crate::contract::sweep::{SweepPage, SweepRequest};
use crate::{BackendError, LeaseBackend};

/// One page of the free names of `parts`, which take turns. A cursor is a part's index and that part's own cursor.
pub(super) async fn remove_free_names(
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
