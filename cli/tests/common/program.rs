//! The program that campaigns run.

use std::process::Command;

/// The program under test: this build's, or the one that `LEASEHOLD_TEST_PROGRAM` names.
pub fn leasehold() -> Command {
    isolated(Command::new(path()))
}

/// Its path.
pub fn path() -> std::ffi::OsString {
    std::env::var_os("LEASEHOLD_TEST_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_leasehold").into())
}

/// No test may reach the developer's cloud or cluster.
pub fn isolated(mut command: Command) -> Command {
    let is_ambient = |name: &str| name.starts_with("AWS_") || name.starts_with("KUBE");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_ambient)) {
        command.env_remove(name);
    }
    command
}
