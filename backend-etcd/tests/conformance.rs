//! The conformance suite on etcd.

mod harness;

use std::process::ExitCode;

use leasehold_conformance::main as suite;
use leasehold_testkit::{Deployments, Tier};

fn main() -> ExitCode {
    Deployments::default()
        .with("etcd", Tier::Default, || suite(|| Box::new(harness::plain())))
        .with("etcd-tls", Tier::Full, || suite(|| Box::new(harness::tls())))
        .with("etcd-cluster", Tier::AllSetups, || suite(|| Box::new(harness::cluster())))
        .run()
}
