//! `leasehold check`: whether a lease is still held with a token.

use clap::Args;
use leasehold::{HoldMode, Holder, Holders, LeaseName, Token};

use crate::context::admin::holders;
use crate::context::connect::Target;
use crate::context::in_job::InJob;
use crate::context::job_env::{name_of_job, token_of_job};
use crate::context::values::{name, token};
use crate::output::exit::{Ending, Exit, Failure, stale};
use crate::output::show::state;

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Lease name [env: LEASEHOLD_NAME]
    #[arg(value_name = "NAME", value_parser = name)]
    name: Option<LeaseName>,
    /// Fencing token [env: LEASEHOLD_TOKEN]
    #[arg(long, value_name = "T", value_parser = token)]
    token: Option<Token>,
    /// Print nothing; only set the exit code
    #[arg(short = 'q', long)]
    quiet: bool,
}

pub(crate) fn run(
    target: Target<'_>,
    CheckArgs { name, token, quiet }: CheckArgs,
) -> Result<Ending, Failure> {
    let (name, token) = (name.map_or_else(name_of_job, Ok)?, token.map_or_else(token_of_job, Ok)?);
    let in_job = InJob::new(target, quiet, crate::job::deadline::has_passed);
    in_job.ask(async |client| {
        // Readers share a token: one that was forced out must not pass for the others.
        let own = crate::context::job_env::fingerprint(&name, token);
        let is_it = |holder: &Holder| match &own {
            // A migration can have given it a token that the store does not show.
            Some(own) if holder.mode == HoldMode::Shared => *own == holder.view.fingerprint,
            _ => holder.has_token(token),
        };
        let mut seen = Holders::from(client.inspect(&crate::context::job_env::lease(&name, token)).await?);
        let mut is_held = seen.holders.iter().any(is_it);
        if !is_held {
            seen = holders(client, &name).await?;
            is_held = seen.holders.iter().any(is_it);
        }
        if is_held {
            // After the store's answer, which may have taken long.
            if crate::job::deadline::has_passed(token) {
                return stale(
                    quiet,
                    format_args!(
                        "the lease {name:?} has ended, although its record has not expired yet. Stop the work"
                    ),
                );
            }
            return Ok(Exit::Ok.into());
        }
        stale(
            quiet,
            format_args!(
                "{name:?} is no longer held with token {token}: {}. Stop the work",
                state(&seen, &name)
            ),
        )
    })
}
