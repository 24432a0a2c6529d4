//! How a server is to run.

use std::time::Duration;

use super::{StartError, ZkEnsemble, ZkServer};

/// How a server is to run: by default with a short tick, so that sessions may be as short as tests need them, and
/// otherwise with stock limits: sessions of up to 40 s, and 60 connections from one address.
#[derive(Clone, Debug)]
pub struct ZkOptions {
    pub(super) tick: Duration,
    pub(super) session_min: Option<Duration>,
    pub(super) session_max: Option<Duration>,
    /// In ticks: how long a member may lag before it is given up.
    pub(super) sync_limit: u32,
    pub(super) lines: Vec<String>,
    pub(super) on_disk: bool,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<crate::tls::ServerTls>,
}

impl ZkOptions {
    /// How long a tick is, unless somebody wants another one.
    pub const TICK: Duration = Duration::from_millis(100);
    /// The longest session of a stock server: twenty ticks of 2 s.
    pub const SESSION_MAX: Duration = Duration::from_secs(40);

    /// The default.
    pub fn new() -> Self {
        ZkOptions {
            tick: Self::TICK,
            session_min: None,
            session_max: Some(Self::SESSION_MAX),
            sync_limit: 5,
            lines: Vec::new(),
            on_disk: false,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    /// As a server runs whose administrator changed nothing: sessions of 4 to 40 s.
    pub fn stock() -> Self {
        ZkOptions { tick: Duration::from_secs(2), session_max: None, ..Self::new() }
    }

    /// Whether the log is kept on a disk, as in production. The default is memory.
    #[must_use]
    pub fn on_disk(mut self, on_disk: bool) -> Self {
        self.on_disk = on_disk;
        self
    }

    /// Another tick: sessions are counted in it, and are at least two of them long by default.
    #[must_use]
    pub fn tick(mut self, tick: Duration) -> Self {
        self.tick = tick;
        self
    }

    /// Other bounds for sessions.
    #[must_use]
    pub fn sessions(mut self, min: Duration, max: Duration) -> Self {
        (self.session_min, self.session_max) = (Some(min), Some(max));
        self
    }

    /// How many ticks a member may lag before the others give it up; 5 by default.
    #[must_use]
    pub fn sync_limit(mut self, ticks: u32) -> Self {
        self.sync_limit = ticks;
        self
    }

    /// One more line of its configuration.
    #[must_use]
    pub fn line(mut self, line: impl Into<String>) -> Self {
        self.lines.push(line.into());
        self
    }

    /// It listens for TLS on a port of its own too, and wants a certificate of its clients where `wants_client`.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(mut self, pki: &crate::tls::Pki, server: &crate::tls::Identity, wants_client: bool) -> Self {
        self.tls = Some(crate::tls::ServerTls { pki: pki.clone(), server: server.clone(), wants_client });
        self
    }

    /// Starts one server; it answers when this returns.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(self) -> Result<ZkServer, StartError> {
        ZkServer::start(self)
    }

    /// Starts three servers; one of them leads when this returns, and the others follow.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start_ensemble(self) -> Result<ZkEnsemble, StartError> {
        ZkEnsemble::start(self)
    }
}

impl Default for ZkOptions {
    fn default() -> Self {
        Self::new()
    }
}
