//! Linux: the file is made with mknod, inspected with statx, and held by a descriptor that opens nothing.

mod clock_id;
mod writes;

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, Statx, StatxAttributes, StatxFlags, mknodat, statfs, statx,
};

pub(crate) use clock_id::clock_id;
pub(crate) use writes::Writes;

use crate::sys::files::{FileSystem, Identity, Inode, Place, companion};

/// A hold on the database that opens nothing (`O_PATH`), so that its end drops none of SQLite's locks
/// (`filp_close` in Linux leaves them alone): it tells the number of names, without a walk along the path.
#[derive(Debug)]
pub(crate) struct Handle(OwnedFd);

impl Handle {
    /// Of the file that `identity` tells of; none when another one is at the path.
    pub(crate) fn of(place: &Place, identity: &Identity) -> io::Result<Option<Self>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = Handle(rustix::fs::openat(CWD, &place.database, flags, Mode::empty())?);
        let seen = handle.see()?;
        Ok((seen.file == identity.database).then_some(handle))
    }

    /// Whether the file is there under one name: it was neither removed, nor replaced, nor linked.
    pub(crate) fn has_one_name(&self) -> bool {
        self.see().is_ok_and(|seen| seen.links == 1)
    }

    fn see(&self) -> io::Result<Inode> {
        Ok(Inode::of(&statx(&self.0, c"", AtFlags::EMPTY_PATH, StatxFlags::INO | StatxFlags::NLINK)?))
    }
}

impl Inode {
    fn of(seen: &Statx) -> Self {
        let device = u64::from(seen.stx_dev_major) << 32 | u64::from(seen.stx_dev_minor);
        Inode { file: (device, seen.stx_ino), links: u64::from(seen.stx_nlink) }
    }
}

/// Looks at a path; none when there is nothing.
///
/// Asks for no times: a kernel with fine-grained timestamps (6.13) would write the inode anew with the next commit
/// to the file, which makes that commit half as slow again.
pub(crate) fn see(path: &Path) -> io::Result<Option<Inode>> {
    match statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::INO | StatxFlags::NLINK) {
        Ok(seen) => Ok(Some(Inode::of(&seen))),
        Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => Ok(None),
        Err(e) => Err(e.into()),
    }
}

/// Makes an empty file for its owner only; fails if the path exists.
pub(crate) fn make_file(path: &Path) -> io::Result<()> {
    Ok(mknodat(CWD, path, FileType::RegularFile, Mode::RUSR | Mode::WUSR, 0)?)
}

pub(crate) fn file_system(path: &Path) -> io::Result<FileSystem> {
    // The numbers are 32 bits wide; the field's sign depends on the machine.
    Ok(FileSystem::from_magic(statfs(path)?.f_type as u64 & 0xffff_ffff))
}

/// Kernels before 5.8 do not tell.
pub(crate) fn is_mount_point(path: &Path) -> bool {
    statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS).is_ok_and(|seen| {
        seen.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT)
            && seen.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
    })
}

/// Whether this process has a file open that was removed from `path`. False without `/proc`.
pub(crate) fn holds_removed(path: &Path) -> bool {
    let removed = companion(path, " (deleted)");
    let mut open = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    open.any(|entry| fs::read_link(entry.path()).is_ok_and(|found| found == removed))
}
