//! What macOS and Windows do without `/proc`, `O_PATH` and inotify.

use std::io;
use std::path::{Path, PathBuf};

use tokio::sync::watch;

use crate::sys::files::{Identity, Place};

/// These systems have no time namespaces, so all processes of a machine read one clock.
///
/// The id is the same after a reboot. That is safe, because no holder survives one, and a row that ends more than its TTL
/// from now counts as another clock's (see [`crate::lease::record`]).
pub(crate) fn clock_id() -> String {
    format!("{}+0.0", std::env::consts::OS)
}

/// Identifies the database by its path.
#[derive(Debug)]
pub(crate) struct Handle {
    path: PathBuf,
    file: (u64, u64),
}

impl Handle {
    /// None if another file than that of `identity` is at the path.
    pub(crate) fn of(place: &Place, identity: &Identity) -> io::Result<Option<Self>> {
        let is_same = super::see(&place.database)?.is_some_and(|seen| seen.file == identity.database);
        Ok(is_same.then(|| Handle { path: place.database.clone(), file: identity.database }))
    }

    /// Whether the file was neither removed, nor replaced, nor linked.
    pub(crate) fn has_one_name(&self) -> bool {
        matches!(super::see(&self.path), Ok(Some(seen)) if seen.file == self.file && seen.links == 1)
    }
}

/// Cannot be created, so waiters poll for the commits of other processes.
pub(crate) enum Writes {}

impl Writes {
    pub(crate) fn new() -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn watch(&self, _: &Place) -> io::Result<()> {
        match *self {}
    }

    pub(crate) fn unwatch(&self) {
        match *self {}
    }

    pub(crate) async fn count_in(&self, _: &watch::Sender<u64>) {
        match *self {}
    }
}

/// Only Linux can mount a single file.
pub(crate) fn is_mount_point(_: &Path) -> bool {
    false
}

/// Windows cannot remove a file that SQLite has open. macOS can, and does not show it.
pub(crate) fn holds_removed(_: &Path) -> bool {
    false
}
