//! Nodes that restart from older data, such as a Redis snapshot.
//!
//! Such a node is still in the quorum's epoch, so its tokens do not reveal the loss. Instead the node stores which server
//! process was admitted, and a response counts only if that process is still the one that runs. The check costs requests only
//! after the client has connected to another process ([`Member::generation`](crate::Member::generation)).

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{BootTime, Restart};
use leasehold_core::{BackendError, ErrorKind};
use parking_lot::Mutex;

use crate::nodes::{Nodes, refusal};

/// How often a quarantined node is checked again: another client may have readmitted it.
const RECHECK_AFTER: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
struct Checked {
    generation: u64,
    /// When the node was found restarted; none if it is admitted.
    restarted_at: Option<BootTime>,
}

/// The result of the last check of each node.
#[derive(Debug)]
pub(crate) struct Restarts(Mutex<Vec<Option<Checked>>>);

impl Restarts {
    pub(crate) fn new(nodes: usize) -> Self {
        Restarts(Mutex::new(vec![None; nodes]))
    }

    pub(crate) fn was_found(&self, node: usize) -> bool {
        self.0.lock()[node].is_some_and(|checked| checked.restarted_at.is_some())
    }
}

impl Nodes {
    /// Asks the node whether it has restarted since it was admitted.
    pub(crate) async fn restart_of(&self, node: usize) -> Result<Option<Restart>, BackendError> {
        let Some(member) = self.stores[node].facets().member else { return Ok(None) };
        let generation = member.generation();
        let restart = member.restart().await?;
        let restarted_at = restart.as_ref().map(|_| self.context.now());
        self.restarts.0.lock()[node] = Some(Checked { generation, restarted_at });
        Ok(restart)
    }

    /// As [`Nodes::restart_of`], from the cache if that is current.
    pub(crate) async fn has_restarted(&self, node: usize) -> Result<bool, BackendError> {
        let Some(member) = self.stores[node].facets().member else { return Ok(false) };
        let generation = member.generation();
        let checked = self.restarts.0.lock()[node].filter(|checked| checked.generation == generation);
        match checked.map(|checked| checked.restarted_at) {
            Some(None) => Ok(false),
            Some(Some(at)) if self.context.now() < at + RECHECK_AFTER => Ok(true),
            _ => Ok(self.restart_of(node).await?.is_some()),
        }
    }

    /// Fails if the node has restarted. Call it after a response, which must then not count.
    pub(crate) async fn check_not_restarted(self: &Arc<Self>, node: usize) -> Result<(), BackendError> {
        if !self.has_restarted(node).await? {
            return Ok(());
        }
        self.spawn_readmission(node);
        Err(self.restarted())
    }

    pub(crate) fn restarted(&self) -> BackendError {
        let message = format!(
            "this node has restarted and may have lost its last writes, so it is in quarantine. It votes again {:?} (max_ttl) after the restart",
            self.quarantine.max_ttl
        );
        // why: the caller releases the vote.
        refusal(ErrorKind::Unavailable, "vote", message)
    }

    pub(crate) async fn admit(&self, node: usize, restart: &Restart) -> Result<(), BackendError> {
        if let Some(member) = self.stores[node].facets().member {
            member.admit(restart).await?;
        }
        self.restarts.0.lock()[node] = None;
        Ok(())
    }
}
