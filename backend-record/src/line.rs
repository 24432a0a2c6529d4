//! The readers of one client take turns at a record, because only one of their concurrent writes could succeed.
//!
//! A turn only saves conflicts. So nobody waits long for a task that has stalled, or that is no longer polled.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use leasehold_backend_common::turns::{self, Priority, Turns};
use leasehold_core::{BackendContext, BackendError, BootTime, RenewAnswer, Renewal};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::pool::Lane;

/// While a line stands still, one task passes it in this time.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);

type Reply = oneshot::Sender<Result<RenewAnswer, BackendError>>;

#[derive(Default)]
pub(crate) struct Lines(Mutex<HashMap<(String, Lane), Weak<Line>>>);

pub(crate) struct Line {
    turns: Arc<Turns>,
    moved_at: Mutex<BootTime>,
    /// The task that has the next turn sends all of them.
    pub(crate) renewals: Mutex<Vec<(Renewal, Reply)>>,
}

/// The next task's turn begins when this is dropped.
pub(crate) type Turn = (Option<turns::Turn>, Arc<Line>);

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

impl Default for Line {
    fn default() -> Self {
        Line { turns: Turns::new(1), moved_at: Mutex::default(), renewals: Mutex::default() }
    }
}

impl Line {
    pub(crate) async fn turn(
        self: Arc<Self>,
        context: &BackendContext,
        patience: Duration,
        priority: Priority,
    ) -> Turn {
        let mut since = context.now();
        let mut taking = Box::pin(self.turns.take(priority, since));
        loop {
            let guard = context.timeout_at(since + patience, &mut taking).await.flatten();
            let mut moved_at = self.moved_at.lock();
            if guard.is_some() || *moved_at <= since {
                *moved_at = context.now();
                return (guard, Arc::clone(&self));
            }
            since = *moved_at;
        }
    }
}
