//! The suite on an ensemble of three servers with TLS, client certificates, a login and the shipped ACL.

mod harness;

use leasehold_conformance::setup_main;

setup_main!(harness::cluster);
