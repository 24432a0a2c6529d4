//! The command that `step` and `fence` run.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};

use crate::output::exit::{Ending, Exit, Failure};

pub(crate) fn spawn(argv: &[OsString], stdout: Stdio) -> Result<Child, Failure> {
    let [program, words @ ..] = argv else { return Err(Failure::usage("no command was given")) };
    Command::new(program).args(words).stdout(stdout).spawn().map_err(|e| {
        let exit = if e.kind() == ErrorKind::NotFound { Exit::NotFound } else { Exit::CannotExecute };
        Failure::new(exit, format_args!("cannot execute {program:?}: {e}"))
    })
}

/// Ends this program as the command has ended.
pub(crate) fn ending(status: ExitStatus) -> Ending {
    match status.signal() {
        Some(signal) => Ending::CommandKilled(signal),
        None => Ending::Command(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)),
    }
}
