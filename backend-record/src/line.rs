//! The readers of one client take turns at a record, because only one of their concurrent writes could succeed.
//!
//! A turn only saves conflicts. So nobody waits long for a task that has stalled, or that is no longer polled.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use leasehold_core::{BackendContext, BackendError, BootTime, RenewAnswer, Renewal};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, oneshot};

use crate::pool::Lane;

/// While a line stands still, one task passes it in this time.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);

type Reply = oneshot::Sender<Result<RenewAnswer, BackendError>>;

#[derive(Default)]
pub(crate) struct Lines(Mutex<HashMap<(String, Lane), Weak<Line>>>);

#[derive(Default)]
pub(crate) struct Line {
    turn: Arc<tokio::sync::Mutex<()>>,
    moved_at: Mutex<BootTime>,
    /// The task that has the next turn sends all of them.
    pub(crate) renewals: Mutex<Vec<(Renewal, Reply)>>,
}

/// The next task's turn begins when this is dropped.
pub(crate) type Turn = (Option<OwnedMutexGuard<()>>, Arc<Line>);

impl Lines {
    pub(crate) fn of(&self, key: String, lane: Lane) -> Arc<Line> {
        let mut lines = self.0.lock();
        if lines.len() == lines.capacity() {
            lines.retain(|_, line| line.strong_count() > 0);
        }
        let known = lines.entry((key, lane)).or_default();
        let line = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&line);
        line
    }
}

impl Line {
    pub(crate) async fn turn(self: Arc<Self>, context: &BackendContext, patience: Duration) -> Turn {
        let (mut since, mut taking) = (context.now(), Box::pin(Arc::clone(&self.turn).lock_owned()));
        loop {
            let guard = context.timeout_at(since + patience, &mut taking).await;
            let mut moved_at = self.moved_at.lock();
            if guard.is_some() || *moved_at <= since {
                *moved_at = context.now();
                return (guard, Arc::clone(&self));
            }
            since = *moved_at;
        }
    }
}
