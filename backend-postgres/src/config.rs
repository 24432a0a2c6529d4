//! What a connection needs to know: where, as whom, in which way, and how careful to be.

pub(crate) mod environment;
mod url;

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use leasehold_backend_common::{ConfigError, Params, Secret, TlsConfig, timeout};

use crate::SCHEME;

/// Connection settings. Create them with [`PostgresConfig::new`] or [`PostgresConfig::from_params`]. `Debug`
/// shows no secret.
#[derive(Clone)]
#[non_exhaustive]
pub struct PostgresConfig {
    /// The servers: one, or the members of a replicated set, among which the primary is located.
    pub hosts: Vec<Host>,
    /// The name of the database.
    pub database: String,
    /// The role.
    pub user: String,
    /// Its password.
    pub password: Option<Secret>,
    /// The namespace, which is the schema that holds the tables. Leases in different namespaces are
    /// independent. Default `leasehold`.
    pub namespace: Namespace,
    /// How leases are stored. Default: rows.
    pub mode: Mode,
    /// The kind of connection pooler in front of the server. Default: none.
    pub pooler: Pooler,
    /// Whether missing tables are created. Default: they are.
    pub schema: SchemaMode,
    /// Maximum number of connections for the calls of one runtime; renewals and notifications use one more
    /// each. In [`Mode::Advisory`], the maximum number of leases held at once. Default 8, or 64 in that mode.
    pub connections: Option<u32>,
    /// Timeout for connecting and logging in to one host. An unresponsive host delays the next by a quarter
    /// of a second. Default 4 s.
    pub connect_timeout: Duration,
    /// Timeout of one request; an acquire is also limited to its ttl. Keep it no longer than the client's
    /// operation timeout, so that the server refuses an abandoned attempt that arrives late. Default 2 s.
    pub op_timeout: Duration,
    /// Whether nothing is granted for one TTL after the server may have lost grants, as in a failover to an asynchronous
    /// standby. Turn it off only if every write is fenced. Default: on.
    pub recovery_delay: bool,
    /// Whether the connection is encrypted, and what is checked. Default: [`SslMode::VerifyFull`], and
    /// on this machine [`SslMode::Prefer`], or a stricter `PGSSLMODE`.
    pub ssl_mode: Option<SslMode>,
    /// Trusted CAs and the client certificate. CAs from a file replace the system's, and are checked in every
    /// mode that encrypts.
    pub tls: TlsConfig,
    /// `sslrootcert=system`: the system's authorities are trusted whatever `PGSSLROOTCERT` says, and the mode is
    /// [`SslMode::VerifyFull`].
    pub system_roots: bool,
    /// The name of all connections in `pg_stat_activity`. Default: `leasehold` and the connection's purpose.
    pub application_name: Option<String>,
    /// Command-line options for the server's session, as in libpq. leasehold's own settings win.
    pub options: Option<String>,
    /// The parameters that were given, which libpq's environment variables then do not supply.
    stated: Vec<String>,
    /// The default of `ssl_mode` on this machine.
    local_ssl_mode: SslMode,
}

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Host {
    /// A TCP port.
    Tcp {
        /// Name or address of the host.
        host: String,
        /// The port, usually 5432.
        port: u16,
    },
    /// A directory with the server's socket.
    Unix {
        /// The directory.
        dir: PathBuf,
        /// The number in the socket's name.
        port: u16,
    },
}

/// How leases are stored. The modes exclude each other in one namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// A row with an expiry time: many leases share a few connections, and it works through a pooler.
    #[default]
    Rows,
    /// A session-level advisory lock: a lease ends with its connection, and each has one of its own.
    Advisory,
}

/// The connection pooler between this program and the server, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Pooler {
    /// No pooler, or a transparent proxy. In [`Mode::Rows`], a pooler that is detected anyway is used as with
    /// [`Pooler::Transaction`], which is safe in all pooling modes.
    #[default]
    None,
    /// PgBouncer in transaction mode, or similar: each operation is one explicit transaction (four round
    /// trips instead of one), no statement is prepared by name, and waiters poll instead of being notified.
    Transaction,
    /// PgBouncer in session mode, or the like: a client keeps its server connection. Calls take one round trip,
    /// [`Mode::Advisory`] works, and waiters poll without keeping a connection.
    Session,
}

/// What to do about tables that are missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SchemaMode {
    /// Create missing tables, and migrate those of an older version.
    #[default]
    Auto,
    /// Create nothing: the error says to run `leasehold init`.
    Refuse,
}

