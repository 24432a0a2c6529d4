//! `leasehold man`: prints the man page, or writes one per subcommand.

use std::path::PathBuf;

use clap::{Args, Command};

use crate::output::exit::{Ending, Exit, Failure};
use crate::output::stdout::print_line;

#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// Write one page per subcommand into this directory instead
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub(crate) fn run(command: Command, args: &ManArgs) -> Result<Ending, Failure> {
    let (dir, mut page) = (args.dir.as_deref(), Vec::new());
    let written = match dir {
        Some(dir) => std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(command, dir)),
        None => clap_mangen::Man::new(command).render(&mut page),
    };
    written.map_err(|e| Failure::config(format_args!("cannot write the man pages: {e}")))?;
    Ok(if dir.is_some() { Exit::Ok.into() } else { print_line(String::from_utf8_lossy(&page).trim_end()) })
}
