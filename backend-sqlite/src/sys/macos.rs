//! macOS: the file is inspected by its path only.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use leasehold_core::OwnerId;
use rustix::fs::{CWD, RenameFlags, renameat_with, statfs};

use crate::sys::files::{FileSystem, Inode, is_gone};

/// File systems whose locks and shared memory work among the processes of one machine.
const LOCAL: [&str; 2] = ["apfs", "hfs"];

/// None if nothing is at the path.
pub(crate) fn see(path: &Path) -> io::Result<Option<Inode>> {
    match fs::symlink_metadata(path) {
        Ok(seen) => Ok(Some(Inode { file: (seen.dev(), seen.ino()), links: seen.nlink() })),
        Err(e) if is_gone(&e) => Ok(None),
        Err(e) => Err(e),
    }
}

/// Makes an empty file for its owner only; fails if the path exists.
///
/// mknod needs root. The file is closed before it gets its name, since a close would drop the locks that another thread
/// has taken on it meanwhile.
pub(crate) fn make_file(path: &Path) -> io::Result<()> {
    let fresh = path.with_file_name(format!(".leasehold-{}", OwnerId::random().to_hex()));
    drop(File::options().write(true).create_new(true).mode(0o600).open(&fresh)?);
    renameat_with(CWD, &fresh, CWD, path, RenameFlags::NOREPLACE).map_err(|e| {
        let _ = fs::remove_file(&fresh);
        e.into()
    })
}

pub(crate) fn file_system(path: &Path) -> io::Result<FileSystem> {
    let bytes = statfs(path)?.f_fstypename.into_iter().take_while(|byte| *byte != 0);
    let name: String = bytes.map(|byte| char::from(byte.cast_unsigned())).collect();
    Ok(FileSystem { magic: None, is_local: LOCAL.contains(&name.as_str()), name })
}
