//! Whether this run has been told to stop. It then starts no new term, and does not wait for an outage to end.

use std::sync::atomic::{AtomicBool, Ordering};

use signal_hook::consts::{SIGABRT, SIGINT, SIGQUIT, SIGTERM};

static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// SIGHUP does not count, because daemons reload on it.
pub(super) fn is_requested_by(signal: i32) -> bool {
    matches!(signal, SIGABRT | SIGINT | SIGQUIT | SIGTERM)
}

/// Notes a signal for the command.
pub(super) fn note(signal: i32) {
    if is_requested_by(signal) {
        request();
    }
}

pub(super) fn request() {
    IS_REQUESTED.store(true, Ordering::Relaxed);
}

pub(super) fn is_requested() -> bool {
    IS_REQUESTED.load(Ordering::Relaxed)
}
