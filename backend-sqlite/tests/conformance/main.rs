//! The conformance suite on a SQLite file.

mod harness;

use std::process::ExitCode;

use leasehold_conformance::main as suite;
use leasehold_testkit::{Deployments, Tier};

fn main() -> ExitCode {
    Deployments::default()
        .with("sqlite", Tier::Default, || suite(|| Box::new(harness::Sqlite::default())))
        .run()
}
