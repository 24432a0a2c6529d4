//! Which quorum a node belongs to.
//!
//! A founder writes a random id to every node before it makes them members. Several clients may found at once, and
//! some may die halfway, so a node has a set of ids: two members belong to the same quorum if they share one. A node
//! that is readmitted receives the ids of the others. A node without ids is not judged.

use super::fenced::values_of;
use super::view::reserved;
use crate::{BackendError, LeaseBackend, Token};

/// The ids are the keys of this name's fenced values.
const IDS: &str = "ids";

pub(super) async fn read(store: &dyn LeaseBackend) -> Result<Vec<String>, BackendError> {
    let Some(values) = values_of(store) else { return Ok(Vec::new()) };
    values.list(&reserved(IDS)?, "").await
}

pub(super) async fn write(store: &dyn LeaseBackend, id: &str) -> Result<(), BackendError> {
    let Some(values) = values_of(store) else { return Ok(()) };
    values.put(&reserved(IDS)?, id, &[], Token::FIRST).await.map(drop)
}

/// Two nodes that belong to different quorums, given the ids of each.
pub(super) fn mismatch(ids: &[Vec<String>]) -> Option<(usize, usize)> {
    let known = || ids.iter().enumerate().filter(|(_, ids)| !ids.is_empty());
    known().find_map(|(one, ours)| {
        let (other, _) = known().find(|(_, theirs)| !theirs.iter().any(|id| ours.contains(id)))?;
        Some((one, other))
    })
}
