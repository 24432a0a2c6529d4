//! How long an exit waits for each kind of [pending write](crate::types::pending).

use std::pin::pin;
use std::time::Duration;

use crate::types::pending::{Entry, PendingWrites};
use crate::{BackendContext, BootTime, WriteKind};

/// The last moment that an exit gives a write after it has stopped waiting for an outage to end.
pub(crate) const MOMENT: Duration = Duration::from_secs(1);
/// The same for a history whose requests succeed, so that a slow link does not cost the last records.
const HISTORY_MOMENT: Duration = Duration::from_secs(5);
/// The same for a quorum's slow node. It is short because a dead node delays every exit that long.
const REPLICA_MOMENT: Duration = Duration::from_millis(300);
/// The most for a clean-up that makes progress. Undoing an emulated read lock takes some thirty round trips.
const CLEANUP_MAX: Duration = Duration::from_secs(6);
/// Without progress for this long, the store counts as silent. A longer request timeout does not raise it: a read, a grant and
/// its release would then exceed [`CLEANUP_MAX`] anyway.
const SILENCE: Duration = Duration::from_secs(2);

impl Entry {
    /// The end of this write's last moment, in an exit that began at `began`.
    pub(crate) fn moment_ends(&self, began: BootTime) -> BootTime {
        let moment = match self.kind {
            WriteKind::Replica => REPLICA_MOMENT,
            WriteKind::History if self.error.is_none() => HISTORY_MOMENT,
            _ => MOMENT,
        };
        self.last_call.unwrap_or(began) + moment
    }

    /// Until when a clean-up's progress, or a waiter's removal, prolongs its last moment.
    pub(crate) fn progress_ends(&self, began: BootTime) -> BootTime {
        if self.kind == WriteKind::Leave {
            return self.helps_until;
        }
        let progressed_at =
            self.progressed_at.filter(|_| self.kind == WriteKind::Cleanup && self.error.is_none());
        progressed_at
            .map_or(BootTime::ZERO, |at| (at + SILENCE).min(self.last_call.unwrap_or(began) + CLEANUP_MAX))
    }
}

impl PendingWrites {
    /// Waits up to 300 ms for the [writes to replicas](PendingWrites::add_replica), unless the client's exit has done so.
    pub async fn await_replicas(&self, context: &BackendContext) {
        let began = context.now();
        let until = |entry: &Entry| match entry.kind {
            WriteKind::Replica => entry.moment_ends(began),
            _ => BootTime::ZERO,
        };
        self.drain(context, BootTime::ZERO, until).await;
    }

    /// Waits until each write has ended or reached the time that `until` gives it, and each attempt `attempts_until`.
    pub(crate) async fn drain(
        &self,
        context: &BackendContext,
        attempts_until: BootTime,
        until: impl Fn(&Entry) -> BootTime + Send + Sync,
    ) {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            let now = context.now();
            // Attempts come first, because one lists its clean-up before it ends.
            let attempt = (self.attempts() > 0 && now < attempts_until).then_some(attempts_until);
            let write = || self.find_map(|entry| Some(until(entry)).filter(|at| now < *at));
            let Some(next) = attempt.or_else(write) else { return };
            // Sleeps end early once the watchdog has stopped.
            if context.timeout_at(next, changed).await.is_none() && context.now() < next {
                return;
            }
        }
    }
}
