//! Reads a store URL: its own parameters, `etcdctl`'s flags, and the options of the Python and Go clients.

use leasehold_backend_common::dialect::{Dialect, Meaning::*, Spelling, Table, Unit};
use leasehold_backend_common::{ConfigError, Param};

use super::{Endpoint, EtcdConfig, PARAMS, env};

const DIALECT: Dialect = Dialect { params: PARAMS, spelling: Spelling::Loose { prefix: "" }, table: TABLE };

#[rustfmt::skip]
const TABLE: Table = &[
    (&["cacert", "ca_file", "trusted-ca-file", "tls_ca_path"], Alias("tls_ca")),
    (&["cert", "cert_cert", "cert_file", "client_cert", "tls_cert_path"], Alias("tls_cert")),
    (&["key", "cert_key", "key_file", "client_key", "tls_key_path"], Alias("tls_key")),
    (&["server_name", "tlsServerName"], Alias("tls_server_name")),
    (&["dial-timeout"], Timeout("connect_timeout", Unit::Seconds)),
    (&["timeout", "command-timeout", "request_timeout"], Timeout("op_timeout", Unit::Seconds)),
    (&["user", "username"], Login),
    (&["password"], Password),
    (&["tls", "ssl", "secure", "tls_enabled"], Tls),
    (&["insecure-transport"], NoTls),
    (&["protocol", "scheme"], HttpScheme),
    (&["insecure-skip-tls-verify", "insecure_skip_verify", "tls_insecure_skip_verify", "tls_insecure"],
        CustomAs("insecure-skip-tls-verify")),
    (&["keepalive-time", "keepalive-timeout", "dial-keepalive-time", "dial-keepalive-timeout",
        "auto-sync-interval", "max_retries"], Ignored),
    (&["prefix", "namespace"],
        Misplaced("the prefix of an etcd store is the URL's path: write etcd://HOST:2379/PREFIX")),
    (&["endpoints", "endpoint", "host", "port"],
        Misplaced("the endpoints of an etcd store are the URL's hosts: write etcd://H1:2379,H2:2379/PREFIX")),
    (&["discovery-srv", "discovery-srv-name"],
        Misplaced("discovery by DNS SRV records is not supported: list the members, as in etcd://H1:2379,H2:2379/PREFIX")),
];

