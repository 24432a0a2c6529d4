//! The suite on a ZooKeeper server with TLS, client certificates, and a login that all nodes belong to. It needs two
//! processors for minutes: `cargo xtask test tls` runs it.

mod harness;

use leasehold_conformance::setup_main;

setup_main!(harness::tls);
