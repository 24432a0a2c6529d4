//! `run --steps`: the job's log before and after the command.

use leasehold::{Lease, LeaseClient};
use serde_json::json;

use super::Wrapper;
use super::outcome::Outcome;
use super::report::Weight;
use crate::exit::Failure;

impl Wrapper<'_> {
    pub(super) async fn verify_steps(&self, client: &LeaseClient, lease: &Lease) -> Result<(), Failure> {
        let Some(job) = &self.args.steps else { return Ok(()) };
        self.unless_interrupted(crate::step::verify(client, lease, job)).await?
    }

    /// The command has exited with 0.
    pub(super) async fn finish_steps(
        &self,
        client: &LeaseClient,
        lease: &Lease,
        job: &str,
        outcome: &Outcome,
    ) -> Result<(), Failure> {
        if !outcome.was_stopped {
            return crate::step::finish(client, lease, job).await;
        }
        let message = format!("the command was stopped, so the next run of the job {job:?} resumes it");
        let fields = json!({ "lease": lease.name().as_str(), "message": message });
        self.reporter.say(Weight::Warning, "warning", fields, format_args!("{message}"));
        Ok(())
    }
}
