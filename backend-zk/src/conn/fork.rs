//! The ZooKeeper client uses async-io's process-wide reactor. Its thread starts once, and a forked child does not have it.

use leasehold_core::fork::Lazy;
use leasehold_core::{BackendError, ErrorKind, fork_count};

use crate::error::ERRORS;

/// Fails if an ancestor of this process had begun to connect, even with a client that it has closed since.
pub(crate) fn refuse_in_child(op: &'static str) -> Result<(), BackendError> {
    static FIRST_USER: Lazy<u64> = Lazy::new(fork_count);
    if *FIRST_USER == fork_count() {
        return Ok(());
    }
    let message = "ZooKeeper cannot be used after a fork if the parent has used it; nothing was sent. Connect only after the fork, or start this process with exec";
    Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, message))
}
