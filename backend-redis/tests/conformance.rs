//! The conformance suite on Redis.

mod harness;

use std::process::ExitCode;

use leasehold_conformance::main as suite;
use leasehold_testkit::{Deployments, Tier};

fn main() -> ExitCode {
    Deployments::default()
        .with("redis", Tier::Default, || suite(|| Box::new(harness::plain())))
        .with("redis-tls", Tier::Full, || suite(|| Box::new(harness::tls())))
        .with("redis-sentinel", Tier::AllSetups, || suite(|| Box::new(harness::watched())))
        .with("redis-cluster", Tier::AllSetups, || suite(|| Box::new(harness::clustered())))
        .run()
}
