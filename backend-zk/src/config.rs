//! What a connection needs to know: where, as whom, and how careful to be.

mod url;

use std::fmt;
use std::time::Duration;

use leasehold_backend_common::{ConfigError, Params, Secret, TlsConfig, timeout};

use crate::SCHEME;

/// Connection settings. Create them with [`ZkConfig::new`] or [`ZkConfig::from_params`]. `Debug` shows no
/// secret.
#[derive(Clone)]
#[non_exhaustive]
pub struct ZkConfig {
    /// Where the servers of the ensemble listen for clients.
    pub endpoints: Vec<Endpoint>,
    /// Whether connections are encrypted.
    pub encrypted: bool,
    /// The user (digest authentication). With a login, new nodes belong to that user; without one, they are
    /// open to all clients.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<Secret>,
    /// The parent node of all data, created on first use. Leases under different roots are independent.
    /// Default `/leasehold`.
    pub root: String,
    /// The servers' `tickTime`. On an ensemble, a session timeout is the ttl plus one tick plus the time that
    /// the client may be silent (2 s at most). Default 2 s.
    pub tick: Duration,
    /// The servers' `maxClientCnxns`, or 0 for no limit. Waiters give up their connection when other processes of this host
    /// use two thirds of it. Default 60.
    pub max_client_cnxns: u32,
    /// Timeout of one connection attempt. Default 2 s.
    pub connect_timeout: Duration,
    /// Timeout of one request; an acquire is also limited to its ttl. Default 2 s.
    pub op_timeout: Duration,
    /// For encrypted connections.
    pub tls: TlsConfig,
}

/// Where one server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Name or address of the host; an IPv6 address without brackets.
    pub host: String,
    /// The port, usually 2181.
    pub port: u16,
}

/// What the store knows.
pub(crate) const PARAMS: Params = Params::new(SCHEME, ZkConfig::PARAMS);

impl Endpoint {
    /// `host:port`, as a URL has it.
    pub(crate) fn authority(&self) -> String {
        let Endpoint { host, port } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

impl ZkConfig {
    /// Default of [`ZkConfig::connect_timeout`].
    pub const CONNECT_TIMEOUT: Duration = timeout::CONNECT;
    /// Default of [`ZkConfig::op_timeout`].
    pub const OP_TIMEOUT: Duration = timeout::OP;
    /// Maximum timeout: beyond it, a caller should retry instead.
    pub const TIMEOUT_MAX: Duration = timeout::MAX;
    /// Minimum timeout: below it, a healthy network appears to be down.
    pub const TIMEOUT_MIN: Duration = timeout::MIN;
    /// Longest root, in bytes.
    pub const ROOT_BYTES_MAX: usize = 256;
    /// Maximum number of endpoints, well above any practical ensemble size.
    pub const ENDPOINTS_MAX: usize = 32;
    /// Default of [`ZkConfig::root`].
    pub const ROOT: &'static str = "/leasehold";
    /// Default of [`ZkConfig::tick`]: that of the servers.
    pub const TICK: Duration = Duration::from_secs(2);
    /// Default of [`ZkConfig::max_client_cnxns`]: that of the servers.
    pub const MAX_CLIENT_CNXNS: u32 = 60;
    /// The port of an endpoint that names none.
    pub const PORT: u16 = 2181;
    /// The parameters that [`ZkConfig::from_params`] knows.
    pub const PARAMS: &'static [&'static str] = &[
        "connect_timeout",
        "max_client_cnxns",
        "op_timeout",
        "password_file",
        "tick",
        "tls_ca",
        "tls_cert",
        "tls_key",
        "tls_server_name",
        "tls_insecure",
    ];

    /// The defaults for the ensemble at `endpoints`.
    pub fn new(endpoints: impl IntoIterator<Item = Endpoint>) -> Self {
        ZkConfig {
            endpoints: endpoints.into_iter().collect(),
            encrypted: false,
            user: None,
            password: None,
            root: Self::ROOT.to_owned(),
            tick: Self::TICK,
            max_client_cnxns: Self::MAX_CLIENT_CNXNS,
            connect_timeout: Self::CONNECT_TIMEOUT,
            op_timeout: Self::OP_TIMEOUT,
            tls: TlsConfig::default(),
        }
    }

    /// Validates the configuration without any I/O.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn validate(&self) -> Result<(), ConfigError> {
        PARAMS.check_timeouts(self.connect_timeout, self.op_timeout)?;
        if self.tick > Self::TIMEOUT_MAX {
            return Err(PARAMS.bad_value("tick", "a time of at most 60s"));
        }
        let root = &self.root;
        let is_legal = root.len() <= Self::ROOT_BYTES_MAX
            && root.strip_prefix('/').is_some_and(|root| root.split('/').all(is_segment))
            && root != "/zookeeper"
            && !root.starts_with("/zookeeper/");
        if !is_legal {
            let expected = "a path of 1 to 256 bytes without control characters, `.`, `..` or empty parts, not below /zookeeper";
            return Err(PARAMS.bad_value("root", expected));
        }
        let why = "a ZooKeeper store has 1 to 32 endpoints, each with a host: write zk://host:2181/root";
        PARAMS.check_hosts(self.endpoints.iter().map(|at| at.host.as_str()), Self::ENDPOINTS_MAX, why)?;
        if self.user.is_some() != self.password.is_some() {
            let why = "user and password go together: write zk://USER:PASSWORD@HOST, or give password_file";
            return Err(PARAMS.contradiction(why));
        }
        self.tls.validate(&PARAMS, self.encrypted, "zks://")
    }
}

