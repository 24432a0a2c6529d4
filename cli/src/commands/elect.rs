//! `leasehold elect`: a command that runs while this process is the leader.

use crate::context::connect::Target;
use crate::job::args::RunArgs;
use crate::job::behind::Behind;
use crate::output::exit::Ending;

pub(crate) fn run(target: Target<'_>, args: RunArgs, behind: Option<Behind>) -> Ending {
    let args = RunArgs { is_election: true, metrics_election: true, ..args };
    crate::job::run(target, args, behind)
}
