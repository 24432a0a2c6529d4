//! `run --steps`: the job's log before the command.

use leasehold::{Lease, LeaseClient};

use super::Wrapper;
use crate::output::exit::Failure;

impl Wrapper<'_> {
    /// The job that owns the log. It includes the period or key, so that no period skips another's steps.
    pub(super) fn steps_job(&self) -> Option<String> {
        let job = self.args.steps.as_ref()?;
        Some(match self.period() {
            Some(period) => format!("{job}@{}", period.label),
            None => job.clone(),
        })
    }

    pub(super) async fn verify_steps(&self, client: &LeaseClient, lease: &Lease) -> Result<(), Failure> {
        let Some(job) = self.steps_job() else { return Ok(()) };
        self.unless_interrupted(crate::context::step_log::verify(client, lease, &job, self.period())).await?
    }
}
