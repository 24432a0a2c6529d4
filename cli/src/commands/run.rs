//! `leasehold run`: a command under a lease. It shares its arguments and all of its work with `elect`: see [`crate::job`].

use crate::context::connect::Target;
use crate::job::args::RunArgs;
use crate::job::behind::Behind;
use crate::output::exit::Ending;

pub(crate) fn run(target: Target<'_>, args: RunArgs, behind: Option<Behind>) -> Ending {
    crate::job::run(target, args, behind)
}
