//! `leasehold limit`: shows or sets the limit of a semaphore.

use clap::Args;
use leasehold::{Error, LeaseClient, LeaseName, Lock};
use serde_json::json;

use crate::context::connect::Target;
use crate::context::timing::read;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::show::to_json_text;
use crate::output::stdout::print;

#[derive(Debug, Args)]
pub(crate) struct LimitArgs {
    /// Name of the semaphore
    #[arg(value_name = "NAME", value_parser = crate::context::values::name)]
    name: LeaseName,
    /// The new limit, which applies whatever --limit says. A lower one stops no running job, and 0 pauses the semaphore
    #[arg(value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(Lock::LIMIT_MAX)))]
    limit: Option<u32>,
    /// Let --limit decide again
    #[arg(long, conflicts_with = "limit")]
    reset: bool,
    /// Write one JSON object
    #[arg(long)]
    json: bool,
}

impl LimitArgs {
    pub(crate) fn only_reads(&self) -> bool {
        self.limit.is_none() && !self.reset
    }
}

pub(crate) fn run(target: Target<'_>, args: &LimitArgs) -> Result<Ending, Failure> {
    if args.only_reads() {
        return read(target, async |client| set_and_show(client, args).await);
    }
    target.session(async |client, _| set_and_show(client, args).await)
}

async fn set_and_show(client: &LeaseClient, args: &LimitArgs) -> Result<Ending, Failure> {
    let name = &args.name;
    match args.limit {
        Some(limit) => client.set_limit(name, limit).await.map_err(failed)?,
        None if args.reset => client.reset_limit(name).await.map_err(failed)?,
        None => {}
    }
    let found = client.limit_of(name).await?;
    print(match found {
        _ if args.json => to_json_text(&json!({
            "name": name.as_str(),
            "limit": found.map(|(limit, _)| limit),
            "is_set": found.is_some_and(|(_, is_set)| is_set),
        })),
        Some((0, _)) => format!("{name:?} is paused: jobs wait for a higher limit, or for --reset\n"),
        Some((limit, true)) => format!("{name:?} has a limit of {limit}, whatever --limit says\n"),
        // If no job gave a limit before it was set, the stored one is not theirs.
        Some(_) if args.reset => format!("{name:?} follows the jobs' --limit again\n"),
        Some((limit, false)) => format!("{name:?} has a limit of {limit}\n"),
        None => format!("{name:?} has no stored limit: it is not in use as a semaphore\n"),
    })
}

fn failed(error: Error) -> Failure {
    match error {
        Error::Backend(e) => Failure::of_store(&e, &e),
        Error::Invalid(_) => Failure::usage(error),
        _ => Failure::new(Exit::Internal, error),
    }
}