/// The level of TLS protection, as in PostgreSQL's `sslmode`. The authority is the given one, or else that of
/// `PGSSLROOTCERT` or `~/.postgresql/root.crt`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SslMode {
    /// Never encrypted.
    Disable,
    /// Encrypted where the server offers it; the certificate is checked only if an authority is given.
    Prefer,
    /// Encrypted. With an authority it is [`SslMode::VerifyCa`]; without one no certificate is checked, so that **anyone
    /// on the network path can read and change everything**.
    Require,
    /// Encrypted; the certificate must be signed by the authority, for any host. Without one it is [`SslMode::VerifyFull`].
    VerifyCa,
    /// Encrypted; the certificate must be signed by a trusted CA, for this host.
    VerifyFull,
}

/// The name of the schema: 1 to 48 lower-case letters, digits and underscores, not beginning with a digit, and not
/// with `pg_`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace(String);

/// The parameters of every Postgres store.
pub(crate) const PARAMS: Params = Params::new(SCHEME, PostgresConfig::PARAMS);
/// The server refuses a startup message above 10,000 bytes, and our own settings need some.
const STARTUP_BYTES_MAX: usize = 8_192;
const NAMESPACE: &str =
    "1 to 48 lower-case letters, digits and underscores, beginning with neither a digit nor pg_";

impl Namespace {
    /// Maximum length in bytes: PostgreSQL identifiers have at most 63, and a channel is named after the
    /// schema.
    pub const BYTES_MAX: usize = 48;

    /// A namespace of this name.
    ///
    /// # Errors
    /// [`ConfigError::BadValue`] for other characters, and for a name that is too long or reserved.
    pub fn new(name: &str) -> Result<Self, ConfigError> {
        let legal = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
        let is_legal = (1..=Self::BYTES_MAX).contains(&name.len())
            && name.bytes().all(legal)
            && !name.starts_with(|c: char| c.is_ascii_digit())
            && !name.starts_with("pg_");
        if is_legal { Ok(Namespace(name.to_owned())) } else { Err(PARAMS.bad_value("namespace", NAMESPACE)) }
    }

    /// The name of the schema.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for Namespace {
    fn default() -> Self {
        Namespace("leasehold".to_owned())
    }
}

