//! Names that change hands quickly.
//!
//! A waiter watches its predecessor's queue entry, and then the holder's key. After a brief hold, the client expects more of
//! them, and saves the second watch: its grant leaves the entry for the release to delete, and it makes an attempt as soon as
//! its predecessor's entry is gone. A wrong guess costs one write.

use std::time::Duration;

use leasehold_backend_common::Contended;
use leasehold_core::{BootTime, LeaseName, OwnerId};
use parking_lot::Mutex;

/// How long a holder's entry stays unless its release deletes it.
pub(crate) const LINGER: Duration = Duration::from_millis(50);
/// A shorter hold leaves time for the release to arrive.
const BRIEF: Duration = Duration::from_millis(25);

/// The names that this client has just held briefly after a wait.
#[derive(Debug, Default)]
pub(crate) struct BriefHolds {
    /// The last grant to a waiter. Sampling one at a time is enough.
    granted: Mutex<Option<(OwnerId, BootTime)>>,
    names: Contended,
}

impl BriefHolds {
    pub(crate) fn granted(&self, owner: OwnerId, now: BootTime) {
        *self.granted.lock() = Some((owner, now));
    }

    pub(crate) fn releasing(&self, owner: &OwnerId, name: &LeaseName, now: impl FnOnce() -> BootTime) {
        let Some((_, since)) = self.granted.lock().take_if(|(granted, _)| granted == owner) else { return };
        let now = now();
        // A semaphore counts the waiters of its gate, and would count a lingering entry too.
        if now < since + BRIEF && !name.as_str().starts_with(LeaseName::RESERVED) {
            self.names.met(name, now);
        }
    }

    pub(crate) fn has(&self, name: &LeaseName, now: BootTime) -> bool {
        self.names.is_met(name, now)
    }
}
