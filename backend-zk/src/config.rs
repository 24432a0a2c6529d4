//! What a connection needs to know: where, as whom, and how careful to be.

mod url;

use std::time::Duration;

use leasehold_backend_common::{ConfigError, Params, cluster_config};

use crate::SCHEME;

cluster_config! {
    /// Connection settings. Create them with [`ZkConfig::new`] or [`ZkConfig::from_params`]. `Debug` shows no
    /// secret.
    ///
    /// A login uses digest authentication. With one, new nodes belong to that user; without one, they are open to all
    /// clients.
    pub struct ZkConfig {
        /// The parent node of all data, created on first use. Leases under different roots are independent.
        /// Default `/leasehold`.
        pub root: String = ZkConfig::ROOT.to_owned(),
        /// The servers' `tickTime`. On an ensemble, a session timeout is the ttl plus one tick plus the time that
        /// the client may be silent (2 s at most). Default 2 s.
        pub tick: Duration = ZkConfig::TICK,
        /// The servers' `maxClientCnxns`, or 0 for no limit. Waiters give up their connection when other processes of this host
        /// use two thirds of it. Default 60.
        pub max_client_cnxns: u32 = ZkConfig::MAX_CLIENT_CNXNS,
    }
}

/// What the store knows.
pub(crate) const PARAMS: Params = Params::new(SCHEME, ZkConfig::PARAMS);

impl ZkConfig {
    /// Longest root, in bytes.
    pub const ROOT_BYTES_MAX: usize = 256;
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
