//! When the next cleanup pass of [`super::upkeep`] is due, and where it starts.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use leasehold_backend_common::Flag;
use leasehold_core::OwnerId;
use parking_lot::Mutex;

/// One pass for so many grants. It divides 2³², so the counter may wrap.
pub(super) const EVERY: u32 = 256;

#[derive(Debug)]
pub(crate) struct Upkeep {
    grants: AtomicU32,
    pub(super) running: Flag,
    pub(crate) statements: AtomicU64,
    /// The last name that was scanned.
    pub(super) after: Mutex<String>,
}

impl Default for Upkeep {
    fn default() -> Self {
        // A random start lets processes that live for one grant take their turn too.
        let [a, b, c, d, ..] = *OwnerId::random().as_bytes();
        let grants = AtomicU32::new(u32::from_ne_bytes([a, b, c, d]));
        Upkeep { grants, running: Flag::default(), statements: AtomicU64::new(0), after: Mutex::default() }
    }
}

impl Upkeep {
    /// Counts a grant. True once in [`EVERY`] calls.
    pub(super) fn is_due(&self) -> bool {
        self.grants.fetch_add(1, Ordering::Relaxed).is_multiple_of(EVERY)
    }
}
