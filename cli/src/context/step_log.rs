//! What `run --steps` and `leasehold step` share about a job's step log.

use leasehold::{Lease, LeaseClient, Period, StepError, StepLog};

use crate::output::exit::{Exit, Failure};
use crate::output::text::quoted;

/// What `leasehold run --steps` tells its command.
pub(crate) const JOB_VAR: &str = "LEASEHOLD_JOB";

/// Refuses a job before its command starts, if the name has the log of another one.
pub(crate) async fn verify(
    client: &LeaseClient,
    lease: &Lease,
    job: &str,
    period: Option<&Period>,
) -> Result<(), Failure> {
    let verified = match period {
        Some(period) => StepLog::verify_for_period(lease, job, &period.label).await,
        None => StepLog::verify(client, lease.name(), lease.token(), job).await,
    };
    verified.map_err(failed)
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
