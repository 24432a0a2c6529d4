//! Names that are probably free: this client released them last, or one of its waiters was notified.
//!
//! They are acquired by a cheaper statement (`sql/reacquire.sql`, `sql/take_turn.sql`). A wrong guess costs one more
//! statement, which writes nothing. For a while after a refusal, this client's own release is no reason for a guess.

use std::collections::HashMap;

use leasehold_backend_common::Contended;
use leasehold_core::{BootTime, LeaseName};
use parking_lot::Mutex;

/// Names that are remembered; above it all are forgotten.
const NAMES_MAX: usize = 1024;

/// Why a name is probably free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hint {
    OwnRelease,
    Notified,
}

#[derive(Debug, Default)]
pub(crate) struct ReleasedNames {
    names: Mutex<HashMap<LeaseName, Hint>>,
    contended: Contended,
}

impl ReleasedNames {
    pub(crate) fn add(&self, name: &LeaseName, hint: Hint) {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.insert(name.clone(), hint);
    }

    /// This client was refused the name.
    pub(crate) fn refused(&self, name: &LeaseName, now: BootTime) {
        self.contended.met(name, now);
    }

    /// Whether this client was refused the name recently.
    pub(crate) fn is_contended(&self, name: &LeaseName, now: BootTime) -> bool {
        self.contended.is_met(name, now)
    }

    /// Why the name is probably free. Each hint is returned once.
    pub(crate) fn take(&self, name: &LeaseName, now: BootTime) -> Option<Hint> {
        let hint = self.names.lock().remove(name);
        hint.filter(|hint| *hint == Hint::Notified || !self.contended.is_met(name, now))
    }
}
