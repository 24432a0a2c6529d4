//! The etcd lease that new joint grants and new groups of readers share for a moment.

use std::time::Duration;

use leasehold_core::BootTime;
use parking_lot::Mutex;

/// How long new joint grants reuse an etcd lease. Their deadlines are earlier by up to as much.
pub(crate) const REUSE_FOR: Duration = Duration::from_millis(100);

/// The last etcd lease that was created for such an acquire, with its TTL and anchor. Nobody renews or revokes it, so
/// sharing it ties no grant to another. A renewal must not use it: it may be older than the key's present lease.
#[derive(Debug, Default)]
pub(crate) struct RecentLease(Mutex<Option<(i64, u64, BootTime)>>);

impl RecentLease {
    pub(crate) fn get(&self, ttl_s: u64, reuse_for: Duration, now: BootTime) -> Option<(i64, BootTime)> {
        let (lease, ttl, anchor) = (*self.0.lock())?;
        (ttl == ttl_s && now < anchor + reuse_for).then_some((lease, anchor))
    }

    pub(crate) fn keep(&self, lease: i64, ttl_s: u64, anchor: BootTime) {
        *self.0.lock() = Some((lease, ttl_s, anchor));
    }

    pub(crate) fn forget(&self) {
        *self.0.lock() = None;
    }
}
