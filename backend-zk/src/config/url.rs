//! Reads a store URL: its own parameters, and those of other ZooKeeper clients and frameworks.

use leasehold_backend_common::dialect::{self, Dialect, Meaning::*, Spelling, Table, Unit};
use leasehold_backend_common::{ConfigError, Param};

use super::{Endpoint, PARAMS, ZkConfig};

const DIALECT: Dialect =
    Dialect { params: PARAMS, spelling: Spelling::Loose { prefix: "zookeeper" }, table: TABLE };

#[rustfmt::skip]
const TABLE: Table = &[
    (&["backup", "hosts"], Custom),
    (&["connectionTimeout", "connectionTimeoutMs", "connectTimeoutMs"], Timeout("connect_timeout", Unit::Millis)),
    (&["timeout"], Timeout("connect_timeout", Unit::BySize)),
    (&["user", "username"], User),
    (&["password"], Password),
    (&["ssl", "tls", "use_ssl", "secure", "client.secure", "ssl.client.enable"], Tls),
    (&["verify_certs"], Custom),
    (&["ca"], Alias("tls_ca")),
    (&["certfile"], Alias("tls_cert")),
    (&["keyfile"], Alias("tls_key")),
    (&["session", "sessionTimeout", "sessionTimeoutMs", "client", "retries", "maxRetries", "baseSleepTimeMs",
        "maxSleepMs", "readOnly", "canBeReadOnly", "randomize_hosts"], Ignored),
    (&["namespace", "chroot", "group"],
        Refused("a namespace, chroot or group is the path of the URL: write zk://HOST:2181/NAMESPACE")),
    (&["auth", "auth_data", "auth_scheme", "digest"],
        Refused("digest authentication goes before the hosts: write zk://USER:PASSWORD@HOST/ROOT")),
    (&["*sasl", "*jaas", "*kerberos", "*keytab", "*principal"],
        Refused("SASL (Kerberos, DIGEST-MD5) is not supported: use digest authentication (zk://USER:PASSWORD@HOST) or a TLS client certificate (zks:// with tls_cert and tls_key)")),
    (&["*keystore", "*truststore", "*keyfilepassword"],
        Refused("Java key stores and encrypted keys are not read: export them as PEM files, and write zks:// with tls_ca, tls_cert and tls_key")),
];

