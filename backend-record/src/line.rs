//! The readers of one client take turns at a record, because only one of their concurrent writes could succeed.
//!
//! A turn only saves conflicts. So nobody waits long for a task that has stalled, or that is no longer polled.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use leasehold_core::{BackendError, BootTime, Claim, Mode, RenewAnswer, Renewal};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, oneshot};

use crate::call::Client;
use crate::format::Data;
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

impl Client {
    pub(crate) async fn turn_in(&self, line: Arc<Line>, patience: Duration) -> Turn {
        let (mut since, mut taking) = (self.context.now(), Box::pin(Arc::clone(&line.turn).lock_owned()));
        loop {
            let guard = self.context.timeout_at(since + patience, &mut taking).await;
            let mut moved_at = line.moved_at.lock();
            if guard.is_some() || *moved_at <= since {
                *moved_at = self.context.now();
                return (guard, Arc::clone(&line));
            }
            since = *moved_at;
        }
    }

    /// A reader's turn at its name's record of the kind `T`. Writers already queue in the client.
    pub(crate) async fn turn_at<T: Data>(&self, claim: &Claim) -> Option<Turn> {
        let line = (claim.mode == Mode::Shared).then(|| self.lines.of(T::key(&claim.name), Lane::Calls))?;
        Some(self.pool.behind_others(Lane::Calls, self.turn_in(line, PATIENCE)).await)
    }
}
