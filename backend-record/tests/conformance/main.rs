//! The conformance suite on record stores in memory, in virtual time.

mod harness;
#[path = "../support/mod.rs"]
mod support;

use std::process::ExitCode;

use leasehold_conformance::main as suite;
use leasehold_testkit::{Deployments, Tier};
use support::Memory;

fn main() -> ExitCode {
    Deployments::default()
        .with("record-exact", Tier::Full, || suite(|| Box::new(Memory::exact())))
        .with("record-coarse", Tier::Default, || suite(|| Box::new(Memory::coarse())))
        .with("record-unordered", Tier::Full, || suite(|| Box::new(unordered())))
        .run()
}

fn unordered() -> Memory {
    let mut store = Memory::coarse();
    (store.options.name, store.options.has_queue) = ("record-unordered", false);
    store
}
