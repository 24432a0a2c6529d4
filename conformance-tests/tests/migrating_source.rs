//! The suite on a fleet in the phase `source` of its migration.

#[path = "migrating/harness.rs"]
mod harness;

use leasehold_conformance::conformance_main;
use leasehold_core::migrate::Stage;

conformance_main!(|| harness::Migrating::new(Stage::Source));
