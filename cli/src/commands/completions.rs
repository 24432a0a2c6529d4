//! `leasehold completions`: prints a shell completion script.

use clap::{Args, Command};
use clap_complete::Shell;

use crate::output::exit::Ending;
use crate::output::stdout::print_line;

#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// Shell to complete for
    shell: Shell,
}

pub(crate) fn run(mut command: Command, args: &CompletionsArgs) -> Ending {
    // Into memory first: the generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "leasehold", &mut script);
    print_line(String::from_utf8_lossy(&script).trim_end())
}
