//! `leasehold reset-periods`: forgets finished periods and keys.

use std::time::Duration;

use clap::Args;
use leasehold::{LeaseName, Schedule, Settings};

use crate::context::connect::Target;
use crate::context::recovery::outwait;
use crate::context::values::{key, per};
use crate::output::exit::{Ending, Failure};
use crate::output::period::{document, failed, table};
use crate::output::show::who;
use crate::output::stdout::print;

/// A reset that is killed blocks the job for this long.
const RESET_TTL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    /// Forget only the run of this duration or calendar unit
    #[arg(long, value_name = "PERIOD", value_parser = per, allow_hyphen_values = true)]
    once_per: Option<Schedule>,
    /// Forget only this key
    #[arg(long, value_name = "KEY", value_parser = key, conflicts_with = "once_per")]
    once_for: Option<Schedule>,
    /// Forget only the keys that ran at least this long ago
    #[arg(long, value_name = "DURATION", value_parser = crate::output::duration::parse, allow_hyphen_values = true, conflicts_with_all = ["once_per", "once_for"])]
    older_than: Option<Duration>,
    /// Wait this long for a running job
    #[arg(short = 'w', long, value_name = "DURATION", value_parser = crate::output::duration::parse, default_value = "0", allow_hyphen_values = true)]
    wait: Duration,
    /// Lease name
    #[arg(value_name = "NAME", value_parser = crate::context::values::name)]
    name: LeaseName,
    /// Write one JSON object
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(target: Target<'_>, args: &ResetArgs) -> Result<Ending, Failure> {
    target.session(async |client, _| {
        let (name, profile) = (&args.name, client.profile());
        let ttl = RESET_TTL.max(profile.ttl_min).min(profile.ttl_max);
        let lock = client.lock(name).settings(Settings::new().reporting_recovery()).ttl(ttl).label(who());
        let schedule = args.once_per.clone().or_else(|| args.once_for.clone());
        let reset = async || {
            let lock = lock.clone().wait(args.wait);
            let forgotten = match args.older_than {
                Some(age) => lock.reset_keys_older_than(age).await,
                None => lock.reset_periods(schedule.clone()).await,
            };
            forgotten.map_err(failed)
        };
        let forgotten = outwait(reset).await?;
        print(match &*forgotten {
            _ if args.json => document(name, "forgotten", &forgotten),
            [] => format!("No such period of {name:?} is recorded: nothing to do.\n"),
            _ => format!("Forgot these runs of {name:?}:\n{}", table(&forgotten)),
        })
    })
}
