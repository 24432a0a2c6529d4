//! What `leasehold doctor` says of a quorum. It works while a minority is out, so nothing else would tell an operator.

use async_trait::async_trait;

use super::backend::QuorumBackend;
use super::fenced::floor_of;
use crate::{BackendError, Diagnosis, Examine, Finding, Severity};

pub(super) static NODE_OUT: Diagnosis = Diagnosis::new(
    "LH601",
    Severity::Warning,
    "A node of the quorum does not vote. Leases work, and the quorum tolerates one failure fewer.",
    "Repair or replace the node. One that has lost its data is readmitted by the first client after max_ttl.",
);
static EVEN: Diagnosis = Diagnosis::new(
    "LH602",
    Severity::Note,
    "An even number of nodes tolerates no more failures than one node fewer.",
    "Use three or five nodes.",
);

/// Everything that a quorum can find wrong with its set-up.
pub static DIAGNOSES: &[&Diagnosis] = &[&NODE_OUT, &EVEN];

#[async_trait]
impl Examine for QuorumBackend {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        self.refuse_closed("examine")?;
        let said = self.nodes.ask_until(1, |_, store| async move { floor_of(&*store).await }, |_| true).await;
        let count = said.len();
        let out = (1..).zip(said).filter_map(|(node, said)| {
            let why = match said {
                None => "it does not answer".to_owned(),
                Some(floor) => {
                    let member = floor.and_then(|floor| self.nodes.refuse_forgetful(floor));
                    member.err()?.message().to_owned()
                }
            };
            Some(NODE_OUT.found(format!("node {node} of {count}: {why}")))
        });
        Ok(out.chain(count.is_multiple_of(2).then(|| EVEN.found(format!("{count} nodes")))).collect())
    }

    fn found_at_connect(&self) -> &[Finding] {
        &self.found_at_connect
    }
}
