//! Reads input files up to a size limit.

use std::io::{self, Read};

/// Size limit of a password file.
pub(crate) const PASSWORD_BYTES_MAX: u64 = 64 * 1024;
/// Size limit of a PEM file. A system's whole CA bundle has about 250 KiB.
pub(crate) const PEM_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Reads a file or a pipe, and drops a UTF-8 byte order mark.
///
/// # Errors
/// [`io::ErrorKind::FileTooLarge`] if it has more than `bytes_max` bytes, or the error of the read.
pub fn read_limited(file: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    if file.take(bytes_max + 1).read_to_end(&mut contents)? as u64 > bytes_max {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    if contents.starts_with("\u{feff}".as_bytes()) {
        contents.drain(..3);
    }
    Ok(contents)
}
