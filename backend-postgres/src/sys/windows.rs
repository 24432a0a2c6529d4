//! Windows has no TLS relay: on a TCP port, other local users could log in with this client's certificate.

use std::io;
use std::path::{Path, PathBuf};

use tokio::net::TcpStream;

/// Cannot be bound. Connecting rejects the configurations that would need it.
pub(crate) enum RelayListener {}

impl RelayListener {
    pub(crate) fn bind(_port: u16) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn directory(&self) -> &Path {
        match *self {}
    }

    pub(crate) async fn accept(&self) -> io::Result<TcpStream> {
        match *self {}
    }
}

/// Where libpq looks for the user's certificates.
pub(crate) fn libpq_directory() -> Option<PathBuf> {
    Some(PathBuf::from(std::env::var_os("APPDATA")?).join("postgresql"))
}
