//! Names that this client released last, and that are probably still free.
//!
//! They are acquired by a cheaper statement (`sql/reacquire.sql`). A wrong guess costs one more statement, which writes
//! nothing; for a while after it, the name is not guessed again.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use leasehold_backend_common::Contended;
use leasehold_core::{BootTime, LeaseName};

/// Names that are remembered; above it all are forgotten.
const NAMES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct ReleasedNames {
    names: Mutex<HashSet<LeaseName>>,
    contended: Contended,
}

impl ReleasedNames {
    /// This client has freed the name.
    pub(crate) fn add(&self, name: &LeaseName) {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.insert(name.clone());
    }

    /// This client was refused the name.
    pub(crate) fn refused(&self, name: &LeaseName, now: BootTime) {
        self.contended.met(name, now);
    }

    /// Whether the name is probably free. True once for each release.
    pub(crate) fn take(&self, name: &LeaseName, now: BootTime) -> bool {
        let was_released = self.names.lock().unwrap_or_else(PoisonError::into_inner).remove(name);
        was_released && !self.contended.is_met(name, now)
    }
}
