//! A client's list of the writes that the store has not acknowledged yet.
//!
//! A write is on the list while its [`Ticket`] lives. Whoever sends the write owns the ticket, so the list itself does no I/O.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use slab::Slab;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::types::sync::{MutexExt, guarded};
use crate::{BackendError, BootTime, LeaseName};

/// What a [`PendingWrite`] is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum WriteKind {
    /// The record of a finished period, key or step, or the deletion of a finished job's step log.
    Record,
    /// The release of a lease, or of a grant that a failed acquire may have left.
    Release,
    /// The removal of an internal lease, or of a grant that a cancelled acquire may have left.
    Cleanup,
    /// The removal of a waiter's entry from the store's queue.
    Leave,
    /// Records of the history.
    History,
    /// The copy for a quorum's node that is slower than the majority.
    Replica,
}

impl WriteKind {
    /// Whether an exit waits for it through an outage, which is true of records and releases.
    pub fn delays_exit(self) -> bool {
        matches!(self, WriteKind::Record | WriteKind::Release)
    }

    /// A short, stable identifier for logs and JSON.
    pub fn word(self) -> &'static str {
        match self {
            WriteKind::Record => "record",
            WriteKind::Release => "release",
            WriteKind::Cleanup => "cleanup",
            WriteKind::Leave => "leave",
            WriteKind::History => "history",
            WriteKind::Replica => "replica",
        }
    }
}

/// A write that the store has not acknowledged yet. See [`LeaseClient::flush`](crate::LeaseClient::flush).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PendingWrite {
    /// What it is for.
    pub kind: WriteKind,
    /// The name of its lease, without the suffix of a permit.
    pub name: LeaseName,
    /// The time since it was started.
    pub waited: Duration,
    /// Why its last request failed; `None` unless it is being retried.
    pub error: Option<BackendError>,
}

impl fmt::Display for PendingWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            WriteKind::Record => "the record of the finished work under",
            WriteKind::Release => "the release of",
            WriteKind::Cleanup => "the clean-up of",
            WriteKind::Leave => "the removal of a waiter from the queue of",
            WriteKind::History => "the history of",
            WriteKind::Replica => "a slow node's copy of",
        };
        write!(f, "{what} {:?}", self.name)?;
        self.error.iter().try_for_each(|error| write!(f, " ({error})"))
    }
}

/// The name that the user gave, and a serial number.
type Key = (LeaseName, u64);

/// An empty list keeps at most this many slots, so that a burst's memory is returned.
const IDLE_SLOTS_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) kind: WriteKind,
    pub(crate) since: BootTime,
    /// Until when a record, a release or a leave is worth delaying an exit.
    pub(crate) helps_until: BootTime,
    /// When an exit first gave it a last moment, which is granted only once.
    pub(crate) last_call: Option<BootTime>,
    /// When its call last reported progress.
    pub(crate) progressed_at: Option<BootTime>,
    pub(crate) error: Option<BackendError>,
    key: Key,
}

#[derive(Debug, Default)]
struct Table {
    /// Every release passes through here, so it is not sorted.
    entries: Slab<Entry>,
    /// The writes that later calls on their name wait for, with their slots.
    barriers: BTreeMap<Key, (usize, CancellationToken)>,
}

/// The writes that a client's exit waits for. A backend whose writes outlast their caller creates the list, and shares it with
/// its clients through [`Facets::pending`](crate::backend::Facets::pending).
#[derive(Debug, Default)]
pub struct PendingWrites {
    table: Mutex<Table>,
    serial: AtomicU64,
    /// These two save each acquire and release a lock.
    listed: AtomicUsize,
    barriers: AtomicUsize,
    /// Acquires in flight. Each may leave a clean-up behind.
    attempts: AtomicUsize,
    pub(crate) changed: Notify,
}

impl PendingWrites {
    /// Lists a [write to a replica](WriteKind::Replica) of `name` that begins `now`, until the ticket is dropped. The client
    /// does not retry it.
    #[must_use = "dropping the ticket removes the write from the list"]
    pub fn add_replica(self: &Arc<Self>, name: &LeaseName, now: BootTime) -> Ticket {
        self.add(WriteKind::Replica, name, now, now)
    }

    pub(crate) fn add(
        self: &Arc<Self>,
        kind: WriteKind,
        name: &LeaseName,
        since: BootTime,
        helps_until: BootTime,
    ) -> Ticket {
        let key = (name.given(), self.serial.fetch_add(1, Ordering::Relaxed));
        let entry = Entry {
            kind,
            since,
            helps_until,
            last_call: None,
            progressed_at: None,
            error: None,
            key: key.clone(),
        };
        let slot = self.table.locked().entries.insert(entry);
        self.listed.fetch_add(1, Ordering::Relaxed);
        Ticket { list: Arc::clone(self), key, slot }
    }

    pub(crate) fn attempt(self: &Arc<Self>) -> InFlight {
        self.attempts.fetch_add(1, Ordering::AcqRel);
        InFlight(Arc::clone(self))
    }

    pub(crate) fn attempts(&self) -> usize {
        self.attempts.load(Ordering::Acquire)
    }

    pub(crate) fn count(&self) -> usize {
        self.listed.load(Ordering::Relaxed)
    }

