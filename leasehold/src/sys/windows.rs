//! Windows.

use std::fs::{File, Metadata};
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// A URL has a slash before the drive letter, and a path does not.
pub(crate) fn path_from_url(decoded: String) -> PathBuf {
    match decoded.as_bytes() {
        [b'/', drive, b':', ..] if drive.is_ascii_alphabetic() => decoded[1..].into(),
        _ => decoded.into(),
    }
}

/// A temporary file, which inherits the permissions of its directory.
pub(crate) fn temporary_file(prefix: &str, directory: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new().prefix(prefix).tempfile_in(directory)
}

/// Who may write a file follows from its directory.
pub(crate) fn copy_owner(_old: &Metadata, _new: &File) -> io::Result<(bool, bool)> {
    Ok((true, true))
}

/// Copies the read-only attribute. Who may read the file follows from its directory.
pub(crate) fn copy_access(_path: &Path, old: &Metadata, new: &File) -> io::Result<bool> {
    new.set_permissions(old.permissions()).map(|()| true)
}

pub(crate) fn write_at_start(mut file: &File, bytes: &[u8]) -> io::Result<()> {
    file.rewind()?;
    file.write_all(bytes)
}

/// Flushes the renamed file with its metadata: a directory cannot be opened as a `File`.
pub(crate) fn sync_rename(_directory: &Path, renamed: &File) -> io::Result<()> {
    renamed.sync_all()
}

/// For the rotation of the audit log.
#[cfg(feature = "history")]
pub(crate) mod log {
    use std::fs::{File, TryLockError};
    use std::io;
    use std::path::Path;

    pub(crate) fn id_of(file: &File) -> io::Result<u64> {
        Ok(winapi_util::file::information(file)?.file_index())
    }

    pub(crate) fn id_at(path: &Path) -> io::Result<u64> {
        id_of(&File::open(path)?)
    }

    /// Locks `PATH.lock`, and returns the file whose close ends the lock. Locks are mandatory here, so one on the log
    /// itself would fail the writes of other processes.
    pub(crate) fn lock_for_rotation(_log: &File, path: &Path) -> Result<File, TryLockError> {
        let lock =
            File::options().write(true).create(true).truncate(false).open(path.with_added_extension("lock"));
        let lock = lock.map_err(TryLockError::Error)?;
        lock.try_lock().map(|()| lock)
    }
}
