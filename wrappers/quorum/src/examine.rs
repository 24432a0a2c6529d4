//! The checks of `leasehold doctor`. A quorum works while a minority is down, so nothing else would alert an operator.

use std::sync::Arc;

use leasehold_core::BackendError;
use leasehold_core::backend::{Diagnosis, Examine, Finding, Severity, async_trait};

use crate::backend::QuorumBackend;
use crate::nodes::Nodes;

pub(crate) static NODE_OUT: Diagnosis = Diagnosis::new(
    "LH601",
    Severity::Warning,
    "A node of the quorum does not vote. Leases work, and the quorum tolerates one failure fewer.",
    "Repair or replace the node. One that has restarted or lost its data is readmitted by the first client after max_ttl.",
);
static EVEN: Diagnosis = Diagnosis::new(
    "LH602",
    Severity::Note,
    "An even number of nodes tolerates no more failures than one node fewer.",
    "Use three or five nodes.",
);

pub(crate) static NOT_PINNED: Diagnosis = Diagnosis::new(
    "LH603",
    Severity::Note,
    "The URL does not pin the quorum's identity. After a typo, or when all nodes restart empty, a client founds a second quorum.",
    "Run `leasehold init`, and give all clients the URL that it prints.",
);

/// The `leasehold doctor` diagnoses for a quorum.
pub static DIAGNOSES: &[&Diagnosis] = &[&NODE_OUT, &EVEN, &NOT_PINNED];

/// The findings of the nodes, each once, with the numbers of the nodes that have it.
fn merged(of_nodes: Vec<(usize, Finding)>) -> impl Iterator<Item = Finding> {
    let mut found: Vec<(Finding, Vec<String>)> = Vec::new();
    for (node, new) in of_nodes {
        let is_same =
            |known: &Finding| (known.diagnosis.id, &known.detail) == (new.diagnosis.id, &new.detail);
        match found.iter_mut().find(|(known, _)| is_same(known)) {
            Some((_, nodes)) => nodes.push(node.to_string()),
            None => found.push((new, vec![node.to_string()])),
        }
    }
    found.into_iter().map(|(finding, nodes)| {
        let plural = if nodes.len() == 1 { "" } else { "s" };
        finding.diagnosis.found(format!("node{plural} {}: {}", nodes.join(", "), finding.detail))
    })
}

impl Nodes {
    /// A client connects to every node, so the fullest one counts.
    pub(crate) async fn free_connections(self: &Arc<Self>) -> Option<u64> {
        let ask = |nodes: Arc<Nodes>, node: usize| async move {
            match nodes.stores[node].facets().examine {
                Some(examine) => examine.free_connections().await,
                None => Ok(None),
            }
        };
        self.broadcast_until(1, ask, |_| true).await.into_iter().filter_map(|response| response?.ok()?).min()
    }
}

#[async_trait]
impl Examine for QuorumBackend {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        self.refuse_closed("examine")?;
        let examine = |nodes: Arc<Nodes>, node: usize| async move {
            let findings = match nodes.stores[node].facets().examine {
                Some(examine) => examine.examine().await?,
                None => Vec::new(),
            };
            Ok((nodes.check_member(node).await.err(), findings))
        };
        let responses = self.nodes.broadcast_until(1, examine, |_| true).await;
        let (count, mut found, mut of_nodes) = (responses.len(), Vec::new(), Vec::new());
        for (node, response) in (1..).zip(responses) {
            let why = match response {
                None => Some("it does not respond".to_owned()),
                Some(Err(error)) => Some(error.message().to_owned()),
                Some(Ok((out, findings))) => {
                    of_nodes.extend(findings.into_iter().map(|finding| (node, finding)));
                    out.map(|error| error.message().to_owned())
                }
            };
            found.extend(why.map(|why| NODE_OUT.found(format!("node {node} of {count}: {why}"))));
        }
        found.extend(count.is_multiple_of(2).then(|| EVEN.found(format!("{count} nodes"))));
        found.extend((!self.is_pinned).then(|| NOT_PINNED.found("the URL has no quorum_id")));
        found.extend(merged(of_nodes));
        Ok(found)
    }

    async fn free_connections(&self) -> Result<Option<u64>, BackendError> {
        self.refuse_closed("examine")?;
        Ok(self.nodes.free_connections().await)
    }

    fn found_at_connect(&self) -> &[Finding] {
        &self.found_at_connect
    }
}