impl PostgresConfig {
    /// Default of [`PostgresConfig::connect_timeout`]. A database that was scaled to zero may take 3 s to wake up, and
    /// a second attempt still fits into the client's default operation timeout.
    pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
    /// Default of [`PostgresConfig::op_timeout`].
    pub const OP_TIMEOUT: Duration = timeout::OP;
    /// Default of [`PostgresConfig::connections`] in [`Mode::Rows`]: as many as a small server can work on at once.
    pub const CONNECTIONS: u32 = 8;
    /// Default of [`PostgresConfig::connections`] in [`Mode::Advisory`], where every lease has one.
    pub const SESSIONS: u32 = 64;
    /// Maximum number of connections: a server allows 100 by default, shared with other clients.
    pub const CONNECTIONS_MAX: u32 = 1_000;
    /// Maximum number of hosts.
    pub const HOSTS_MAX: usize = 16;
    /// The port of a URL that names none.
    pub const PORT: u16 = 5432;
    /// The parameters that [`PostgresConfig::from_params`] knows.
    pub const PARAMS: &'static [&'static str] = &[
        "namespace",
        "mode",
        "pooler",
        "schema",
        "connections",
        "connect_timeout",
        "op_timeout",
        "recovery_delay",
        "password_file",
        "target_session_attrs",
        "sslmode",
        "tls_ca",
        "tls_cert",
        "tls_key",
        "sslrootcert",
        "sslcert",
        "sslkey",
    ];

    /// The defaults for the server at `host`.
    pub fn new(host: Host, database: impl Into<String>, user: impl Into<String>) -> Self {
        PostgresConfig {
            hosts: vec![host],
            database: database.into(),
            user: user.into(),
            password: None,
            namespace: Namespace::default(),
            mode: Mode::default(),
            pooler: Pooler::default(),
            schema: SchemaMode::default(),
            connections: None,
            connect_timeout: Self::CONNECT_TIMEOUT,
            op_timeout: Self::OP_TIMEOUT,
            recovery_delay: true,
            ssl_mode: None,
            tls: TlsConfig::default(),
            system_roots: false,
            application_name: None,
            options: None,
            stated: vec!["dbname".to_owned(), "port".to_owned()],
            local_ssl_mode: SslMode::Prefer,
        }
    }

    /// Validates the configuration without any I/O. Options that Windows does not support are refused when connecting.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn validate(&self) -> Result<(), ConfigError> {
        PARAMS.check_timeouts(self.connect_timeout, self.op_timeout)?;
        if self.connections.is_some_and(|n| !(1..=Self::CONNECTIONS_MAX).contains(&n)) {
            return Err(PARAMS.bad_value("connections", "a number from 1 to 1000"));
        }
        let names = self.hosts.iter().map(|host| match host {
            Host::Tcp { host, .. } => host.as_str(),
            Host::Unix { .. } => "socket",
        });
        let why = "a Postgres store has 1 to 16 hosts: postgres://USER@HOST:5432/DATABASE";
        PARAMS.check_hosts(names, Self::HOSTS_MAX, why)?;
        if self.user.is_empty() {
            return Err(PARAMS.place(
                "the store URL names no role: write postgres://USER@HOST/DATABASE, with the password after \
                 a colon or in password_file",
            ));
        }
        if self.mode == Mode::Advisory && self.pooler == Pooler::Transaction {
            return Err(PARAMS.contradiction(
                "a session-level lock does not survive a pooler that gives each transaction another \
                 connection: use mode=rows, or connect directly to the server",
            ));
        }
        let is_plain = self.hosts.iter().any(|host| self.ssl_mode_of(host) == SslMode::Disable);
        let has_files = self.tls.ca.is_some() || self.tls.cert.is_some() || self.tls.key.is_some();
        if is_plain && has_files {
            return Err(PARAMS.contradiction(
                "TLS parameters were given for a connection without TLS: remove them, or set \
                 sslmode=verify-full",
            ));
        }
        if self.tls.cert.is_some() != self.tls.key.is_some() {
            return Err(PARAMS.contradiction("a client certificate needs both tls_cert and tls_key (sslcert and sslkey); for the server's authority write sslrootcert"));
        }
        if self.system_roots && self.ssl_mode.is_some_and(|mode| mode != SslMode::VerifyFull) {
            return Err(PARAMS.contradiction(
                "anyone can get a certificate from the system's authorities, so sslrootcert=system needs sslmode=verify-full",
            ));
        }
        let texts =
            [Some(&self.user), Some(&self.database), self.application_name.as_ref(), self.options.as_ref()];
        let startup = || texts.iter().flatten().flat_map(|text| text.bytes());
        if startup().any(|byte| byte == 0) || startup().count() > STARTUP_BYTES_MAX {
            return Err(PARAMS.contradiction(
                "role, database, application_name and options may hold no NUL, and at most 8192 bytes together",
            ));
        }
        Ok(())
    }

    /// What is asked of a connection to `host`.
    pub(crate) fn ssl_mode_of(&self, host: &Host) -> SslMode {
        let checked = || match (&self.tls.ca, host.is_local()) {
            // Whoever names an authority wants it to be asked.
            (None, true) if !self.system_roots => self.local_ssl_mode,
            _ => SslMode::VerifyFull,
        };
        match host {
            Host::Unix { .. } => SslMode::Disable,
            Host::Tcp { .. } => self.ssl_mode.unwrap_or_else(checked),
        }
    }

    /// Most connections for calls.
    pub(crate) fn calls_max(&self) -> usize {
        match self.mode {
            Mode::Rows => self.connections_max(),
            Mode::Advisory => Self::CONNECTIONS as usize,
        }
    }

    /// Most connections for calls, or for leases.
    pub(crate) fn connections_max(&self) -> usize {
        let default = match self.mode {
            Mode::Rows => Self::CONNECTIONS,
            Mode::Advisory => Self::SESSIONS,
        };
        // From 1 to 1000.
        self.connections.unwrap_or(default) as usize
    }
}

impl Host {
    /// The host that libpq means by `name`: the directory of a socket if it begins with a slash.
    pub fn named(name: &str, port: u16) -> Self {
        if name.starts_with('/') {
            Host::Unix { dir: name.into(), port }
        } else {
            Host::Tcp { host: name.to_owned(), port }
        }
    }

    /// Its address, unless it is a name or a socket.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        let Host::Tcp { host, .. } = self else { return None };
        host.trim_start_matches('[').trim_end_matches(']').parse().ok()
    }

    /// Whether nothing between leaves this machine.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            Host::Unix { .. } => true,
            Host::Tcp { host, .. } => {
                host == "localhost" || self.address().is_some_and(|ip| ip.is_loopback())
            }
        }
    }
}

