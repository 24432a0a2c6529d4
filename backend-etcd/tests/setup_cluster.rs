//! The suite on three members with TLS, client certificates and the shipped role.

mod harness;

leasehold_conformance::setup_main!(harness::cluster);
