//! What a store URL does not say, from the variables of `etcdctl`.
//!
//! | variable | where the URL |
//! |---|---|
//! | `ETCDCTL_ENDPOINTS` | has no host: `etcd:///prefix` |
//! | `ETCDCTL_USER` (`USER` or `USER:PASSWORD`), `ETCDCTL_PASSWORD` | has no user, no password |
//! | `ETCDCTL_CACERT` | begins with `etcds:` and has no `tls_ca` |
//! | `ETCDCTL_CERT`, `ETCDCTL_KEY` | begins with `etcds:` and has neither `tls_cert` nor `tls_key` |

use leasehold_backend_common::{ConfigError, Secret};

use crate::config::{Endpoint, EtcdConfig, PARAMS};

/// Fills what `config` leaves open; `var` reads a variable.
///
/// # Errors
/// [`ConfigError`], when the endpoints cannot be read or want TLS where the URL does not, or the reverse.
pub(crate) fn fill(
    config: &mut EtcdConfig,
    var: impl Fn(&'static str) -> Option<String>,
) -> Result<(), ConfigError> {
    let var = |name| var(name).filter(|value| !value.is_empty());
    if config.endpoints.is_empty()
        && let Some(list) = var("ETCDCTL_ENDPOINTS")
    {
        // etcdctl would encrypt these connections, and the password with them.
        let wants_tls = var("ETCDCTL_CACERT").or_else(|| var("ETCDCTL_CERT")).is_some();
        if wants_tls && !config.encrypted && !list.contains("://") {
            let why = "ETCDCTL_CACERT or ETCDCTL_CERT asks for TLS to ETCDCTL_ENDPOINTS: begin the store URL with etcds://, or the endpoints with http://";
            return Err(PARAMS.contradiction(why));
        }
        let endpoints = list.split(',').map(|text| endpoint(text.trim(), config.encrypted));
        config.endpoints = endpoints.collect::<Result<_, _>>()?;
    }
    let password = var("ETCDCTL_PASSWORD");
    if config.user.is_none()
        && let Some(user) = var("ETCDCTL_USER")
    {
        // As etcdctl reads it: a colon divides the two only where the password has no variable of its own.
        match user.split_once(':').filter(|_| password.is_none()) {
            Some((user, password)) => {
                config.user = Some(user.to_owned());
                config.password.get_or_insert_with(|| Secret::new(password));
            }
            None => config.user = Some(user),
        }
    }
    if config.user.is_some() && config.password.is_none() {
        config.password = password.map(Secret::new);
    }
    if config.encrypted {
        let tls = &mut config.tls;
        tls.ca = tls.ca.take().or_else(|| var("ETCDCTL_CACERT").map(Into::into));
        if tls.cert.is_none() && tls.key.is_none() {
            tls.cert = var("ETCDCTL_CERT").map(Into::into);
            tls.key = var("ETCDCTL_KEY").map(Into::into);
        }
    }
    Ok(())
}

/// `host`, `host:port`, or either behind `http://` or `https://`.
fn endpoint(text: &str, encrypted: bool) -> Result<Endpoint, ConfigError> {
    let rest = match text.split_once("://") {
        None => text,
        Some(("https", rest)) if encrypted => rest,
        Some(("http", rest)) if !encrypted => rest,
        Some(("https", _)) => {
            let why = "ETCDCTL_ENDPOINTS has https endpoints: begin the store URL with etcds://";
            return Err(PARAMS.contradiction(why));
        }
        Some(("http", _)) => {
            let why = "ETCDCTL_ENDPOINTS has http endpoints: begin the store URL with etcd://";
            return Err(PARAMS.contradiction(why));
        }
        Some(_) => return Err(unreadable()),
    };
    let rest = rest.trim_end_matches('/');
    let (host, port) = match rest.rsplit_once(':') {
        // The colons of an IPv6 address stand in brackets.
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().map_err(|_| unreadable())?),
        _ => (rest, EtcdConfig::PORT),
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    Ok(Endpoint { host: host.to_owned(), port })
}

fn unreadable() -> ConfigError {
    PARAMS.place("ETCDCTL_ENDPOINTS is not a list of endpoints: write host:port,host:port")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(mut config: EtcdConfig, vars: &[(&str, &str)]) -> Result<EtcdConfig, ConfigError> {
        let var = |name| vars.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        fill(&mut config, var).map(|()| config)
    }

    fn login(config: &EtcdConfig) -> (Option<&str>, Option<&str>) {
        (config.user.as_deref(), config.password.as_ref().map(Secret::expose))
    }

    #[test]
    fn endpoints_are_read_as_etcdctl_reads_them() {
        let config =
            filled(EtcdConfig::new([]), &[("ETCDCTL_ENDPOINTS", "http://a:1, b,[::1]:3,http://[::2]/")]);
        let authorities: Vec<String> =
            config.expect("legal").endpoints.iter().map(Endpoint::authority).collect();
        assert_eq!(authorities, ["a:1", "b:2379", "[::1]:3", "[::2]:2379"]);
        for wrong in ["https://a:1", "unix://a", "a:b"] {
            assert!(filled(EtcdConfig::new([]), &[("ETCDCTL_ENDPOINTS", wrong)]).is_err(), "{wrong}");
        }
        let mut encrypted = EtcdConfig::new([]);
        encrypted.encrypted = true;
        assert!(filled(encrypted.clone(), &[("ETCDCTL_ENDPOINTS", "http://a:1")]).is_err());
        assert_eq!(
            filled(encrypted, &[("ETCDCTL_ENDPOINTS", "https://a:1")]).expect("legal").endpoints.len(),
            1
        );
    }

    #[test]
    fn certificates_for_bare_endpoints_are_not_ignored() {
        let with =
            |list| filled(EtcdConfig::new([]), &[("ETCDCTL_ENDPOINTS", list), ("ETCDCTL_CACERT", "/ca")]);
        assert!(with("a:1").expect_err("TLS was meant").to_string().contains("etcds://"));
        assert!(with("http://a:1").is_ok());
    }

    #[test]
    fn logins_are_read_as_etcdctl_reads_them() {
        let config = |vars: &[(&str, &str)]| filled(EtcdConfig::new([]), vars).expect("legal");
        assert_eq!(login(&config(&[("ETCDCTL_USER", "u:p:q")])), (Some("u"), Some("p:q")));
        let both = config(&[("ETCDCTL_USER", "u:v"), ("ETCDCTL_PASSWORD", "p")]);
        assert_eq!(login(&both), (Some("u:v"), Some("p")));
        assert_eq!(login(&config(&[("ETCDCTL_PASSWORD", "p")])), (None, None), "a password of nobody");
    }

    #[test]
    fn what_the_url_says_counts() {
        let all = [
            ("ETCDCTL_ENDPOINTS", "other:1"),
            ("ETCDCTL_USER", "other:other"),
            ("ETCDCTL_CACERT", "/other"),
            ("ETCDCTL_CERT", "/other"),
            ("ETCDCTL_KEY", "/other"),
        ];
        let mut given = EtcdConfig::new([Endpoint { host: "h".to_owned(), port: 7 }]);
        (given.user, given.password) = (Some("u".to_owned()), Some(Secret::new("p")));
        let plain = filled(given.clone(), &all).expect("legal");
        assert_eq!(
            (plain.endpoints.len(), plain.endpoints[0].port, login(&plain)),
            (1, 7, (Some("u"), Some("p")))
        );
        assert_eq!(plain.tls, Default::default(), "no TLS was asked for");
        given.encrypted = true;
        assert_eq!(filled(given.clone(), &all).expect("legal").tls.key, Some("/other".into()));
        given.tls.cert = Some("/mine".into());
        let tls = filled(given, &all).expect("legal").tls;
        assert_eq!((tls.ca, tls.key), (Some("/other".into()), None), "a key of another certificate");
    }
}
