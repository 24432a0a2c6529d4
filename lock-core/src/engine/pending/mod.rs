//! The one way to finish. Records, releases, history and a quorum's late copies are on the client's
//! [list](crate::types::pending), and this module waits for them and reports on them.
//!
//! | Write | Is retried | [`LeaseClient::flush`] waits |
//! |---|---|---|
//! | Record | for five minutes or one TTL, whichever is longer | as long |
//! | Release | while the grant may exist | as long, and a minute at most |
//! | Clean-up | for one TTL | up to two seconds; six while its requests succeed |
//! | Leave | for six seconds | up to two seconds; six if the entry belongs to a session |
//! | History | while its queue lives | a second; five while its requests succeed |
//! | Replica | never | 300 ms |
//!
//! [`retry`] sends them by the rules of [`Retry`](crate::kit::retry::Retry), and [`record`] keeps a record going without its caller.

pub(crate) mod record;
mod retry;

use std::pin::pin;
use std::time::Duration;

use crate::engine::events;
use crate::kit::drain::MOMENT;
use crate::types::pending::Entry;
use crate::{BackendError, BootTime, LeaseClient, PendingWrite, WriteKind};

/// How long a record is retried, unless its lease's TTL is longer. A stock failover takes up to 40 s.
pub(crate) const RECORD_LIMIT: Duration = Duration::from_secs(300);
/// The longest wait for a release, which only saves the next holder a TTL.
pub(crate) const RELEASE_WAIT_MAX: Duration = Duration::from_secs(60);
/// After this time a wait logs what it waits for.
const REPORT_AFTER: Duration = Duration::from_secs(3);
/// A client may have thousands of pending releases.
const REPORTED_MAX: usize = 10;

impl LeaseClient {
    /// The writes that the store has not acknowledged yet, oldest first.
    pub fn pending_writes(&self) -> Vec<PendingWrite> {
        if self.is_inherited() { Vec::new() } else { self.0.pending.snapshot(self.now()) }
    }

    /// Waits for the pending writes that are worth delaying an exit, and returns those that remain. The client stays open.
    ///
    /// It waits for the record of finished work while that is retried: for five minutes, or for one TTL if that is longer. It
    /// waits for a release while the store may still have the grant, and for a minute at most. The undo of an acquire that has
    /// failed with an unknown outcome is such a release. `limit` cuts both short; pass
    /// `Duration::MAX` for none. Whatever is left then gets one more second, and a history whose requests succeed gets five.
    /// Within `limit`, the clean-up of a cancelled acquire gets six while the store responds.
    /// After three seconds it [logs](crate::events) what it is waiting for.
    ///
    /// # Cancel safety
    /// If the future is dropped, the writes continue.
    pub async fn flush(&self, limit: Duration) -> Vec<PendingWrite> {
        if self.is_inherited() {
            return Vec::new();
        }
        let (pending, context, end) = (&self.0.pending, self.0.watchdog.context(), self.now() + limit);
        let waiting = async {
            // In this order, because a release follows the record of its work.
            for kind in [WriteKind::Record, WriteKind::Release] {
                // Tasks that keep locking must not prolong the wait.
                let began = self.now();
                let until = |entry: &Entry| match entry.kind == kind && entry.since <= began {
                    true => entry.helps_until.min(end),
                    false => BootTime::ZERO,
                };
                pending.drain(&context, BootTime::ZERO, until).await;
            }
        };
        self.reporting(waiting).await;
        let began = self.now();
        pending.last_call(began);
        let until = |entry: &Entry| entry.moment_ends(began).max(entry.progress_ends(began).min(end));
        pending.drain(&context, began + MOMENT, until).await;
        self.pending_writes()
    }

    /// Completes when a pending record is being retried, with its last error.
    pub async fn failing_record(&self) -> BackendError {
        let error_of =
            |entry: &Entry| entry.error.as_ref().filter(|_| entry.kind == WriteKind::Record).cloned();
        loop {
            let changed = self.0.pending.changed.notified();
            if let Some(error) = self.0.pending.find_map(error_of) {
                return error;
            }
            changed.await;
        }
    }

    /// The wait of [`LeaseClient::shutdown`], with the store left open.
    pub(crate) async fn await_cleanups(&self, limit: Duration) {
        if self.is_inherited() {
            return;
        }
        let (pending, context, began) = (&self.0.pending, self.0.watchdog.context(), self.now());
        let until = |entry: &Entry| match entry.kind {
            WriteKind::History | WriteKind::Replica => entry.moment_ends(began).min(began + limit),
            WriteKind::Leave => entry.progress_ends(began).min(began + limit),
            _ => began + limit,
        };
        pending.last_call(began);
        self.reporting(pending.drain(&context, began + limit, until)).await;
    }

    /// Logs the writes that a shutdown gives up, and returns the number that it reports.
    pub(super) fn report_unfinished(&self) -> usize {
        let mut left = self.pending_writes();
        left.retain(|write| write.kind != WriteKind::Replica);
        left.iter().take(REPORTED_MAX).for_each(|write| events::unfinished(self.profile().name, write));
        let may_hold = |write: &&PendingWrite| !matches!(write.kind, WriteKind::History | WriteKind::Leave);
        left.iter().filter(may_hold).count() + self.0.pending.attempts()
    }

    async fn reporting(&self, waiting: impl Future<Output = ()> + Send) {
        let mut waiting = pin!(waiting);
        if self.by(self.now() + REPORT_AFTER, &mut waiting).await.is_none() {
            let awaited = self.pending_writes().into_iter().filter(|write| write.kind != WriteKind::Replica);
            awaited.take(REPORTED_MAX).for_each(|write| events::awaited(self.profile().name, &write));
            waiting.await;
        }
    }
}
