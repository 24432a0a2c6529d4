//! What a connection needs to know: where, as whom, and how careful to be.

mod env;
mod url;

use leasehold_backend_common::net::Schemes;
use leasehold_backend_common::{ConfigError, Params, cluster_config};

use crate::SCHEME;

cluster_config! {
    /// Connection settings. Create them with [`EtcdConfig::new`] or [`EtcdConfig::from_params`]. `Debug` shows no
    /// secret.
    pub struct EtcdConfig {
        /// The prefix of all keys. Leases under different prefixes are independent. Default `leasehold`.
        pub prefix: String = EtcdConfig::PREFIX.to_owned(),
    }
}

/// What the store knows.
pub(crate) const PARAMS: Params = Params::new(SCHEME, EtcdConfig::PARAMS);
/// How its URLs begin, for advice.
pub(crate) const URLS: Schemes = Schemes { plain: "etcd://", tls: "etcds://" };

impl EtcdConfig {
    /// Longest prefix, in bytes.
    pub const PREFIX_BYTES_MAX: usize = 256;
    /// Default of [`EtcdConfig::prefix`].
    pub const PREFIX: &'static str = "leasehold";
    /// The port of an endpoint that names none.
    pub const PORT: u16 = 2379;
    /// The parameters that [`EtcdConfig::from_params`] knows.
    pub const PARAMS: &'static [&'static str] = &[
        "connect_timeout",
        "op_timeout",
        "password_file",
        "tls_ca",
        "tls_cert",
        "tls_key",
        "tls_server_name",
    ];

    /// Validates the configuration without any I/O.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn validate(&self) -> Result<(), ConfigError> {
        PARAMS.check_timeouts(self.connect_timeout, self.op_timeout)?;
        let prefix = &self.prefix;
        let is_legal = !prefix.is_empty()
            && prefix.len() <= Self::PREFIX_BYTES_MAX
            && !prefix.ends_with('/')
            && !prefix.chars().any(char::is_control);
        if !is_legal {
            let expected = "1 to 256 bytes without control characters and without a slash at the end";
            return Err(PARAMS.bad_value("prefix", expected));
        }
        let why = "an etcd store has 1 to 32 endpoints, each with a host: write etcd://host:2379/prefix, or set ETCDCTL_ENDPOINTS";
        PARAMS.check_hosts(self.endpoints.iter().map(|at| at.host.as_str()), Self::ENDPOINTS_MAX, why)?;
        if self.user.is_some() != self.password.is_some() {
            let why = "user and password go together: write etcd://USER:PASSWORD@HOST, give password_file, or set ETCDCTL_PASSWORD";
            return Err(PARAMS.contradiction(why));
        }
        if self.tls.insecure {
            let why = "etcd stores always verify the server (no tls_insecure or insecure-skip-tls-verify): give the authority of the servers' certificates in tls_ca";
            return Err(PARAMS.contradiction(why));
        }
        self.tls.validate(&PARAMS, self.encrypted, "etcds://")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn parse(
        scheme: &str,
        path: &str,
        login: Option<(&str, Option<&str>)>,
        params: &[(&str, &str)],
    ) -> Result<EtcdConfig, ConfigError> {
        let hosts = [("h1".to_owned(), None), ("::1".to_owned(), Some(7))];
        let login = login.map(|(user, password)| (user.to_owned(), password.map(str::to_owned)));
        EtcdConfig::from_params(scheme, hosts, path, login, params.iter().copied())
    }

    #[test]
    fn a_url_is_understood() {
        let config =
            parse("etcds", "/app/a/", Some(("u", Some("p"))), &[("op_timeout", "250ms"), ("tls_ca", "/ca")])
                .expect("legal");
        assert_eq!((config.prefix.as_str(), config.encrypted), ("app/a", true));
        let authorities: Vec<String> = config.endpoints.iter().map(Endpoint::authority).collect();
        assert_eq!(authorities, ["h1:2379", "[::1]:7"]);
        assert_eq!(config.op_timeout, Duration::from_millis(250));
        assert!(!format!("{config:?}").contains("\"p\""), "{config:?}");
        assert_eq!(parse("etcd", "", None, &[]).expect("legal").prefix, EtcdConfig::PREFIX);
    }

    #[test]
    fn every_declared_parameter_is_read() {
        for name in EtcdConfig::PARAMS {
            let result = parse("etcds", "", None, &[(name, "1")]);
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
            [("password_file", "/nowhere/at/all")],
        ] {
            assert!(parse("etcd", "", None, &params).is_err(), "{params:?}");
        }
        assert!(parse("etcds", "", None, &[("tls_cert", "/c")]).is_err(), "half a client certificate");
        assert!(parse("redis", "", None, &[]).is_err(), "another scheme");
        assert!(parse("etcd", "", Some(("u", None)), &[]).is_err(), "a user without a password");
        assert!(parse("etcd", "a\nb", None, &[]).is_err(), "a control character");
        assert!(EtcdConfig::new([]).validate().is_err(), "no endpoint");
    }
}
