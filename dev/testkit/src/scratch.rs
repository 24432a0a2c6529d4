//! Directories that go away with the test.

use std::ffi::OsStr;
use std::fs::Permissions;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::RUN_MARK;

const MEMORY: &str = "/dev/shm";
/// Several test modules start servers at once, and one etcd takes over 120 MB. A stock container has 64 MB.
const MEMORY_BYTES_MIN: u64 = 1 << 30;

/// The bytes that an ordinary user can still write to the file system of `path`.
///
/// # Errors
/// When `path` does not exist.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let stats = rustix::fs::statvfs(path)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// Short, since the paths of sockets begin with it.
fn prefix(mark: Option<&OsStr>) -> String {
    let mut hasher = DefaultHasher::new();
    mark.hash(&mut hasher);
    format!("leasehold-test-{:08x}", hasher.finish() >> 32)
}

fn own_prefix() -> String {
    prefix(std::env::var_os(RUN_MARK).as_deref())
}

/// An empty directory on a local file system, removed on drop.
#[derive(Debug)]
pub struct Scratch(TempDir);

impl Scratch {
    /// Makes one that its owner alone may enter.
    ///
    /// # Panics
    /// When the temporary directory is full or read-only: no test can run then.
    pub fn new() -> Self {
        Scratch(tempfile::Builder::new().prefix(&own_prefix()).tempdir().expect("a temporary directory"))
    }

    /// Makes one in memory where the machine has room for it in `/dev/shm`, for what a process writes
    /// while it is watched: a writer that waits for a disk can neither be stopped nor killed meanwhile.
    ///
    /// # Panics
    /// As [`Scratch::new`].
    pub fn in_memory() -> Self {
        if !free_bytes(Path::new(MEMORY)).is_ok_and(|free| free >= MEMORY_BYTES_MIN) {
            return Self::new();
        }
        let made = tempfile::Builder::new().prefix(&own_prefix()).tempdir_in(MEMORY);
        made.map_or_else(|_| Self::new(), Scratch)
    }

    /// Makes one that every user may enter and list, but not write to.
    ///
    /// # Panics
    /// As [`Scratch::new`].
    pub fn readable_by_all() -> Self {
        let scratch = Self::new();
        set_mode(scratch.path(), 0o755).expect("own directory");
        scratch
    }

    /// Removes the directories of the run with this [`RUN_MARK`]. What a `static` keeps, or a killed process, is never dropped.
    pub fn remove_all_of(mark: &OsStr) {
        let prefix = prefix(Some(mark));
        let places = [std::env::temp_dir(), PathBuf::from(MEMORY)];
        for entry in places.iter().filter_map(|place| place.read_dir().ok()).flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(&prefix) {
                let _ = std::fs::remove_dir_all(entry.path());
            }
        }
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// A path in it.
    pub fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path().join(name)
    }

    /// What a file in it holds; empty when it is not there.
    pub fn read(&self, name: impl AsRef<Path>) -> String {
        std::fs::read(self.join(name)).map_or_else(|_| String::new(), |b| String::from_utf8_lossy(&b).into())
    }
}

impl Default for Scratch {
    fn default() -> Self {
        Self::new()
    }
}

/// Sets the permission bits of a file or directory.
pub(crate) fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    std::fs::set_permissions(path, Permissions::from_mode(mode))
}
