//! Which quorum a node belongs to.
//!
//! A founder writes a random id to every node before it makes them members. Several clients may found at once, and
//! some may die halfway, so a node has a set of ids: two members belong to the same quorum if they share one. A node
//! that is readmitted receives the ids of the others. A node without ids passes the check.
//!
//! A client that is *pinned* to an id never founds, and refuses nodes that do not have it.
//!
//! An id ends with the founder's terms: the number of nodes and the longest ttl. A client with other terms would count
//! majorities that do not intersect, or readmit a node too early.
//!
//! A node whose ids could not be read at connect time is checked before its first response counts.

use std::time::Duration;

use leasehold_core::backend::{LeaseBackend, OwnerId};
use leasehold_core::{BackendError, ErrorKind, Token};
use parking_lot::Mutex;

use crate::fenced::values_of;
use crate::nodes::{Nodes, refusal};
use crate::view::reserved;

/// The ids are the keys of this name's fenced values.
const IDS: &str = "ids";
/// Enough to tell quorums apart, and short enough for a URL.
pub(crate) const PIN_DIGITS: usize = 16;

/// The settings that all clients must share, as they appear in ids and messages. Nodes store this text: never reword
/// it.
pub(crate) fn terms(nodes: usize, max_ttl: Duration) -> String {
    format!("{nodes} nodes and max_ttl={}ms", max_ttl.as_millis())
}

pub(crate) fn new_id(terms: &str) -> String {
    format!("{}/{terms}", OwnerId::random().to_hex())
}

/// The part of an id that clients are pinned to.
pub(crate) fn pin(id: &str) -> &str {
    id.get(..PIN_DIGITS).unwrap_or(id)
}

/// The id that most nodes have, or the smallest of several such ids.
pub(crate) fn commonest(ids: &[Vec<String>]) -> Option<&String> {
    ids.iter().flatten().min_by_key(|id| (ids.iter().filter(|of_node| !of_node.contains(id)).count(), *id))
}

/// The terms that the quorum was founded with, if no founder had `ours`.
fn other_terms<'a>(ids: &'a [Vec<String>], ours: &str) -> Option<&'a str> {
    let founded = || ids.iter().flatten().filter_map(|id| Some(id.split_once('/')?.1));
    founded().next().filter(|_| founded().all(|terms| terms != ours))
}

pub(crate) async fn read(store: &dyn LeaseBackend) -> Result<Vec<String>, BackendError> {
    let Some(values) = values_of(store) else { return Ok(Vec::new()) };
    values.list(&reserved(IDS)?, "").await
}

pub(crate) async fn write(store: &dyn LeaseBackend, id: &str) -> Result<(), BackendError> {
    let Some(values) = values_of(store) else { return Ok(()) };
    values.put(&reserved(IDS)?, id, &[], Token::FIRST).await.map(drop)
}

/// Two nodes that belong to different quorums, given the ids of each.
fn mismatch(ids: &[Vec<String>]) -> Option<(usize, usize)> {
    let known = || ids.iter().enumerate().filter(|(_, ids)| !ids.is_empty());
    known().find_map(|(one, ours)| {
        let (other, _) = known().find(|(_, theirs)| !theirs.iter().any(|id| ours.contains(id)))?;
        Some((one, other))
    })
}

/// The ids of each node, once they were read and accepted.
pub(crate) type CheckedIds = Mutex<Vec<Option<Vec<String>>>>;

impl Nodes {
    /// Fails if the node belongs to another quorum. Its ids are read only until they have passed once.
    pub(crate) async fn check_quorum_id(&self, node: usize) -> Result<(), BackendError> {
        if self.checked_ids.lock()[node].is_some() {
            return Ok(());
        }
        let ids = match read(&*self.stores[node]).await {
            // A login for leases alone cannot read the ids.
            Err(e) if e.kind() == ErrorKind::PermissionDenied => Vec::new(),
            ids => ids?,
        };
        self.accept_ids([(node, ids)].into_iter())
    }

    /// Fails for a member of another quorum, which knows nothing of this one's leases and would vote at once. Also
    /// fails if this client's terms differ from the founder's.
    pub(crate) fn accept_ids(
        &self,
        read: impl Iterator<Item = (usize, Vec<String>)>,
    ) -> Result<(), BackendError> {
        let mut checked = self.checked_ids.lock();
        let mut all = checked.clone();
        read.for_each(|(node, ids)| all[node] = Some(ids));
        let ids: Vec<Vec<String>> = all.iter().cloned().map(Option::unwrap_or_default).collect();
        let ours = terms(self.stores.len(), self.quarantine.max_ttl);
        let message = if let Some(founded) = other_terms(&ids, &ours) {
            format!(
                "this quorum was founded with {founded}, and this client has {ours}: two clients could hold one name. Use the same URL as the other clients"
            )
        } else if let Some((one, other)) = mismatch(&ids) {
            format!(
                "nodes {} and {} belong to different quorums: correct the list of nodes, or empty the one that is to join",
                one + 1,
                other + 1
            )
        } else {
            *checked = all;
            return Ok(());
        };
        // why: the caller releases the vote.
        Err(refusal(ErrorKind::ConfigInvalid, "connect", message))
    }
}