/// Whether ZooKeeper takes this as the name of a node.
fn is_segment(text: &str) -> bool {
    let is_odd = |c: char| c.is_control() || matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..='\u{ffff}');
    !text.is_empty() && text != "." && text != ".." && !text.chars().any(is_odd)
}

impl fmt::Debug for ZkConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZkConfig")
            .field("endpoints", &self.endpoints)
            .field("encrypted", &self.encrypted)
            .field("login", &self.user.is_some())
            .field("root", &self.root)
            .field("tick", &self.tick)
            .field("max_client_cnxns", &self.max_client_cnxns)
            .field("connect_timeout", &self.connect_timeout)
            .field("op_timeout", &self.op_timeout)
            .field("tls", &self.tls)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(
        scheme: &str,
        path: &str,
        login: Option<(&str, Option<&str>)>,
        params: &[(&str, &str)],
    ) -> Result<ZkConfig, ConfigError> {
        let hosts = [("h1".to_owned(), None), ("::1".to_owned(), Some(7))];
        let login = login.map(|(user, password)| (user.to_owned(), password.map(str::to_owned)));
        ZkConfig::from_params(scheme, hosts, path, login, params.iter().copied())
    }

    #[test]
    fn a_url_is_understood() {
        let config =
            parse("zks", "/app/a/", Some(("u", Some("p"))), &[("op_timeout", "250ms"), ("tls_ca", "/ca")])
                .expect("legal");
        assert_eq!((config.root.as_str(), config.encrypted), ("/app/a", true));
        let authorities: Vec<String> = config.endpoints.iter().map(Endpoint::authority).collect();
        assert_eq!(authorities, ["h1:2181", "[::1]:7"]);
        assert_eq!(config.op_timeout, Duration::from_millis(250));
        assert!(!format!("{config:?}").contains("\"p\""), "{config:?}");
        assert_eq!(parse("zk", "", None, &[]).expect("legal").root, ZkConfig::ROOT);
    }

    #[test]
    fn every_declared_parameter_is_read() {
        for name in ZkConfig::PARAMS {
            let result = parse("zks", "", None, &[(name, "1")]);
            assert!(!matches!(result, Err(ConfigError::UnknownParam { .. })), "{name}");
        }
    }

    #[test]
    fn what_cannot_work_is_refused() {
        for params in [
            [("op_timeout", "soon")],
            [("op_timeout", "0")],
            [("connect_timeout", "61s")],
            [("tls_ca", "/ca")],
            [("namespace", "x")],
            [("tick", "2h")],
            [("tick", "61s")],
            [("password_file", "/nowhere/at/all")],
        ] {
            assert!(parse("zk", "", None, &params).is_err(), "{params:?}");
        }
        assert!(parse("zks", "", None, &[("tls_cert", "/c")]).is_err(), "half a client certificate");
        assert!(parse("redis", "", None, &[]).is_err(), "another scheme");
        assert!(parse("zk", "", Some(("u", None)), &[]).is_err(), "a user without a password");
        assert_eq!(parse("zookeeper", "a", None, &[]).expect("legal").root, "/a");
        for root in ["a\nb", "a/./b", "..", "a//b", "zookeeper", "zookeeper/a", "a\u{fffe}"] {
            assert!(parse("zk", root, None, &[]).is_err(), "{root:?}");
        }
        assert!(ZkConfig::new([]).validate().is_err(), "no endpoint");
    }
}
