//! Who wakes the waiters: releases in this process, by name; commits of other processes, by a watch on the
//! log.
//!
//! 1. All backends of one process on one file share one table of [`Wakeups`]; a release wakes its name there.
//! 2. Every commit appends to the write-ahead log. While a backend has subscribers it has an inotify watch on the log, and
//!    a task on the I/O runtime counts the events. Without subscribers, a commit does not wake the process.
//! 3. A counted commit says that *something* was written: the waiter looks ([`crate::wait::waiter`]).
//!
//! What can go wrong, and where it is handled:
//! * No watch can be had (limit of instances or watches, or not Linux), or it breaks: waiters look again after a pause, as
//!   they do anyway.
//! * The kernel drops events when nobody reads them (`Q_OVERFLOW`): counted as a commit.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};

use futures_util::future::select;
use leasehold_core::fork::Static;
use leasehold_core::{BackendContext, Wakeups};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::sys::Writes;
use crate::sys::files::Place;

/// The waiters of this process on the file with this device and inode: all backends on it share them.
pub(crate) fn wakeups_of(file: (u64, u64)) -> Arc<Wakeups> {
    static FILES: Static<BTreeMap<(u64, u64), Weak<Wakeups>>> = Static::new(BTreeMap::new());
    let mut files = FILES.locked();
    if let Some(wakeups) = files.get(&file).and_then(Weak::upgrade) {
        return wakeups;
    }
    files.retain(|_, wakeups| wakeups.strong_count() > 0);
    let wakeups = Wakeups::new();
    files.insert(file, Arc::downgrade(&wakeups));
    wakeups
}

/// Counts the commits on one file, while somebody is subscribed.
pub(crate) struct Commits {
    context: BackendContext,
    place: Place,
    watch: Arc<Mutex<Watch>>,
}

enum Watch {
    /// Nobody has subscribed yet, or no inotify instance could be had.
    Unset,
    /// The instance outlasts its subscribers, because closing one blocks for milliseconds.
    Open(Counter),
    /// With the file.
    Closed,
}

struct Counter {
    /// Owned by the task.
    writes: Weak<Writes>,
    counted: watch::Receiver<u64>,
    task: tokio::task::AbortHandle,
    subscribers: usize,
}

/// Tells of the commits since it was made.
pub(crate) struct Subscription {
    counted: watch::Receiver<u64>,
    watch: Arc<Mutex<Watch>>,
}

impl Commits {
    pub(crate) fn new(context: &BackendContext, place: &Place) -> Self {
        Commits { context: context.clone(), place: place.clone(), watch: Arc::new(Mutex::new(Watch::Unset)) }
    }

    /// None if no watch can be had.
    pub(crate) fn subscribe(&self) -> Option<Subscription> {
        let mut watch = self.watch.lock();
        if matches!(*watch, Watch::Unset) {
            *watch = Watch::Open(self.start().ok()?);
        }
        let Watch::Open(counter) = &mut *watch else { return None };
        let writes = counter.writes.upgrade()?;
        if counter.subscribers == 0 {
            writes.watch(&self.place).ok()?;
        }
        counter.subscribers += 1;
        let mut counted = counter.counted.clone();
        counted.mark_unchanged();
        Some(Subscription { counted, watch: Arc::clone(&self.watch) })
    }

    /// Gives the watch up for good; waiters go on without it.
    pub(crate) fn close(&self) {
        let before = std::mem::replace(&mut *self.watch.lock(), Watch::Closed);
        if let Watch::Open(counter) = before {
            counter.task.abort();
        }
    }

    fn start(&self) -> std::io::Result<Counter> {
        let _runtime = self.context.io().enter();
        let owned = Arc::new(Writes::new()?);
        let writes = Arc::downgrade(&owned);
        let (count, counted) = watch::channel(0);
        // Ends with the last receiver, with the file, or with the runtime.
        let task = self.context.io().spawn(async move {
            let followed = pin!(owned.count_in(&count));
            select(pin!(count.closed()), followed).await;
        });
        Ok(Counter { writes, counted, task: task.abort_handle(), subscribers: 0 })
    }
}

impl Subscription {
    /// Waits for a commit. False if none is counted any more.
    pub(crate) async fn next(&mut self) -> bool {
        self.counted.changed().await.is_ok()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let Watch::Open(counter) = &mut *self.watch.lock() else { return };
        counter.subscribers -= 1;
        if counter.subscribers == 0
            && let Some(writes) = counter.writes.upgrade()
        {
            writes.unwatch();
        }
    }
}
