//! The conformance suite on PostgreSQL.

mod harness;

use std::process::ExitCode;

use leasehold_conformance::main as suite;
use leasehold_testkit::{Deployments, Tier};

fn main() -> ExitCode {
    Deployments::default()
        .with("postgres", Tier::Default, || suite(|| Box::new(harness::rows())))
        .with("postgres-advisory", Tier::Full, || suite(|| Box::new(harness::advisory())))
        .with("postgres-pooler", Tier::AllSetups, || suite(|| Box::new(harness::pooled())))
        .with("postgres-replicated", Tier::AllSetups, || suite(|| Box::new(harness::replicated())))
        .run()
}
