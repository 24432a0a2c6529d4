//! `leasehold periods`: the periods and keys that a periodic job has finished.

use clap::Args;
use leasehold::LeaseName;

use crate::context::connect::Target;
use crate::context::timing::read;
use crate::output::exit::{Ending, Failure};
use crate::output::period::{document, failed, table};
use crate::output::stdout::print;

#[derive(Debug, Args)]
pub(crate) struct PeriodsArgs {
    /// Lease name
    #[arg(value_name = "NAME", value_parser = crate::context::values::name)]
    name: LeaseName,
    /// Write one JSON object
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(target: Target<'_>, args: &PeriodsArgs) -> Result<Ending, Failure> {
    read(target, async |client| {
        let finished = client.lock(&args.name).finished_periods().await.map_err(failed)?;
        print(match &*finished {
            _ if args.json => document(&args.name, "finished", &finished),
            [] => format!("No period of {:?} is recorded.\n", args.name),
            _ => table(&finished),
        })
    })
}
