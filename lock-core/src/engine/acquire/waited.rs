//! The name that a client last had to wait for.
//!
//! A client that asks for it again at once will most likely wait again. It joins the store's queue before its first
//! attempt, which saves the refused attempts. A wrong guess costs one queue entry, and is not repeated.

use std::sync::Mutex;
use std::time::Duration;

use crate::types::sync::MutexExt;
use crate::{BootTime, LeaseName};

/// After this time, a wait says little about the next acquire.
const RECENT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Waited(Mutex<Option<(LeaseName, BootTime)>>);

impl Waited {
    /// Records a wait for `name` that ended at `now`.
    pub(crate) fn record(&self, name: &LeaseName, now: BootTime) {
        *self.0.locked() = Some((name.clone(), now));
    }

    /// As [`Waited::take`], without using the answer up.
    pub(super) fn is_recent(&self, name: &LeaseName, now: BootTime) -> bool {
        self.0.locked().as_ref().is_some_and(|(last, at)| last == name && now.since(*at) < RECENT)
    }

    /// Whether the last wait was for `name`, and recent. Each wait answers true once.
    pub(super) fn take(&self, name: &LeaseName, now: BootTime) -> bool {
        self.0.locked().take_if(|(last, _)| last == name).is_some_and(|(_, at)| now.since(at) < RECENT)
    }
}
