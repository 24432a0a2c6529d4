//! Linux and macOS.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

pub(crate) fn path_from_url(decoded: String) -> PathBuf {
    decoded.into()
}

/// A temporary file with the permissions of an ordinary new one: the umask applies.
pub(crate) fn temporary_file(prefix: &str, directory: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new().prefix(prefix).permissions(Permissions::from_mode(0o666)).tempfile_in(directory)
}

/// Gives `new` the owner and the group of `old`, as far as this user may. Returns whether it has each of them.
pub(crate) fn copy_owner(old: &Metadata, new: &File) -> io::Result<(bool, bool)> {
    let own = new.metadata()?;
    let has_group = own.gid() == old.gid() || fchown(new, None, Some(old.gid())).is_ok();
    let has_owner = own.uid() == old.uid() || fchown(new, Some(old.uid()), None).is_ok();
    Ok((has_owner, has_group))
}

/// Gives `new` the owner, group and permissions of the file at `path`. Returns false if the owner or the group cannot be
/// kept, and that changes who may read the file.
pub(crate) fn copy_access(path: &Path, old: &Metadata, new: &File) -> io::Result<bool> {
    let (has_owner, has_group) = copy_owner(old, new)?;
    #[cfg(target_os = "linux")]
    copy_acl(path, new)?;
    #[cfg(not(target_os = "linux"))]
    let _ = path;
    // Last, because a new owner clears the set-ID bits.
    new.set_permissions(old.permissions())?;
    let (group_reads, others_read) = (old.mode() & 0o040 != 0, old.mode() & 0o004 != 0);
    let owner_reads = has_owner || old.uid() == 0 || (group_reads && others_read);
    Ok(owner_reads && (has_group || group_reads == others_read))
}

#[cfg(target_os = "linux")]
fn copy_acl(path: &Path, new: &File) -> io::Result<()> {
    use rustix::fs::{XattrFlags, fsetxattr, getxattr};
    use rustix::io::Errno;

    const ACL: &str = "system.posix_acl_access";
    // The kernel's limit for an attribute.
    let mut acl = vec![0; 1 << 16];
    match getxattr(path, ACL, &mut acl[..]) {
        Ok(length) => Ok(fsetxattr(new, ACL, &acl[..length], XattrFlags::empty())?),
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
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
