//! The relay's socket: abstract on Linux, and in a private temporary directory on macOS.

use std::io;
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};

#[cfg(target_os = "linux")]
type Directory = PathBuf;
#[cfg(target_os = "macos")]
type Directory = tempfile::TempDir;

#[cfg(target_os = "linux")]
fn directory() -> io::Result<Directory> {
    Ok(format!("\0leasehold-{}-{:016x}", std::process::id(), leasehold_core::backend::unique_u64()).into())
}

#[cfg(target_os = "macos")]
fn directory() -> io::Result<Directory> {
    use std::os::unix::fs::PermissionsExt;
    tempfile::Builder::new().permissions(std::fs::Permissions::from_mode(0o700)).tempdir()
}

/// Listens where sqlx expects a server's socket.
pub(crate) struct RelayListener {
    listener: UnixListener,
    directory: Directory,
}

impl RelayListener {
    pub(crate) fn bind(port: u16) -> io::Result<Self> {
        let directory = directory()?;
        let listener = UnixListener::bind(Path::join(directory.as_ref(), format!(".s.PGSQL.{port}")))?;
        Ok(RelayListener { listener, directory })
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.as_ref()
    }

    /// The next connection from this process. Others are closed.
    pub(crate) async fn accept(&self) -> io::Result<UnixStream> {
        loop {
            let (local, _) = self.listener.accept().await?;
            if local.peer_cred()?.pid() == i32::try_from(std::process::id()).ok() {
                return Ok(local);
            }
        }
    }
}

/// Where libpq looks for the user's certificates.
pub(crate) fn libpq_directory() -> Option<PathBuf> {
    Some(std::env::home_dir()?.join(".postgresql"))
}
