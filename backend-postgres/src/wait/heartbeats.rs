//! Refreshing an entry of a long queue without writing the row.
//!
//! The queue is one value, so n waiters that each rewrite it write n² bytes. Instead, a waiter publishes its new expiry as an
//! advisory lock of the listener's session (`sql/heartbeat.sql`), which is not logged. The first waiter whose entry runs low
//! copies all expiries into the row (`sql/extend.sql`). Only the row decides, so clients without heartbeats can share it.

use std::time::Duration;

use leasehold_core::{BootTime, Claim};
use sqlx::postgres::PgRow;
use tokio::sync::oneshot;

/// Fewer than a session's share of the server's lock table, which is 64 by default. Further waiters write the row.
pub(super) const LOCKS_MAX: usize = 50;

/// A request to the listener. It is dropped unanswered if there is no heartbeat.
pub(crate) struct Heartbeat {
    pub(super) claim: Claim,
    pub(super) ttl: Duration,
    pub(super) answer: oneshot::Sender<PgRow>,
}

#[derive(Debug)]
struct Lock {
    claim: Claim,
    key: i64,
    until: BootTime,
}

/// The heartbeats that one session holds.
#[derive(Debug, Default)]
pub(super) struct Heartbeats(Vec<Lock>);

impl Heartbeats {
    /// Removes and returns the keys that a new heartbeat has to unlock: the waiter's last one, and expired ones. None if there
    /// is no room for it.
    pub(super) fn make_room(&mut self, claim: &Claim, now: BootTime) -> Option<Vec<i64>> {
        let is_obsolete = |lock: &mut Lock| {
            lock.until <= now || (lock.claim.owner == claim.owner && lock.claim.name == claim.name)
        };
        let keys = self.0.extract_if(.., is_obsolete).map(|lock| lock.key).collect();
        (self.0.len() < LOCKS_MAX).then_some(keys)
    }

    pub(super) fn add(&mut self, claim: Claim, key: i64, until: BootTime) {
        self.0.push(Lock { claim, key, until });
    }
}
