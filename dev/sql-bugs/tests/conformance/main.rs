//! The backend passes the suite without bugs, and fails it with each of them.

mod caught;
mod store;

use std::process::ExitCode;

use leasehold_sql_bugs::Bug;
use leasehold_testkit::{Deployments, Tier};

/// The environment variable that switches bugs on for a run of the whole suite: their names, separated by commas.
const BUGS: &str = "LEASEHOLD_TEST_BUGS";

fn main() -> ExitCode {
    Deployments::default()
        .with("plain-sql", Tier::Full, suite)
        .with("plain-sql-bugs", Tier::Full, caught::main)
        .run()
}

fn suite() -> ExitCode {
    let names = std::env::var(BUGS).unwrap_or_default();
    match names.split_terminator(',').map(str::parse).collect::<Result<Vec<Bug>, _>>() {
        Ok(bugs) => leasehold_conformance::main(move || store::with(&bugs)),
        Err(error) => {
            eprintln!("{BUGS}: {error}");
            ExitCode::FAILURE
        }
    }
}
