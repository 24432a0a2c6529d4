//! URL parameters as other etcd clients spell them: `etcdctl`'s flags, and the options of the Python and Go clients.
//!
//! Each is honoured, or refused with what to write instead. Only tuning that has no bearing on security is ignored.

use std::time::Duration;

use leasehold_backend_common::{ConfigError, Secret};

use crate::config::{EtcdConfig, PARAMS};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Meaning {
    /// One of [`EtcdConfig::PARAMS`].
    Same(&'static str),
    /// One of the timeouts; a bare number is seconds.
    Seconds(&'static str),
    User,
    Password,
    Tls,
    NoTls,
    Protocol,
    SkipVerify,
    Ignored,
    Refused(&'static str),
}

/// Case, `-` and `_` do not count: `dial-timeout`, `dial_timeout` and `dialTimeout` are one name.
fn meaning(name: &str) -> Option<Meaning> {
    if let Some(own) = EtcdConfig::PARAMS.iter().find(|own| **own == name) {
        return Some(Meaning::Same(own));
    }
    Some(match name.replace(['-', '_'], "").to_ascii_lowercase().as_str() {
        "cacert" | "cafile" | "trustedcafile" | "tlscapath" => Meaning::Same("tls_ca"),
        "cert" | "certcert" | "certfile" | "clientcert" | "tlscertpath" => Meaning::Same("tls_cert"),
        "key" | "certkey" | "keyfile" | "clientkey" | "tlskeypath" => Meaning::Same("tls_key"),
        "servername" | "tlsservername" => Meaning::Same("tls_server_name"),
        "dialtimeout" => Meaning::Seconds("connect_timeout"),
        "timeout" | "commandtimeout" | "requesttimeout" => Meaning::Seconds("op_timeout"),
        "user" | "username" => Meaning::User,
        "password" => Meaning::Password,
        "tls" | "ssl" | "secure" | "tlsenabled" => Meaning::Tls,
        "insecuretransport" => Meaning::NoTls,
        "protocol" | "scheme" => Meaning::Protocol,
        "insecureskiptlsverify" | "insecureskipverify" | "tlsinsecureskipverify" | "tlsinsecure" => {
            Meaning::SkipVerify
        }
        "keepalivetime"
        | "keepalivetimeout"
        | "dialkeepalivetime"
        | "dialkeepalivetimeout"
        | "autosyncinterval"
        | "maxretries" => Meaning::Ignored,
        "prefix" | "namespace" => {
            Meaning::Refused("the prefix of an etcd store is the URL's path: write etcd://HOST:2379/PREFIX")
        }
        "endpoints" | "endpoint" | "host" | "port" => Meaning::Refused(
            "the endpoints of an etcd store are the URL's hosts: write etcd://H1:2379,H2:2379/PREFIX",
        ),
        "discoverysrv" | "discoverysrvname" => Meaning::Refused(
            "discovery by DNS SRV records is not supported: list the members, as in etcd://H1:2379,H2:2379/PREFIX",
        ),
        _ => return None,
    })
}

pub(crate) fn is_known(name: &str) -> bool {
    meaning(name).is_some()
}

/// Applies the parameters of a URL to `config`, which has the URL's scheme and login already.
pub(crate) fn apply<K: AsRef<str>, V: AsRef<str>>(
    config: &mut EtcdConfig,
    params: impl IntoIterator<Item = (K, V)>,
) -> Result<(), ConfigError> {
    let mut wants_plain = false;
    let mut given: Vec<(&'static str, String, String)> = Vec::new();
    for (name, value) in params {
        let (name, value) = (name.as_ref(), value.as_ref());
        match meaning(name) {
            Some(meaning @ (Meaning::Same(own) | Meaning::Seconds(own))) => {
                if given.iter().any(|(other, spelt, was)| *other == own && spelt != name && was != value) {
                    let why = "the store URL gives one setting under two names, with different values: remove one of them";
                    return Err(PARAMS.contradiction(why));
                }
                given.push((own, name.to_owned(), value.to_owned()));
                let seconds = value.parse().ok().filter(|_| meaning == Meaning::Seconds(own));
                match seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()) {
                    Some(time) => set(config, own, &time.as_millis().to_string())?,
                    None => set(config, own, value)?,
                }
            }
            Some(Meaning::User) => {
                // etcdctl's flag takes USER:PASSWORD.
                let (user, password) = value.split_once(':').map_or((value, None), |(u, p)| (u, Some(p)));
                if config.user.replace(user.to_owned()).is_some_and(|other| other != user) {
                    return Err(PARAMS.contradiction("the store URL names two users: remove one of them"));
                }
                password.map_or(Ok(()), |password| set_password(config, password))?;
            }
            Some(Meaning::Password) => set_password(config, value)?,
            Some(meaning @ (Meaning::Tls | Meaning::NoTls | Meaning::Protocol)) => {
                let encrypted = match (meaning, value) {
                    (Meaning::Protocol, "https") => true,
                    (Meaning::Protocol, "http") => false,
                    (Meaning::Protocol, _) => return Err(PARAMS.bad_value("protocol", "http or https")),
                    _ => flag("tls", value)? == (meaning == Meaning::Tls),
                };
                config.encrypted |= encrypted;
                wants_plain |= !encrypted;
            }
            // `validate` refuses it.
            Some(Meaning::SkipVerify) => config.tls.insecure |= flag("insecure-skip-tls-verify", value)?,
            Some(Meaning::Ignored) => {}
            Some(Meaning::Refused(why)) => return Err(PARAMS.place(why)),
            // It fails, with the nearest known name.
            None => set(config, name, value)?,
        }
    }
    if wants_plain && config.encrypted {
        let why = "the store URL both asks for TLS and switches it off: begin it with etcds:// or etcd://, and remove the parameter";
        return Err(PARAMS.contradiction(why));
    }
    Ok(())
}

fn set(config: &mut EtcdConfig, name: &str, value: &str) -> Result<(), ConfigError> {
    PARAMS.read([(name, value)]).try_for_each(|param| config.set(&param?))
}

fn set_password(config: &mut EtcdConfig, password: &str) -> Result<(), ConfigError> {
    match config.password.replace(Secret::new(password)) {
        Some(other) if other.expose() != password => {
            Err(PARAMS.contradiction("the store URL gives two passwords: remove one of them"))
        }
        _ => Ok(()),
    }
}

fn flag(name: &'static str, value: &str) -> Result<bool, ConfigError> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "true" => Ok(true),
        "0" | "false" => Ok(false),
        _ => Err(PARAMS.bad_value(name, "true or false")),
    }
}

#[cfg(test)]
mod tests {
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
}
