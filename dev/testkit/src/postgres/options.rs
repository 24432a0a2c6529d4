//! How a server is to run.

use std::path::PathBuf;

use super::{PostgresServer, StartError};

/// How a server is to run: by default alone, with the stock limit of 100 connections, without TLS, and trusting whoever comes.
#[derive(Clone, Debug)]
pub struct PostgresOptions {
    pub(super) settings: Vec<(String, String)>,
    pub(super) access: Vec<String>,
    pub(super) is_standby: bool,
    /// Where the socket of the primary is that it follows, and its port.
    pub(super) follows: Option<(PathBuf, u16)>,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<(crate::tls::Pki, crate::tls::Identity)>,
}

impl PostgresOptions {
    /// A plain server.
    pub fn new() -> Self {
        PostgresOptions {
            settings: Vec::new(),
            access: Vec::new(),
            is_standby: false,
            follows: None,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    /// A setting, as in `postgresql.conf`. The last one of a name counts.
    #[must_use]
    pub fn set(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.push((name.into(), value.into()));
        self
    }

    /// A line of `pg_hba.conf` for those who come by TCP, in place of the one that trusts everybody. More of them are
    /// looked at in the order in which they were given.
    #[must_use]
    pub fn access(mut self, line: impl Into<String>) -> Self {
        self.access.push(line.into());
        self
    }

    /// It stays in recovery, as a standby whose primary is away: it may be read and not written.
    #[must_use]
    pub fn standby(mut self) -> Self {
        self.is_standby = true;
        self
    }

    /// It begins as a copy of `primary` and follows it, until it is [promoted](PostgresServer::promote). It needs as many
    /// connections as that.
    #[must_use]
    pub fn standby_of(mut self, primary: &PostgresServer) -> Self {
        self.follows = Some((primary.socket_dir().to_owned(), primary.port()));
        self.set("wal_retrieve_retry_interval", "100ms")
    }

    /// The server speaks TLS with this certificate, and knows client certificates that the authority signed.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(mut self, pki: &crate::tls::Pki, server: &crate::tls::Identity) -> Self {
        self.tls = Some((pki.clone(), server.clone()));
        self
    }

    /// Starts it; it answers when this returns.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(self) -> Result<PostgresServer, StartError> {
        PostgresServer::start(self)
    }
}

impl Default for PostgresOptions {
    fn default() -> Self {
        Self::new()
    }
}
