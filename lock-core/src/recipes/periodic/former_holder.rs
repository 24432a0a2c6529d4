//! After an outage, a job's former holder gets a moment to record its work before a waiter repeats it.
//!
//! The holder's lease may have expired during the outage, although its work had finished. Both then reach the store at
//! about the same time, and without this pause the waiter would often be first.
//!
//! A grant that ends early does not prove that its work is recorded. etcd and ZooKeeper restart a TTL when they return, and
//! report only an upper bound of what remains.

use std::sync::Mutex;
use std::time::Duration;

use crate::types::sync::MutexExt;
use crate::{BootTime, Lease, LeaseClient};

/// From the waiter's first response after an outage. It covers a request of the holder that hangs for a store's default
/// timeout of 2 s, and leaves the name idle for less than 5 s.
const GRACE: Duration = Duration::from_millis(2_500);
/// On a slow link the grace grows by this many reads of the record, which is about what a new connection and a write take.
const READS_PER_RECORD: u32 = 8;
const SLOW_LINK_MAX: Duration = Duration::from_secs(5);
/// A shorter wait has met a broken connection, not an outage.
const OUTAGE_MIN: Duration = Duration::from_secs(1);
/// The grace takes at most this fraction of a `max_hold` or a `progress_every`.
const LIMIT_DIVISOR: u32 = 10;

/// What one waiter knows about the holder before it.
#[derive(Debug)]
pub struct FormerHolder {
    client: LeaseClient,
    began: BootTime,
    seen: Mutex<Seen>,
}

#[derive(Debug)]
struct Seen {
    /// The store's last response.
    answered: BootTime,
    /// Its first response after the last outage.
    recovered: Option<BootTime>,
    granted: BootTime,
}

impl FormerHolder {
    /// For a wait that begins now. `after_outage` says that the client has just connected after failed attempts.
    pub fn new(client: &LeaseClient, after_outage: bool) -> Self {
        let began = client.now();
        let recovered = after_outage.then_some(began);
        let seen = Seen { answered: began, recovered, granted: began };
        FormerHolder { client: client.clone(), began, seen: Mutex::new(seen) }
    }

    /// Notes a response of the store.
    fn answered<T>(&self, then: impl FnOnce(&mut Seen, BootTime) -> T) -> T {
        let (now, failed_at) = (self.client.now(), self.client.failed_at());
        let mut seen = self.seen.locked();
        if failed_at > seen.answered && now.since(self.began) >= OUTAGE_MIN {
            seen.recovered = Some(now);
        }
        seen.answered = now;
        then(&mut seen, now)
    }

    /// Notes a refusal.
    pub fn refused(&self) {
        self.answered(|_, _| ());
    }

    /// Notes the grant.
    pub fn granted(&self) {
        self.answered(|seen, now| seen.granted = now);
    }

    /// Whether the store has failed since the grant.
    pub fn has_failed_since_grant(&self) -> bool {
        self.client.failed_at() > self.seen.locked().granted
    }

    /// Call this when the record has been read under `lease`, and does not show the job as done. Sleeps for at most `limit`
    /// if the former holder may still write it, and returns whether it slept.
    pub async fn await_record(&self, lease: &Lease, limit: Duration) -> bool {
        let (now, until) = self.answered(|seen, now| {
            // A read that has timed out says nothing about the link.
            let read = now.since(seen.granted.max(self.client.failed_at()));
            let slow_link = (read * READS_PER_RECORD).min(SLOW_LINK_MAX);
            (now, seen.recovered.map(|at| at + GRACE + slow_link))
        });
        let own_limit =
            lease.cell.hard_end().since(now).min(lease.cell.plan.progress_every.unwrap_or(Duration::MAX));
        let pause = until.unwrap_or(now).since(now).min(limit).min(own_limit / LIMIT_DIVISOR);
        if pause.is_zero() || mutant!(NoGraceAfterOutage) {
            return false;
        }
        self.client.0.watchdog.sleep_until(now + pause).await;
        lease.report_progress();
        true
    }
}
