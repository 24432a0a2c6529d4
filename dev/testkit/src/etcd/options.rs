//! How a server is to run.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use super::{EtcdServer, StartError};

/// How a server is to run: by default as a stock server does, alone, without TLS and without authentication.
#[derive(Clone, Debug)]
pub struct EtcdOptions {
    pub(super) program: PathBuf,
    pub(super) heartbeat: Duration,
    pub(super) election: Duration,
    pub(super) args: Vec<OsString>,
    pub(super) on_disk: bool,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<crate::tls::ServerTls>,
}

impl EtcdOptions {
    /// The executable that `LEASEHOLD_TEST_ETCD` names, or the one in `PATH`.
    pub fn default_program() -> PathBuf {
        std::env::var_os("LEASEHOLD_TEST_ETCD").unwrap_or_else(|| "etcd".into()).into()
    }

    /// A stock server.
    pub fn new() -> Self {
        EtcdOptions {
            program: Self::default_program(),
            heartbeat: Duration::from_millis(100),
            election: Duration::from_secs(1),
            args: Vec::new(),
            on_disk: false,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    /// That version lacks some flags, and has to start in order to be refused. The system's own is newer.
    pub(super) fn is_3_3(&self) -> bool {
        let version = || std::process::Command::new(&self.program).arg("--version").output();
        self.program.is_absolute()
            && version().is_ok_and(|said| said.stdout.starts_with(b"etcd Version: 3.3."))
    }

    /// Other times: the shortest lease is one and a half election timeouts, in whole seconds.
    #[must_use]
    pub fn times(mut self, heartbeat: Duration, election: Duration) -> Self {
        (self.heartbeat, self.election) = (heartbeat, election);
        self
    }

    /// Whether the log is kept on a disk, as in production. The default is memory.
    #[must_use]
    pub fn on_disk(mut self, on_disk: bool) -> Self {
        self.on_disk = on_disk;
        self
    }

    /// One more argument of the program.
    #[must_use]
    pub fn arg(mut self, arg: impl Into<OsString>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Clients come by TLS, with a certificate of their own where `wants_client`.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(mut self, pki: &crate::tls::Pki, server: &crate::tls::Identity, wants_client: bool) -> Self {
        self.tls = Some(crate::tls::ServerTls { pki: pki.clone(), server: server.clone(), wants_client });
        self
    }

    /// Starts it; it answers when this returns.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(self) -> Result<EtcdServer, StartError> {
        EtcdServer::start(self)
    }
}

impl Default for EtcdOptions {
    fn default() -> Self {
        Self::new()
    }
}
