//! The suite on a fleet whose source is sealed, at the stage `draining` of its migration.

#[path = "migrating/harness.rs"]
mod harness;

use leasehold_conformance::conformance_main;
use leasehold_core::migrate::Stage;

conformance_main!(|| harness::Migrating::new(Stage::Draining));
