//! Reads the files that a URL names, up to a size limit.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Size limit of a password file.
pub(crate) const PASSWORD_BYTES_MAX: u64 = 64 * 1024;
/// Size limit of a PEM file. A system's whole CA bundle has about 250 KiB.
pub(crate) const PEM_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Reads a file or a pipe, and drops a UTF-8 byte order mark.
pub(crate) fn read_limited(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    if File::open(path)?.take(bytes_max + 1).read_to_end(&mut contents)? as u64 > bytes_max {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    if contents.starts_with("\u{feff}".as_bytes()) {
        contents.drain(..3);
    }
    Ok(contents)
}
