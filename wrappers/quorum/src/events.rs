//! The events of a quorum. [`leasehold_core::events`] lists them with all others.

use std::time::Duration;

use tracing::{info, warn};

const QUORUM: &str = "leasehold::quorum";

/// Reports that a quorum's `node`, counted from 1, stays in quarantine for `out`.
pub(crate) fn forgot(backend: &'static str, node: usize, out: Duration) {
    let out_ms = u64::try_from(out.as_millis()).unwrap_or(u64::MAX);
    warn!(target: QUORUM, backend, node, out_ms, "node has lost its data");
}

/// Reports that a quorum has an even number of `nodes`.
pub(crate) fn even_quorum(backend: &'static str, nodes: usize) {
    warn!(target: QUORUM, backend, nodes, "an even number of nodes tolerates no more failures than one fewer");
}

/// Reports that a quorum's `node`, counted from 1, has left its quarantine.
pub(crate) fn votes_again(backend: &'static str, node: usize) {
    info!(target: QUORUM, backend, node, "node votes again");
}