impl ZkConfig {
    /// Builds the configuration from a URL's scheme, hosts, path, user information and parameters:
    /// `zk://user:password@h1:2181,h2:2181/root?op_timeout=1s` (or `zookeeper:`), and `zks:` with TLS. Reads
    /// `password_file`.
    ///
    /// | parameter | values | default |
    /// |---|---|---|
    /// | `connect_timeout`, `op_timeout` | `5s`, `250ms`, or milliseconds | `2s` |
    /// | `max_client_cnxns` | the servers' `maxClientCnxns`; `0` for no limit | `60` |
    /// | `password_file` | a file whose first line is the password | |
    /// | `tick` | the servers' `tickTime`, as the times above | `2s` |
    /// | `tls_ca`, `tls_cert`, `tls_key` | PEM files | |
    /// | `tls_server_name` | the name in the servers' certificates | the host |
    /// | `tls_insecure` | `1` trusts any certificate | `0` |
    ///
    /// The [crate's documentation](crate) lists the parameters of other clients that are understood too.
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
        let mut config = ZkConfig::new(hosts.into_iter().map(Endpoint::of));
        config.encrypted = match scheme {
            "zk" | "zookeeper" => false,
            "zks" => true,
            _ => return Err(PARAMS.place("the scheme of a ZooKeeper store is zk, zookeeper or zks")),
        };
        match path.trim_matches('/') {
            "" => {}
            root => config.root = format!("/{root}"),
        }
        let url = DIALECT.translate(login, params)?;
        config.encrypted = DIALECT.is_encrypted(&url, config.encrypted)?;
        (config.user, config.password) = (url.user, url.password);
        url.params.iter().try_for_each(|param| config.set(param))?;
        let disagrees = |param: &Param<String>| match (param.name(), param.flag()) {
            ("verify_certs", Ok(verifies)) => verifies == config.tls.insecure,
            ("tls_insecure", Ok(insecure)) => insecure != config.tls.insecure,
            _ => false,
        };
        if url.params.iter().any(disagrees) {
            return Err(PARAMS.contradiction(
                "the store URL switches a check of the certificate both on and off: keep one parameter",
            ));
        }
        config.validate()?;
        Ok(config)
    }

    pub(crate) fn alias_of(name: &str) -> Option<&'static str> {
        DIALECT.alias_of(name)
    }

    /// Whether this is a parameter of another ZooKeeper client that [`ZkConfig::from_params`] honours, or refuses with a remedy.
    pub fn is_foreign_param(name: &str) -> bool {
        DIALECT.is_foreign(name)
    }

    fn set(&mut self, param: &Param<String>) -> Result<(), ConfigError> {
        match param.name() {
            "max_client_cnxns" => self.max_client_cnxns = param.number("a number, or 0 for no limit")?,
            "tick" => self.tick = param.time()?,
            "verify_certs" => self.tls.insecure = !param.flag()?,
            "backup" | "hosts" => {
                for text in param.value().split(',') {
                    let (host, port) =
                        dialect::endpoint(text).ok_or(param.bad("HOST:PORT, separated by commas"))?;
                    let host = host.trim_matches(['[', ']']).to_owned();
                    self.endpoints.push(Endpoint::of((host, port)));
                }
            }
            _ => self.set_common(param)?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use leasehold_backend_common::Secret;

    use super::*;

    fn parse(scheme: &str, query: &str) -> Result<ZkConfig, ConfigError> {
        let params = query.split('&').map(|param| param.split_once('=').expect("a pair"));
        ZkConfig::from_params(scheme, [("h1".to_owned(), None)], "", None, params)
    }

    #[test]
    fn parameters_of_frameworks_are_honoured() {
        let config = parse("zookeeper", "backup=h2:2182,[::1],h3&timeout=5000&session=60000&client=curator");
        let config = config.expect("legal");
        let hosts: Vec<String> = config.endpoints.iter().map(Endpoint::authority).collect();
        assert_eq!(hosts, ["h1:2181", "h2:2182", "[::1]:2181", "h3:2181"]);
        assert_eq!(config.connect_timeout, Duration::from_secs(5));
        for query in ["timeout=18", "zookeeper.connection.timeout.ms=18000", "connectionTimeoutMs=18000"] {
            assert_eq!(
                parse("zk", query).expect("legal").connect_timeout,
                Duration::from_secs(18),
                "{query}"
            );
        }
        let config =
            parse("zk", "ca=/ca&use_ssl=True&certfile=/c&keyfile=/k&username=u&password=p").expect("legal");
        assert!(config.encrypted && config.tls.ca.is_some() && config.tls.key.is_some(), "{config:?}");
        assert_eq!(config.user.as_deref(), Some("u"));
        assert_eq!(config.password.as_ref().map(Secret::expose), Some("p"));
    }

    #[test]
    fn what_cannot_be_honoured_is_refused_with_the_remedy_and_without_the_value() {
        for (scheme, query, remedy) in [
            ("zk", "zookeeper.sasl.client=hunter2", "SASL"),
            ("zk", "principal=hunter2", "SASL"),
            ("zks", "zookeeper.ssl.trustStore.password=hunter2", "PEM"),
            ("zk", "auth=digest:u:hunter2", "USER:PASSWORD@"),
            ("zk", "namespace=hunter2", "/NAMESPACE"),
            ("zk", "ssl=hunter2", "true or false"),
            ("zks", "ssl=false", "on and off"),
            ("zk", "ca=/hunter2", "zks://"),
            ("zk", "backup=u:hunter2@h2", "HOST:PORT"),
            ("zk", "backup=h2:2181/hunter2", "HOST:PORT"),
        ] {
            let error = parse(scheme, query).expect_err(query).to_string();
            assert!(error.contains(remedy) && !error.contains("hunter2"), "{query}: {error}");
        }
    }

    #[test]
    fn every_spelling_of_a_boolean_switches_tls() {
        for (on, off) in [("1", "0"), ("true", "false"), ("True", "FALSE"), ("yes", "no"), ("YES", "No")] {
            let (on, off) = (format!("ssl={on}"), format!("ssl={off}"));
            assert!(parse("zk", &on).expect(&on).encrypted, "{on}");
            assert!(!parse("zk", &off).expect(&off).encrypted, "{off}");
            assert!(matches!(parse("zks", &off), Err(ConfigError::Contradiction { .. })), "{off}");
        }
    }

    #[test]
    fn two_values_for_one_setting_are_refused() {
        for (query, advice) in [
            ("verify_certs=yes&tls_insecure=1", "on and off"),
            ("tls_insecure=1&verify_certs=yes", "on and off"),
            ("verify_certs=no&tls_insecure=0", "on and off"),
            ("timeout=7&connect_timeout=1s", "connect_timeout two different values"),
        ] {
            let error = parse("zks", query).expect_err(query).to_string();
            assert!(error.contains(advice), "{query}: {error}");
        }
        assert!(parse("zks", "verify_certs=no&tls_insecure=1").expect("they agree").tls.insecure);
    }
}
