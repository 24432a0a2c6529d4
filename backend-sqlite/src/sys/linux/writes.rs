//! Writes to a database and its log, seen by inotify on their directory.

use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fd::OwnedFd;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;

use crate::sys::files::Place;

pub(crate) struct Writes {
    events: AsyncFd<OwnedFd>,
    names: Vec<Vec<u8>>,
}

impl Writes {
    /// Registers with the current runtime.
    pub(crate) fn watch(place: &Place) -> io::Result<Self> {
        let directory = place.database.parent().unwrap_or(Path::new("/"));
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let interest = WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        inotify::add_watch(&events, directory, interest | WatchFlags::ONLYDIR)?;
        // Its successor is unsafe for the sake of values that swap their descriptor; an OwnedFd does not.
        #[allow(deprecated)]
        let events = AsyncFd::with_interest(events, Interest::READABLE)?;
        let names = [place.database.file_name(), place.wal.file_name()].into_iter().flatten();
        Ok(Writes { events, names: names.map(|name| name.as_bytes().to_vec()).collect() })
    }

    pub(crate) async fn count_in(&self, count: &watch::Sender<u64>) {
        while let Ok(mut ready) = self.events.readable().await {
            if is_written(self.events.get_ref(), &self.names) {
                count.send_modify(|n| *n += 1);
            }
            ready.clear_ready();
        }
    }
}

/// Reads what has happened; whether any of it concerns these files.
fn is_written(events: &OwnedFd, names: &[Vec<u8>]) -> bool {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut reader = inotify::Reader::new(events, &mut buffer);
    let mut written = false;
    // Ends with WOULDBLOCK when there is no more.
    while let Ok(event) = reader.next() {
        written |= event.events().contains(ReadFlags::QUEUE_OVERFLOW)
            || event.file_name().is_some_and(|name| names.iter().any(|known| known == name.to_bytes()));
    }
    written
}