impl fmt::Debug for PostgresConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresConfig")
            .field("hosts", &self.hosts)
            .field("database", &self.database)
            .field("user", &self.user)
            .field("password", &self.password.is_some())
            .field("namespace", &self.namespace.as_str())
            .field("mode", &self.mode)
            .field("pooler", &self.pooler)
            .field("schema", &self.schema)
            .field("connections", &self.connections_max())
            .field("connect_timeout", &self.connect_timeout)
            .field("op_timeout", &self.op_timeout)
            .field("recovery_delay", &self.recovery_delay)
            .field("ssl_mode", &self.ssl_mode)
            .field("tls", &self.tls)
            .field("system_roots", &self.system_roots)
            .field("application_name", &self.application_name)
            .field("options", &self.options.is_some())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tcp(host: &str) -> Host {
        Host::Tcp { host: host.to_owned(), port: 5432 }
    }

    fn parse(host: &str, params: &[(&str, &str)]) -> Result<PostgresConfig, ConfigError> {
        let login = Some(("app".to_owned(), Some("s3cret".to_owned())));
        PostgresConfig::from_params(vec![tcp(host)], None, login, params.iter().copied())
    }

    #[test]
    fn parameters_are_read_and_no_secret_is_shown() {
        let config = parse(
            "db.example",
            &[
                ("namespace", "jobs_2"),
                ("mode", "advisory"),
                ("op_timeout", "250ms"),
                ("sslmode", "verify-ca"),
            ],
        )
        .expect("legal");
        assert_eq!((config.namespace.as_str(), config.database.as_str()), ("jobs_2", "app"));
        assert_eq!((config.mode, config.connections_max()), (Mode::Advisory, 64));
        assert_eq!(config.op_timeout, Duration::from_millis(250));
        assert_eq!(config.ssl_mode, Some(SslMode::VerifyCa));
        assert!(!format!("{config:?}").contains("s3cret"));
    }

    #[test]
    fn a_bare_number_is_seconds_where_libpq_has_it_so() {
        for (text, ms) in [("10", 10_000), ("10s", 10_000), ("250ms", 250)] {
            let config = parse("db.example", &[("connect_timeout", text)]).expect("legal");
            assert_eq!(config.connect_timeout, Duration::from_millis(ms), "{text}");
        }
        let config = parse("db.example", &[("op_timeout", "250")]).expect("legal");
        assert_eq!(config.op_timeout, Duration::from_millis(250));
    }

    #[test]
    fn what_cannot_work_is_refused() {
        for params in [
            &[("namespace", "a.b")][..],
            &[("namespace", "pg_x")],
            &[("namespace", "Upper")],
            &[("namespace", "9x")],
            &[("namespace", "")],
            &[("mode", "row")],
            &[("connections", "0")],
            &[("connections", "1001")],
            &[("op_timeout", "1ms")],
            &[("target_session_attrs", "standby")],
            &[("recovery_delay", "30s")],
            &[("sslmode", "yes")],
            &[("mode", "advisory"), ("pooler", "transaction")],
            &[("sslmode", "disable"), ("tls_ca", "ca.pem")],
            &[("tls_cert", "c.pem")],
        ] {
            assert!(parse("db.example", params).is_err(), "{params:?}");
        }
        let error = parse("db.example", &[("sslmod", "disable")]).expect_err("unknown");
        assert!(error.to_string().contains("did you mean \"sslmode\"?"), "{error}");
        let nobody = PostgresConfig::from_params(vec![tcp("h")], None, None, [("mode", "rows")]);
        assert!(nobody.expect_err("no role").to_string().contains("postgres://USER@HOST"));
    }

    #[test]
    fn plain_text_leaves_the_machine_only_when_it_is_asked_for() {
        let of = |host: &str, params: &[(&str, &str)]| {
            let config = parse(host, params).expect("legal");
            config.ssl_mode_of(&config.hosts[0])
        };
        assert_eq!(of("db.example", &[]), SslMode::VerifyFull);
        for local in ["localhost", "127.0.0.1", "[::1]"] {
            assert_eq!(of(local, &[]), SslMode::Prefer, "{local}");
            assert_eq!(of(local, &[("tls_ca", "ca.pem")]), SslMode::VerifyFull, "{local}");
        }
        assert_eq!(of("db.example", &[("sslmode", "disable")]), SslMode::Disable);
    }
}
