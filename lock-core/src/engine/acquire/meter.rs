//! The metrics of one acquire.

use crate::metrics::Meters;
use crate::{BootTime, LeaseClient, LeaseName};

/// An acquire under way, for whoever wants figures. Dropped before its end, it was cancelled.
pub(crate) struct Acquiring<'a> {
    client: &'a LeaseClient,
    name: &'a LeaseName,
    meters: &'static Meters,
    started: BootTime,
    waits: bool,
    outcome: &'static str,
}

impl<'a> Acquiring<'a> {
    /// None where nothing is measured.
    #[inline]
    pub(crate) fn new(client: &'a LeaseClient, name: &'a LeaseName, waits: bool) -> Option<Self> {
        let meters = client.0.lanes.meters?;
        if waits {
            meters.waiters(1);
        }
        Some(Acquiring { client, name, meters, started: client.now(), waits, outcome: "cancelled" })
    }

    #[inline]
    pub(crate) fn end(acquiring: Option<Self>, outcome: impl FnOnce() -> &'static str) {
        if let Some(acquiring) = &mut { acquiring } {
            acquiring.outcome = outcome();
        }
    }
}

impl Drop for Acquiring<'_> {
    fn drop(&mut self) {
        if self.waits {
            self.meters.waiters(-1);
        }
        self.meters.acquired(self.name, self.outcome, self.client.now().since(self.started));
    }
}
