//! Keeps a group's record alive until the last deadline of its readers, and little longer.
//!
//! No etcd lease here is kept alive, so a change of the leader can only make one last longer.
//!
//! 1. A move of the record reads it together with all readers' keys, puts it on an etcd lease that outlives each of their
//!    deadlines, and compares the record's revision.
//! 2. A reader first writes its key, and is granted or renewed only after a move that has read that key. All later moves read
//!    it too.
//! 3. After two lost races, the second winner has read the first one's write, and so the key. Nobody needs a third try.

use std::cmp::Reverse;

use etcd_client::{Compare, CompareOp, TxnOp};
use leasehold_core::BackendError;

use crate::core::{Found, TRIES_MAX};
use crate::error::{ERRORS, Failure};
use crate::lease::chunk::seconds;
use crate::lease::readers::call::Readers;
use crate::lease::readers::key::{Reader, put};
use crate::wait::line::Sight;

const RACES_MAX: usize = 2;
/// How many etcd leases one move asks for their remaining time. The others count with their whole TTL.
const LOOKS_MAX: usize = 16;

impl Readers<'_> {
    /// Moves the record of the group in `sight`, for at least `least_s` seconds if it has to create an etcd lease. Deletes it if
    /// it has no readers. Returns whether the group goes on.
    pub(super) async fn cover(&self, mut sight: Sight, least_s: u64) -> Result<bool, BackendError> {
        let Some(first) = sight.group().cloned() else { return Ok(false) };
        let (mut last, mut races) = (first.modified, 0);
        for _ in 0..TRIES_MAX {
            let is_same = |it: &&Found| (it.created, &it.value) == (first.created, &first.value);
            let Some(group) = sight.group().filter(is_same) else { return Ok(false) };
            races += usize::from(std::mem::replace(&mut last, group.modified) != group.modified);
            if races == RACES_MAX {
                return Ok(true);
            }
            let (mut compares, lease) = (group.is_same(&self.key), self.lease_for(&sight, least_s).await?);
            let write = if let Some(lease) = lease {
                put(&self.key, &*group.value, lease)
            } else {
                compares.push(Compare::create_revision(&*self.stem, CompareOp::Equal, 0).with_prefix());
                TxnOp::delete(&*self.key, None)
            };
            sight = match self.change(compares, vec![write]).await {
                Ok(changed) if changed.is_done => return Ok(lease.is_some()),
                Ok(changed) => changed.sight,
                Err(Failure::LeaseGone) => self.look().await?,
                Err(Failure::Error(error)) => return Err(error),
            };
        }
        Err(ERRORS.busy(self.call.op()))
    }

    /// An etcd lease that outlives the deadlines of all readers, if there are any.
    async fn lease_for(&self, sight: &Sight, mut ttl_s: u64) -> Result<Option<i64>, BackendError> {
        let latest = latest(&sight.readers);
        if latest.len() < 2 {
            return Ok(latest.first().map(|reader| reader.lease));
        }
        for (at, reader) in latest.iter().enumerate() {
            let mut most_s = reader.record.ttl_s;
            if most_s > ttl_s && at < LOOKS_MAX {
                // Only an upper bound, because a new leader restarts it. Zero may come from a member that has not heard of
                // the lease yet.
                let left = self.store.left(reader.lease, self.call).await?;
                most_s = left.filter(|left| !left.is_zero()).map_or(most_s, seconds).min(most_s);
            }
            ttl_s = ttl_s.max(most_s);
        }
        self.new_lease(ttl_s).await.map(Some)
    }
}

/// The readers that may have the last deadline, longest TTL first. An etcd lease outlives the deadline of every key that was
/// written before its creation and has no longer TTL.
fn latest(readers: &[Reader]) -> Vec<&Reader> {
    let mut latest: Vec<&Reader> = readers.iter().collect();
    latest.sort_by_key(|reader| Reverse((reader.record.ttl_s, reader.record.since, reader.lease)));
    latest.dedup_by_key(|reader| reader.lease);
    let mut covered = 0;
    latest.retain(|reader| {
        let (since, modified) = (reader.record.since, reader.modified.unsigned_abs());
        let is_later = modified > covered;
        // Otherwise it was read before a restore.
        if since < modified {
            covered = covered.max(since);
        }
        is_later
    });
    latest
}

#[cfg(test)]
mod tests {
    use leasehold_core::{HolderInfo, OwnerId};

    use super::*;
    use crate::lease::readers::key::ReaderRecord;

    #[test]
    fn only_a_younger_lease_with_no_shorter_ttl_stands_for_another() {
        let leases = |keys: &[(i64, u64, u64, i64)]| {
            let reader = |&(lease, ttl_s, since, modified): &(i64, u64, u64, i64)| {
                let (owner, info) = (OwnerId::random(), HolderInfo::default());
                let record = ReaderRecord { owner, ttl_s, since, acquired_ms: 0, info };
                Reader { record, key: String::new(), created: 1, modified, lease }
            };
            let readers: Vec<Reader> = keys.iter().map(reader).collect();
            latest(&readers).iter().map(|reader| reader.lease).collect::<Vec<_>>()
        };
        assert_eq!(leases(&[(1, 30, 0, 5), (2, 30, 5, 6)]), [2]);
        assert_eq!(leases(&[(1, 30, 4, 7), (2, 30, 5, 6)]), [2, 1], "they overlapped");
        assert_eq!(leases(&[(1, 60, 0, 5), (2, 30, 5, 6)]), [1, 2], "the older one is longer");
        assert_eq!(leases(&[(1, 30, 4, 5), (1, 30, 4, 6)]), [1], "one batch");
        assert_eq!(leases(&[(1, 30, 900, 5), (2, 30, 5, 6)]), [1, 2], "a revision from before a restore");
    }
}
