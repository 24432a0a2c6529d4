//! The suite on leases in rows on a primary with a synchronous standby.

mod harness;

leasehold_conformance::setup_main!(harness::replicated);