    /// The writes, oldest first.
    pub(crate) fn snapshot(&self, now: BootTime) -> Vec<PendingWrite> {
        let show = |(_, entry): (usize, &Entry)| {
            let ((name, serial), error) = (entry.key.clone(), entry.error.clone());
            (serial, PendingWrite { kind: entry.kind, name, waited: now.since(entry.since), error })
        };
        let by_serial: BTreeMap<u64, PendingWrite> = self.table.locked().entries.iter().map(show).collect();
        by_serial.into_values().collect()
    }

    pub(crate) fn find_map<T>(&self, find: impl FnMut(&Entry) -> Option<T>) -> Option<T> {
        self.table.locked().entries.iter().map(|(_, entry)| entry).find_map(find)
    }

    pub(crate) fn last_call(&self, now: BootTime) {
        self.table.locked().entries.iter_mut().for_each(|(_, entry)| _ = entry.last_call.get_or_insert(now));
    }

    /// The background releases of `name` and its permits, which a try must not overtake.
    pub(crate) fn releases_of(&self, name: &LeaseName) -> Option<Barriers> {
        self.barriers(name, u64::MAX, |kind| kind != WriteKind::Record)
    }

    fn barriers(&self, name: &LeaseName, before: u64, wanted: fn(WriteKind) -> bool) -> Option<Barriers> {
        if self.barriers.load(Ordering::Acquire) == 0 {
            return None;
        }
        let (name, table) = (name.given(), self.table.locked());
        let found: Vec<_> = table
            .barriers
            .range((name.clone(), 0)..(name, before))
            .filter(|(_, (slot, _))| wanted(table.entries[*slot].kind))
            .map(|(_, (_, barrier))| barrier.clone())
            .collect();
        (!found.is_empty()).then_some(Barriers(found))
    }

    fn open(&self, barrier: Option<(usize, CancellationToken)>) {
        if let Some((_, barrier)) = barrier {
            self.barriers.fetch_sub(1, Ordering::AcqRel);
            guarded(|| barrier.cancel());
        }
    }
}

/// Earlier writes that a call has to follow.
pub(crate) struct Barriers(Vec<CancellationToken>);

impl Barriers {
    pub(crate) async fn passed(self) {
        for barrier in self.0 {
            barrier.cancelled().await;
        }
    }
}

/// Keeps one write on the list until it is dropped.
#[derive(Debug)]
pub struct Ticket {
    list: Arc<PendingWrites>,
    key: Key,
    slot: usize,
}

impl Ticket {
    fn with<T>(&self, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.list.table.locked().entries.get_mut(self.slot).map(change)
    }

    pub(crate) fn name(&self) -> &LeaseName {
        &self.key.0
    }

    pub(crate) fn kind(&self) -> Option<WriteKind> {
        self.with(|entry| entry.kind)
    }

    pub(crate) fn error(&self) -> Option<BackendError> {
        self.with(|entry| entry.error.clone()).flatten()
    }

    pub(crate) fn set_error(&self, error: Option<&BackendError>) {
        let error = error.map(BackendError::without_source);
        self.with(|entry| entry.error = error);
        self.list.changed.notify_waiters();
    }

    /// A function that notes the progress of this write, and that may outlive the ticket.
    pub(crate) fn progress(&self) -> impl Fn(BootTime) + Send + Sync + use<> {
        let (list, slot, serial) = (Arc::clone(&self.list), self.slot, self.key.1);
        move |at| {
            if let Some(entry) = list.table.locked().entries.get_mut(slot).filter(|it| it.key.1 == serial) {
                entry.progressed_at = entry.progressed_at.max(Some(at));
            }
        }
    }

    /// The store has acknowledged a release that will be repeated as a precaution.
    pub(crate) fn becomes_cleanup(&self) {
        self.with(|entry| (entry.kind, entry.error, entry.progressed_at) = (WriteKind::Cleanup, None, None));
        self.list.changed.notify_waiters();
    }

    /// A further clean-up of the same name.
    pub(crate) fn another(&self, now: BootTime) -> Ticket {
        self.list.add(WriteKind::Cleanup, self.name(), now, now)
    }

    /// Makes later calls on the name wait for this write, because its own caller no longer does.
    pub(crate) fn close_barrier(&self) {
        self.list.table.locked().barriers.entry(self.key.clone()).or_insert_with(|| {
            self.list.barriers.fetch_add(1, Ordering::AcqRel);
            (self.slot, CancellationToken::new())
        });
    }

    pub(crate) fn open_barrier(&self) {
        let barrier = self.list.table.locked().barriers.remove(&self.key);
        self.list.open(barrier);
    }

    /// The earlier records of the name that continue in the background.
    pub(crate) fn records_ahead(&self) -> Option<Barriers> {
        self.list.barriers(&self.key.0, self.key.1, |kind| kind == WriteKind::Record)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut table = self.list.table.locked();
        let barrier = table.barriers.remove(&self.key);
        table.entries.remove(self.slot);
        if table.entries.is_empty() && table.entries.capacity() > IDLE_SLOTS_MAX {
            table.entries = Slab::new();
        }
        drop(table);
        self.list.listed.fetch_sub(1, Ordering::Relaxed);
        self.list.open(barrier);
        self.list.changed.notify_waiters();
    }
}

/// Counts one attempt until it is dropped.
pub(crate) struct InFlight(Arc<PendingWrites>);

impl Drop for InFlight {
    fn drop(&mut self) {
        if self.0.attempts.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}
