//! The settings of a client.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_backend_common::{ConfigError, Params, Secret, TlsConfig, timeout};
use leasehold_core::{Durability, Profile};
use leasehold_record::Options;

use crate::schema::Namespace;

pub(crate) const PARAMS: Params = Params::new("mysql", MysqlConfig::PARAMS);

/// Whether the connection is encrypted, and whether the server is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SslMode {
    /// No TLS.
    Disable,
    /// TLS if the server offers it, without verification.
    Prefer,
    /// TLS without verification.
    Require,
    /// TLS with a trusted certificate that names the host.
    VerifyFull,
}

/// The settings of a client. Start with [`MysqlConfig::new`] or [`MysqlConfig::from_params`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MysqlConfig {
    /// The primary's host.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// A Unix socket to use instead.
    pub socket: Option<PathBuf>,
    /// The database that has the table.
    pub database: String,
    /// The user.
    pub user: String,
    /// The user's password.
    pub password: Option<Secret>,
    /// The prefix of the table's name.
    pub namespace: Namespace,
    /// Whether [`connect`](crate::connect) creates a missing table. Default: yes.
    pub creates_table: bool,
    /// `None` means [`SslMode::VerifyFull`], or [`SslMode::Prefer`] on this machine.
    pub ssl_mode: Option<SslMode>,
    /// Only `ca`, `cert` and `key` are supported. The system's CAs are trusted besides `ca`.
    pub tls: TlsConfig,
    /// The most connections for calls. Renewals have as many again.
    pub connections: usize,
    /// The timeout of one connection attempt.
    pub connect_timeout: Duration,
    /// The timeout of one request.
    pub op_timeout: Duration,
    /// Whether nothing is granted for one TTL after the server may have lost grants. Default: yes.
    pub recovery_delay: bool,
}

impl MysqlConfig {
    /// The default port.
    pub const PORT: u16 = 3306;
    /// The default of `connect_timeout`.
    pub const CONNECT_TIMEOUT: Duration = timeout::CONNECT;
    /// The default of `op_timeout`.
    pub const OP_TIMEOUT: Duration = timeout::OP;
    /// The parameters of a URL.
    pub const PARAMS: &'static [&'static str] = &[
        "namespace",
        "schema",
        "socket",
        "connections",
        "connect_timeout",
        "op_timeout",
        "recovery_delay",
        "password_file",
        "sslmode",
        "tls_ca",
        "tls_cert",
        "tls_key",
    ];

    /// The defaults, without a password.
    pub fn new(host: impl Into<String>, database: impl Into<String>, user: impl Into<String>) -> Self {
        MysqlConfig {
            host: host.into(),
            port: Self::PORT,
            socket: None,
            database: database.into(),
            user: user.into(),
            password: None,
            namespace: Namespace::default(),
            creates_table: true,
            ssl_mode: None,
            tls: TlsConfig::default(),
            // Further calls share these connections' requests.
            connections: 10,
            connect_timeout: Self::CONNECT_TIMEOUT,
            op_timeout: Self::OP_TIMEOUT,
            recovery_delay: true,
        }
    }

    /// The profile of every MySQL backend.
    pub fn profile() -> Profile {
        Self::new("", "", "").options().profile()
    }

    pub(crate) fn options(&self) -> Options {
        let mut options = Options::new("mysql");
        options.durability = Durability::Disk;
        options.has_early_visibility = true;
        options.can_list = true;
        options.keys_per_read = 256;
        options.keys_per_write = 128;
        options.calls_per_request = crate::batch::WRITES_MAX;
        options.poll_interval = Duration::from_millis(50);
        options.connections = self.connections;
        options.has_connection_limit = true;
        options.op_timeout = self.op_timeout;
        // The login and the session's settings have their own timeouts, whose errors say more.
        options.connect_timeout = self.connect_timeout + self.op_timeout;
        options
    }

    pub(crate) fn is_local(&self) -> bool {
        self.socket.is_some()
            || self.host == "localhost"
            || self.host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
    }

    pub(crate) fn effective_ssl_mode(&self) -> SslMode {
        match self.ssl_mode {
            Some(SslMode::Disable) => SslMode::Disable,
            // Nobody names a CA in order to have it ignored.
            _ if self.tls.ca.is_some() => SslMode::VerifyFull,
            Some(mode) => mode,
            None if self.is_local() => SslMode::Prefer,
            None => SslMode::VerifyFull,
        }
    }

    /// Whether a login has a password, and may do without TLS.
    pub(crate) fn may_log_in_unencrypted(&self) -> bool {
        self.password.as_ref().is_some_and(|password| !password.expose().is_empty())
            && matches!(self.effective_ssl_mode(), SslMode::Disable | SslMode::Prefer)
    }

    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        if self.database.is_empty() || self.user.is_empty() || (self.host.is_empty() && self.socket.is_none())
        {
            return Err(PARAMS.place(
                "a MySQL store needs a user, a host and a database: write mysql://user@host/database",
            ));
        }
        if !(1..=1000).contains(&self.connections) {
            return Err(PARAMS.bad_value("connections", "a number from 1 to 1000"));
        }
        if self.tls.insecure || self.tls.server_name.is_some() {
            return Err(
                PARAMS.contradiction("tls_insecure and tls_server_name are not supported: use sslmode")
            );
        }
        if self.ssl_mode == Some(SslMode::Disable) && self.tls != TlsConfig::default() {
            return Err(PARAMS.contradiction("sslmode=disable, and a TLS file is given: remove one of them"));
        }
        PARAMS.check_timeouts(self.connect_timeout, self.op_timeout)?;
        self.tls.validate(&PARAMS, true, "mysql://")?;
        self.tls.pem(&PARAMS).map(drop)
    }
}
