//! Windows: a lock belongs to its handle, so the file may be opened and closed freely.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::windows::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf, Prefix};

use crate::sys::files::{FileSystem, Inode, is_gone};

/// `FILE_FLAG_BACKUP_SEMANTICS | FILE_FLAG_OPEN_REPARSE_POINT`: opens directories too, and follows no link.
const LIKE_LSTAT: u32 = 0x0200_0000 | 0x0020_0000;
const ERROR_CANT_RESOLVE_FILENAME: i32 = 1921;

/// None if nothing is at the path.
pub(crate) fn see(path: &Path) -> io::Result<Option<Inode>> {
    // A handle without access rights conflicts with no other.
    let file = match File::options().access_mode(0).custom_flags(LIKE_LSTAT).open(path) {
        Err(e) if is_gone(&e) => return Ok(None),
        opened => opened?,
    };
    let seen = winapi_util::file::information(&file)?;
    Ok(Some(Inode { file: (seen.volume_serial_number(), seen.file_index()), links: seen.number_of_links() }))
}

/// Without the `\\?\` prefix where possible, so that messages show the familiar path.
pub(crate) fn canonicalize(path: &Path) -> io::Result<PathBuf> {
    dunce::canonicalize(path)
}

/// New directories inherit the permissions of their parent.
pub(crate) fn make_directories(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)
}

/// Makes an empty file with the permissions of its directory; fails if the path exists.
pub(crate) fn make_file(path: &Path) -> io::Result<()> {
    File::create_new(path).map(drop)
}

/// Symbolic links that lead in a circle.
pub(crate) fn is_loop(error: &io::Error) -> bool {
    error.raw_os_error() == Some(ERROR_CANT_RESOLVE_FILENAME)
}

/// The number of hard links.
pub(crate) fn links(path: &Path, _: &Metadata) -> io::Result<u64> {
    Ok(see(path)?.ok_or(io::ErrorKind::NotFound)?.links)
}

/// The canonical path of a file on a mapped network drive names the share.
pub(crate) fn file_system(path: &Path) -> io::Result<FileSystem> {
    let is_local = matches!(
        fs::canonicalize(path)?.components().next(),
        Some(Component::Prefix(prefix)) if matches!(prefix.kind(), Prefix::VerbatimDisk(_))
    );
    let name = if is_local { "a local drive" } else { "a network share" };
    Ok(FileSystem { magic: None, name: name.to_owned(), is_local })
}

pub(crate) fn check_file_access(path: &Path) -> io::Result<()> {
    File::options().read(true).write(true).open(path).map(drop)
}

/// Only creating a file would tell, so SQLite's own error reports a directory that is not writable.
pub(crate) fn check_directory_access(_: &Path) -> io::Result<()> {
    Ok(())
}

/// No mode bits: access control lists are not examined.
pub(crate) fn mode(_: &Path) -> io::Result<u32> {
    Ok(0)
}

/// The space that this user may still write.
pub(crate) fn free_bytes(path: &Path) -> io::Result<u64> {
    fs4::available_space(path)
}
