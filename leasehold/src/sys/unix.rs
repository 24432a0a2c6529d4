//! Linux and macOS.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

pub(crate) fn path_from_url(decoded: String) -> PathBuf {
    decoded.into()
}

/// A temporary file with the permissions of an ordinary new one: the umask applies.
pub(crate) fn temporary_file(prefix: &str, directory: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new().prefix(prefix).permissions(Permissions::from_mode(0o666)).tempfile_in(directory)
}

pub(crate) fn write_at_start(file: &File, bytes: &[u8]) -> io::Result<()> {
    file.write_all_at(bytes, 0)
}

/// Makes the rename of a file in `directory` durable.
pub(crate) fn sync_rename(directory: &Path, _renamed: &File) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// For the rotation of the audit log.
#[cfg(feature = "history")]
pub(crate) mod log {
    use std::fs::{File, TryLockError};
    use std::io;
    use std::os::unix::fs::MetadataExt;
    use std::path::Path;

    pub(crate) fn id_of(file: &File) -> io::Result<u64> {
        Ok(file.metadata()?.ino())
    }

    pub(crate) fn id_at(path: &Path) -> io::Result<u64> {
        Ok(path.metadata()?.ino())
    }

    /// Locks the log itself, and returns the file whose close ends the lock.
    pub(crate) fn lock_for_rotation<'a>(log: &'a File, _path: &Path) -> Result<&'a File, TryLockError> {
        log.try_lock().map(|()| log)
    }
}