impl EtcdConfig {
    /// Builds the configuration from a URL's scheme, hosts, path, user information and parameters:
    /// `etcd://user:password@h1:2379,h2:2379/prefix?op_timeout=1s`, or `etcds:` with TLS. Reads
    /// `password_file`.
    ///
    /// | parameter | values | default |
    /// |---|---|---|
    /// | `connect_timeout`, `op_timeout` | `5s`, `250ms`, or milliseconds | `2s` |
    /// | `password_file` | a file whose first line is the password | |
    /// | `tls_ca`, `tls_cert`, `tls_key` | PEM files | |
    /// | `tls_server_name` | the name in the servers' certificates | the host |
    ///
    /// The spellings of other etcd clients are accepted too: see [Parameters](crate#parameters).
    ///
    /// What the URL does not say is taken from the environment, as `etcdctl` does: `ETCDCTL_ENDPOINTS`, `ETCDCTL_USER`,
    /// `ETCDCTL_PASSWORD`, and with TLS `ETCDCTL_CACERT`, `ETCDCTL_CERT`, `ETCDCTL_KEY`.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn from_params<K: AsRef<str>, V: AsRef<str>>(
        scheme: &str,
        hosts: impl IntoIterator<Item = (String, Option<u16>)>,
        path: &str,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        let mut config = EtcdConfig::new(hosts.into_iter().map(Endpoint::of));
        config.encrypted = match scheme {
            "etcd" => false,
            "etcds" => true,
            _ => return Err(PARAMS.place("the scheme of an etcd store is etcd or etcds")),
        };
        match path.trim_matches('/') {
            "" => {}
            prefix => config.prefix = prefix.to_owned(),
        }
        let url = DIALECT.translate(login, params)?;
        config.encrypted = DIALECT.is_encrypted(&url, config.encrypted)?;
        (config.user, config.password) = (url.user, url.password);
        url.params.iter().try_for_each(|param| config.set(param))?;
        env::fill(&mut config, |name| std::env::var(name).ok())?;
        config.validate()?;
        Ok(config)
    }

    pub(crate) fn alias_of(name: &str) -> Option<&'static str> {
        DIALECT.alias_of(name)
    }

    /// Whether [`EtcdConfig::from_params`] recognises this parameter: one of [`EtcdConfig::PARAMS`], or another client's.
    pub fn knows_param(name: &str) -> bool {
        Self::PARAMS.contains(&name) || DIALECT.is_foreign(name)
    }

    fn set(&mut self, param: &Param<String>) -> Result<(), ConfigError> {
        match param.name() {
            // `validate` refuses it.
            "insecure-skip-tls-verify" => self.tls.insecure |= param.flag()?,
            _ => self.set_common(param)?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use leasehold_backend_common::Secret;

    use super::*;

    fn parse(scheme: &str, query: &str) -> Result<EtcdConfig, ConfigError> {
        let params = query.split('&').map(|pair| pair.split_once('=').expect("a pair"));
        EtcdConfig::from_params(scheme, [("h".to_owned(), None)], "", None, params)
    }

    #[test]
    fn other_clients_spellings_are_honoured() {
        for query in [
            "insecure-transport=false&cacert=/a&cert=/c&key=/k&user=u:p&command-timeout=1500ms&dial-timeout=3s",
            "protocol=https&ca_cert=/a&cert_cert=/c&cert_key=/k&user=u&password=p&timeout=1.5&dial_timeout=3",
            "ssl=True&caFile=/a&certFile=/c&keyFile=/k&username=u&password=p&requestTimeout=1.5&dialTimeout=3s&insecureSkipVerify=false&keepalive-time=2s",
        ] {
            let config = parse("etcd", query).expect(query);
            assert!(config.encrypted, "{query}");
            let files = [config.tls.ca, config.tls.cert, config.tls.key];
            assert_eq!(files, ["/a", "/c", "/k"].map(|path| Some(path.into())), "{query}");
            let login = (config.user.as_deref(), config.password.as_ref().map(Secret::expose));
            assert_eq!(login, (Some("u"), Some("p")), "{query}");
            assert_eq!((config.op_timeout.as_millis(), config.connect_timeout.as_millis()), (1_500, 3_000));
        }
    }

    #[test]
    fn what_cannot_be_honoured_is_refused_with_a_remedy_and_without_its_value() {
        for (scheme, query, remedy) in [
            ("etcds", "insecure-skip-tls-verify=true", "tls_ca"),
            ("etcds", "tls=false", "remove the parameter"),
            ("etcd", "protocol=http&tls=true", "remove the parameter"),
            ("etcd", "tls=hunter2", "true or false"),
            ("etcd", "cacert=/hunter2", "etcds://"),
            ("etcds", "cacert=/hunter2&tls_ca=/other", "two names"),
            ("etcd", "user=u:hunter2&password=other", "two passwords"),
            ("etcd", "user=a&username=hunter2", "two users"),
            ("etcd", "namespace=hunter2", "/PREFIX"),
            ("etcd", "endpoints=hunter2", "H1:2379,H2:2379"),
            ("etcd", "discovery-srv=hunter2", "list the members"),
            ("etcd", "timeout=-1", "a time"),
            ("etcds", "cipher-suites=hunter2", "do not know"),
        ] {
            let error = parse(scheme, query).expect_err(query).to_string();
            assert!(error.contains(remedy) && !error.contains("hunter2"), "{query}: {error}");
        }
    }

    #[test]
    fn every_spelling_of_a_boolean_switches_tls() {
        for (on, off) in [("1", "0"), ("true", "false"), ("True", "FALSE"), ("yes", "no"), ("YES", "No")] {
            let (on, off) = (format!("ssl={on}"), format!("ssl={off}"));
            assert!(parse("etcd", &on).expect(&on).encrypted, "{on}");
            assert!(!parse("etcd", &off).expect(&off).encrypted, "{off}");
            assert!(matches!(parse("etcds", &off), Err(ConfigError::Contradiction { .. })), "{off}");
        }
    }
}
