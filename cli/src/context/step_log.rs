//! What `run --steps` and `leasehold step` share about a job's step log.

use leasehold::{LeaseClient, StepError, StepLog};

use crate::output::exit::{Exit, Failure};
use crate::output::text::quoted;

/// What `leasehold run --steps` tells its command.
pub(crate) const JOB_VAR: &str = "LEASEHOLD_JOB";

/// Refuses a job before its command starts, if the name has the log of another one.
pub(crate) async fn verify(client: &LeaseClient, lease: &leasehold::Lease, job: &str) -> Result<(), Failure> {
    StepLog::verify(client, lease.name(), lease.token(), job).await.map_err(failed)
}

pub(crate) fn failed(error: StepError) -> Failure {
    let exit = match &error {
        StepError::Stale(_) | StepError::Over(_) => Exit::Lost,
        StepError::KeyTaken(_) | StepError::BadKey(_) | StepError::NotExclusive { .. } => Exit::Usage,
        StepError::OtherJob { .. } => Exit::Config,
        _ => Exit::Internal,
    };
    match &error {
        // How, in the words of the program.
        StepError::OtherJob { name, found, .. } => Failure::new(
            exit,
            format_args!(
                "{error}: `leasehold run --steps {} {} -- …` resumes it, or deletes the log if the command is `true`",
                quoted(found),
                quoted(name.as_str())
            ),
        ),
        StepError::Backend(e) => Failure::of_store(e, e),
        _ => Failure::new(exit, error),
    }
}
