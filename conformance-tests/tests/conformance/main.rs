//! The conformance suite on in-process stores.

mod faults;
mod memory;
mod migrating;
mod plain;
mod quorum;
#[path = "../stranger/mod.rs"]
mod stranger;

use std::process::ExitCode;

use leasehold_conformance::main as suite;
use leasehold_migrate::Stage;
use leasehold_testkit::{Deployments, Tier};

fn main() -> ExitCode {
    let migrating = |stage| move || suite(move || Box::new(migrating::Migrating::new(stage)));
    let stranger = || stranger::store::of(None);
    Deployments::default()
        .with("memory", Tier::Default, || suite(|| Box::new(memory::Memory::default())))
        .with("memory-exclusive", Tier::Default, || suite(|| Box::new(memory::Memory::exclusive())))
        // Declares as little as a store may, so the suite checks that the rest is refused.
        .with("memory-plain", Tier::Default, || suite(|| Box::new(plain::Plain::default())))
        .with("quorum", Tier::Default, || suite(|| Box::new(quorum::Quorum::default())))
        .with("migrating-source", Tier::Full, migrating(Stage::Source))
        .with("migrating-both", Tier::Default, migrating(Stage::Both))
        .with("migrating-draining", Tier::Full, migrating(Stage::Draining))
        .with("migrating-target", Tier::Full, migrating(Stage::Target))
        .with("stranger", Tier::Full, move || suite(move || Box::new(stranger())))
        .run()
}
