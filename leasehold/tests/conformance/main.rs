//! The conformance suite on quorums and migrations of real servers.

mod migrating;
mod quorum;
#[path = "../support/mod.rs"]
mod support;

use std::process::ExitCode;

use leasehold_conformance::main as suite;
use leasehold_testkit::{Deployments, Tier};

fn main() -> ExitCode {
    migrating::add(Deployments::default())
        .with("quorum-redis", Tier::AllSetups, || suite(|| Box::new(quorum::redis())))
        .with("quorum-mixed", Tier::AllSetups, || suite(|| Box::new(quorum::mixed())))
        .run()
}
