//! Who wakes the waiters: releases in this process, by name; commits of other processes, by a watch on the
//! directory.
//!
//! 1. All backends of one process on one file share one table of [`Wakeups`]; a release wakes its name there.
//! 2. Every commit appends to the write-ahead log. The first waiter of a backend puts an inotify watch on the
//!    directory of the file (the log itself may be removed and made anew), and a task on the I/O runtime
//!    counts what happens to the log.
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
use leasehold_core::{BackendContext, Wakeups};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::sys::Writes;
use crate::sys::files::Place;

/// The waiters of this process on the file with this device and inode: all backends on it share them.
pub(crate) fn wakeups_of(file: (u64, u64)) -> Arc<Wakeups> {
    static FILES: Mutex<BTreeMap<(u64, u64), Weak<Wakeups>>> = Mutex::new(BTreeMap::new());
    let mut files = FILES.lock();
    if let Some(wakeups) = files.get(&file).and_then(Weak::upgrade) {
        return wakeups;
    }
    files.retain(|_, wakeups| wakeups.strong_count() > 0);
    let wakeups = Wakeups::new();
    files.insert(file, Arc::downgrade(&wakeups));
    wakeups
}

/// Counts the commits on one file, from the first waiter on.
pub(crate) struct Commits {
    context: BackendContext,
    place: Place,
    watch: Mutex<Watch>,
}

enum Watch {
    /// Nobody has waited yet.
    Unset,
    /// A task counts.
    Counting(watch::Receiver<u64>, tokio::task::AbortHandle),
    /// None could be had, or the file is closed.
    Unavailable,
}

impl Commits {
    pub(crate) fn new(context: &BackendContext, place: &Place) -> Self {
        Commits { context: context.clone(), place: place.clone(), watch: Mutex::new(Watch::Unset) }
    }

    /// A receiver that changes with every commit from now on.
    pub(crate) fn subscribe(&self) -> Option<watch::Receiver<u64>> {
        let mut watch = self.watch.lock();
        if matches!(*watch, Watch::Unset) {
            *watch = self.start().unwrap_or(Watch::Unavailable);
        }
        match &*watch {
            Watch::Counting(counted, _) => {
                let mut counted = counted.clone();
                counted.mark_unchanged();
                Some(counted)
            }
            Watch::Unset | Watch::Unavailable => None,
        }
    }

    /// Gives the watch up for good; waiters go on without it.
    pub(crate) fn close(&self) {
        let before = std::mem::replace(&mut *self.watch.lock(), Watch::Unavailable);
        if let Watch::Counting(_, task) = before {
            task.abort();
        }
    }

    fn start(&self) -> std::io::Result<Watch> {
        let _runtime = self.context.io().enter();
        let writes = Writes::watch(&self.place)?;
        let (count, counted) = watch::channel(0);
        // Ends with the last receiver, with the file, or with the runtime.
        let task = self.context.io().spawn(async move {
            let followed = pin!(writes.count_in(&count));
            select(pin!(count.closed()), followed).await;
        });
        Ok(Watch::Counting(counted, task.abort_handle()))
    }
}
