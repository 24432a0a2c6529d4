//! Which quorum a node belongs to.
//!
//! A founder writes a random id to every node before it makes them members. Several clients may found at once, and
//! some may die halfway, so a node has a set of ids: two members belong to the same quorum if they share one. A node
//! that is readmitted receives the ids of the others. A node without ids is not judged.
//!
//! A client that is *pinned* to an id never founds, and refuses nodes that do not have it.
//!
//! An id ends with the founder's terms: the number of nodes and the longest ttl. A client with other terms would count
//! majorities that do not intersect, or readmit a node too early.

use std::time::Duration;

use super::fenced::values_of;
use super::view::reserved;
use crate::{BackendError, LeaseBackend, OwnerId, Token};

/// The ids are the keys of this name's fenced values.
const IDS: &str = "ids";
/// Enough to tell quorums apart, and short enough for a URL.
pub(super) const PIN_DIGITS: usize = 16;

/// What all clients of a quorum have to agree on, as ids and messages write it. Nodes store this text: never reword it.
pub(super) fn terms(nodes: usize, max_ttl: Duration) -> String {
    format!("{nodes} nodes and max_ttl={}ms", max_ttl.as_millis())
}

pub(super) fn new_id(terms: &str) -> String {
    format!("{}/{terms}", OwnerId::random().to_hex())
}

/// The part of an id that clients are pinned to.
pub(super) fn pin(id: &str) -> &str {
    id.get(..PIN_DIGITS).unwrap_or(id)
}

/// The id that most nodes have; the smallest of those.
pub(super) fn commonest(ids: &[Vec<String>]) -> Option<&String> {
    ids.iter().flatten().min_by_key(|id| (ids.iter().filter(|of_node| !of_node.contains(id)).count(), *id))
}

/// The terms that the quorum was founded with, if no founder had `ours`.
pub(super) fn other_terms<'a>(ids: &'a [Vec<String>], ours: &str) -> Option<&'a str> {
    let founded = || ids.iter().flatten().filter_map(|id| Some(id.split_once('/')?.1));
    founded().next().filter(|_| founded().all(|terms| terms != ours))
}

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
