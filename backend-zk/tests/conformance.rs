//! The conformance suite on ZooKeeper.

mod harness;

use std::process::ExitCode;

use leasehold_conformance::main as suite;
use leasehold_testkit::{Deployments, Tier};

fn main() -> ExitCode {
    Deployments::default()
        .with("zk", Tier::Default, || suite(|| Box::new(harness::plain())))
        .with("zk-tls", Tier::AllSetups, || suite(|| Box::new(harness::tls())))
        .with("zk-cluster", Tier::AllSetups, || suite(|| Box::new(harness::cluster())))
        .run()
}
