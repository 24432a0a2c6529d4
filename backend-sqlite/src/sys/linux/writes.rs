//! Writes to a database's log, seen by inotify.

use std::io;
use std::mem::MaybeUninit;

use parking_lot::Mutex;
use rustix::fd::OwnedFd;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;

use crate::sys::files::Place;

pub(crate) struct Writes {
    events: AsyncFd<OwnedFd>,
    /// The watch's descriptor.
    watched: Mutex<Option<i32>>,
}

impl Writes {
    /// Registers with the current runtime, and watches nothing yet.
    pub(crate) fn new() -> io::Result<Self> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        // Its successor is unsafe for the sake of values that swap their descriptor; an OwnedFd does not.
        #[allow(deprecated)]
        let events = AsyncFd::with_interest(events, Interest::READABLE)?;
        Ok(Writes { events, watched: Mutex::new(None) })
    }

    /// Watches the log and not its directory: for that, the kernel would walk all its cached entries each time.
    pub(crate) fn watch(&self, place: &Place) -> io::Result<()> {
        // Removing a file that is open only changes its link count.
        let interest = WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::MOVE_SELF;
        *self.watched.lock() = Some(inotify::add_watch(self.events.get_ref(), &place.wal, interest)?);
        Ok(())
    }

    pub(crate) fn unwatch(&self) {
        if let Some(watched) = self.watched.lock().take() {
            // Fails if the watch has gone with its file.
            let _ = inotify::remove_watch(self.events.get_ref(), watched);
        }
    }

    pub(crate) async fn count_in(&self, count: &watch::Sender<u64>) {
        while let Ok(mut ready) = self.events.readable().await {
            if is_written(self.events.get_ref()) {
                count.send_modify(|n| *n += 1);
            }
            ready.clear_ready();
        }
    }
}

/// Reads what has happened; whether it is more than the end of a watch.
fn is_written(events: &OwnedFd) -> bool {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut reader = inotify::Reader::new(events, &mut buffer);
    let mut written = false;
    // Ends with WOULDBLOCK when there is no more.
    while let Ok(event) = reader.next() {
        written |= !event.events().contains(ReadFlags::IGNORED);
    }
    written
}
