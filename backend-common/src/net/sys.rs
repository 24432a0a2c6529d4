//! What differs between operating systems: Unix sockets.

use std::io;
use std::path::Path;

use super::Stream;

pub(super) const HAS_UNIX_SOCKETS: bool = cfg!(unix);

#[cfg(unix)]
pub(super) async fn connect_unix(path: &Path) -> io::Result<Stream> {
    tokio::net::UnixStream::connect(path).await.map(Stream::Unix)
}

#[cfg(windows)]
pub(super) async fn connect_unix(_: &Path) -> io::Result<Stream> {
    Err(io::ErrorKind::Unsupported.into())
}
