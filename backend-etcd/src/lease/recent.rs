//! The etcd leases that new joint grants and readers share for a while. Nobody renews or revokes them, so sharing one ties no grant
//! to another.

use std::collections::HashMap;
use std::time::Duration;

use leasehold_core::BootTime;
use parking_lot::Mutex;

/// How long new joint grants reuse an etcd lease. Their deadlines are earlier by up to as much.
pub(crate) const REUSE_FOR: Duration = Duration::from_millis(100);
/// Leases of each kind that are remembered. Above it all are forgotten, which only costs new ones.
const LEASES_MAX: usize = 256;

/// An etcd lease for new keys. A renewed key must not move to it: it may be older than the key's present lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecentLease {
    pub(crate) id: i64,
    pub(crate) ttl_s: u64,
    /// A revision that was read after `anchor` and before the lease was created, or 0.
    pub(crate) since: i64,
    pub(crate) anchor: BootTime,
}

#[derive(Debug, Default)]
pub(crate) struct RecentLeases {
    by_ttl: Mutex<HashMap<u64, RecentLease>>,
    /// Leases for a group's record, by the readers' leases that they were created to outlast.
    covers: Mutex<HashMap<Vec<i64>, i64>>,
}

impl RecentLeases {
    pub(crate) fn get(&self, ttl_s: u64, reuse_for: Duration, now: BootTime) -> Option<RecentLease> {
        self.by_ttl.lock().get(&ttl_s).copied().filter(|lease| now < lease.anchor + reuse_for)
    }

    pub(crate) fn keep(&self, lease: RecentLease) {
        with_room(&mut self.by_ttl.lock()).insert(lease.ttl_s, lease);
    }

    pub(crate) fn cover_of(&self, leases: &[i64]) -> Option<i64> {
        self.covers.lock().get(leases).copied()
    }

    pub(crate) fn keep_cover(&self, leases: Vec<i64>, cover: i64) {
        with_room(&mut self.covers.lock()).insert(leases, cover);
    }

    pub(crate) fn forget(&self) {
        self.by_ttl.lock().clear();
        self.covers.lock().clear();
    }
}

fn with_room<K, V>(leases: &mut HashMap<K, V>) -> &mut HashMap<K, V> {
    if leases.len() >= LEASES_MAX {
        leases.clear();
    }
    leases
}
