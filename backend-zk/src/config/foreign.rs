//! Parameters that other ZooKeeper clients and frameworks put into their connection strings.

use std::time::Duration;

use leasehold_backend_common::{ConfigError, Secret};

use crate::config::PARAMS;
use crate::{Endpoint, ZkConfig};

/// What a foreign parameter means here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Foreign {
    /// More servers of the ensemble.
    Hosts,
    ConnectMillis,
    /// Seconds in some frameworks and milliseconds in others.
    Timeout,
    User,
    Password,
    Tls,
    Verify,
    /// Another name of one of our parameters.
    Alias(&'static str),
    /// Tuning that has no counterpart, and no bearing on security or on who excludes whom.
    NoEffect,
    Refused(&'static str),
}

impl Foreign {
    /// Case, separators and a `zookeeper.` prefix do not count.
    pub(crate) fn of(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase().replace(['.', '_', '-'], "");
        let has = |words: &[&str]| words.iter().any(|word| name.contains(word));
        Some(match name.strip_prefix("zookeeper").unwrap_or(&name) {
            "backup" | "hosts" => Foreign::Hosts,
            "connectiontimeout" | "connectiontimeoutms" | "connecttimeoutms" => Foreign::ConnectMillis,
            "timeout" => Foreign::Timeout,
            "user" | "username" => Foreign::User,
            "password" => Foreign::Password,
            "ssl" | "tls" | "usessl" | "secure" | "clientsecure" | "sslclientenable" => Foreign::Tls,
            "verifycerts" => Foreign::Verify,
            "ca" => Foreign::Alias("tls_ca"),
            "certfile" => Foreign::Alias("tls_cert"),
            "keyfile" => Foreign::Alias("tls_key"),
            "session" | "sessiontimeout" | "sessiontimeoutms" | "client" | "retries" | "maxretries"
            | "basesleeptimems" | "maxsleepms" | "readonly" | "canbereadonly" | "randomizehosts" => {
                Foreign::NoEffect
            }
            "namespace" | "chroot" | "group" => Foreign::Refused(
                "a namespace, chroot or group is the path of the URL: write zk://HOST:2181/NAMESPACE",
            ),
            "auth" | "authdata" | "authscheme" | "digest" => Foreign::Refused(
                "digest authentication goes before the hosts: write zk://USER:PASSWORD@HOST/ROOT",
            ),
            _ if has(&["sasl", "jaas", "kerberos", "keytab", "principal"]) => Foreign::Refused(
                "SASL (Kerberos, DIGEST-MD5) is not supported: use digest authentication (zk://USER:PASSWORD@HOST) or a TLS client certificate (zks:// with tls_cert and tls_key)",
            ),
            _ if has(&["keystore", "truststore", "keyfilepassword"]) => Foreign::Refused(
                "Java key stores and encrypted keys are not read: export them as PEM files, and write zks:// with tls_ca, tls_cert and tls_key",
            ),
            _ => return None,
        })
    }

    pub(crate) fn apply(self, config: &mut ZkConfig, value: &str) -> Result<(), ConfigError> {
        let number = || {
            let expected = "a whole number; or write connect_timeout=5s";
            value.parse::<u64>().map_err(|_| PARAMS.bad_value("timeout", expected))
        };
        let flag = |name| match value.to_ascii_lowercase().as_str() {
            "1" | "true" | "yes" => Ok(true),
            "0" | "false" | "no" => Ok(false),
            _ => Err(PARAMS.bad_value(name, "true or false")),
        };
        let twice = || PARAMS.contradiction("the user or the password is given twice: keep one of each");
        match self {
            Foreign::Hosts => {
                for host in value.split(',') {
                    let expected = "HOST:PORT, separated by commas";
                    config
                        .endpoints
                        .push(endpoint(host).ok_or(PARAMS.bad_value("backup or hosts", expected))?);
                }
            }
            // No client has a timeout below 100 ms or above 100 s.
            Foreign::Timeout if number()? < 100 => {
                config.connect_timeout = Duration::from_secs(number()?).min(ZkConfig::TIMEOUT_MAX);
            }
            Foreign::Timeout | Foreign::ConnectMillis => {
                config.connect_timeout = Duration::from_millis(number()?).min(ZkConfig::TIMEOUT_MAX);
            }
            Foreign::User if config.user.is_some() => return Err(twice()),
            Foreign::User => config.user = Some(value.to_owned()),
            Foreign::Password if config.password.is_some() => return Err(twice()),
            Foreign::Password => config.password = Some(Secret::new(value)),
            Foreign::Tls if flag("ssl")? => config.encrypted = true,
            Foreign::Tls if config.encrypted => {
                return Err(PARAMS.contradiction("TLS is switched both on and off: remove one of the two"));
            }
            Foreign::Verify if !flag("verify_certs")? => config.set_all([("tls_insecure", "1")])?,
            Foreign::Verify => config.set_all([("tls_insecure", "0")])?,
            Foreign::Alias(name) => config.set_all([(name, value)])?,
            Foreign::Tls | Foreign::NoEffect => {}
            Foreign::Refused(why) => return Err(PARAMS.contradiction(why)),
        }
        Ok(())
    }
}

fn endpoint(text: &str) -> Option<Endpoint> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (text, ZkConfig::PORT),
    };
    let is_name = !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b".-_".contains(&b));
    let v6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host = v6.filter(|v6| v6.parse::<std::net::Ipv6Addr>().is_ok()).or(is_name.then_some(host))?;
    Some(Endpoint { host: host.to_owned(), port })
}

#[cfg(test)]
mod tests {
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
}
