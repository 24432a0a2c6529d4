//! The URL parameters of other Redis clients: redis-py and Celery, ioredis, go-redis, Lettuce, redis-rs and
//! StackExchange.Redis.
//!
//! Each is honoured, or refused with what to write instead. Only the tuning of another client's pool, retries and
//! encoding is ignored. Names match in any case, with or without `_` and `-`.

use std::time::Duration;

use leasehold_backend_common::{ConfigError, Secret, timeout};
use leasehold_core::LeaseClient;

use crate::config::{PARAMS, SCHEMES};
use crate::{Address, RedisConfig};

/// What a parameter of another client means here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meaning {
    /// The same as this one of ours.
    Own(&'static str),
    User,
    Password,
    Tls,
    Verify,
    SkipVerify,
    CheckHostname,
    ConnectTimeout(Bare),
    OpTimeout(Bare),
    Primary,
    Node,
    Ignored,
    Refused(&'static str),
}

/// The unit of a number without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bare {
    Seconds,
    Millis,
    Ambiguous,
}

fn meaning(name: &str) -> Option<Meaning> {
    use Meaning::*;
    let plain = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    if RedisConfig::PARAMS.contains(&name) {
        return None;
    }
    Some(match plain(name).as_str() {
        "database" | "defaultdatabase" | "virtualhost" => Own("db"),
        "sslcacerts" => Own("tls_ca"),
        "sslcertfile" => Own("tls_cert"),
        "sslkeyfile" => Own("tls_key"),
        "sslhost" | "servername" => Own("tls_server_name"),
        "sentinelusername" => Own("sentinel_user"),
        "sentinelpassword" => Own("sentinel_password"),
        "user" | "username" => User,
        "pass" | "password" => Password,
        "ssl" | "tls" => Tls,
        "sslcertreqs" | "verifypeer" | "rejectunauthorized" => Verify,
        "skipverify" | "insecure" => SkipVerify,
        "sslcheckhostname" => CheckHostname,
        "socketconnecttimeout" | "dialtimeout" => ConnectTimeout(Bare::Seconds),
        "connecttimeout" => ConnectTimeout(Bare::Millis),
        "sockettimeout" if name.contains('_') => OpTimeout(Bare::Seconds),
        "readtimeout" => OpTimeout(Bare::Seconds),
        "sockettimeout" | "commandtimeout" | "synctimeout" | "asynctimeout" => OpTimeout(Bare::Millis),
        "timeout" => OpTimeout(Bare::Ambiguous),
        "sentinelmasterid" | "mastername" | "servicename" => Primary,
        "addr" => Node,
        "abortconnect"
        | "allowadmin"
        | "clientname"
        | "connectionname"
        | "name"
        | "libname"
        | "libversion"
        | "libraryname"
        | "libraryversion"
        | "decoderesponses"
        | "encoding"
        | "encodingerrors"
        | "charset"
        | "family"
        | "keepalive"
        | "nodelay"
        | "socketkeepalive"
        | "healthcheckinterval"
        | "lazyconnect"
        | "enablereadycheck"
        | "enableofflinequeue"
        | "connectretry"
        | "retryontimeout"
        | "retryonerror"
        | "maxretries"
        | "maxretriesperrequest"
        | "minretrybackoff"
        | "maxretrybackoff"
        | "maxredirects"
        | "maxconnections"
        | "poolsize"
        | "poolfifo"
        | "pooltimeout"
        | "minidleconns"
        | "maxidleconns"
        | "maxactiveconns"
        | "connmaxidletime"
        | "connmaxlifetime"
        | "idletimeout"
        | "maxconnage"
        | "writetimeout"
        | "readonly"
        | "routebylatency"
        | "routerandomly"
        | "visibilitytimeout" => Ignored,
        "keyprefix" | "globalkeyprefix" | "prefix" => Refused(
            "keys always begin with lh:NAMESPACE: and take no other prefix: write namespace=NAME instead",
        ),
        "sslcapath" | "sslcadata" => Refused(
            "CA certificates are read from one PEM file: write tls_ca=FILE instead of ssl_ca_path or \
             ssl_ca_data",
        ),
        "sslpassword" => Refused(
            "an encrypted private key is not supported: remove ssl_password, and give tls_key a decrypted copy (openssl pkey -in KEY -out PLAIN)",
        ),
        "sslciphers" | "sslminversion" | "sslprotocols" => Refused(
            "TLS versions and ciphers cannot be chosen: leasehold uses TLS 1.3 or 1.2 with forward secrecy and authenticated encryption. Remove the parameter, and restrict them on the server (tls-protocols, tls-ciphers)",
        ),
        "sslvalidateocsp" | "sslvalidateocspstapled" | "checkcertificaterevocation" => Refused(
            "certificate revocation is not checked: remove the parameter, and trust only your own authority with tls_ca=FILE",
        ),
        "starttls" => Refused(
            "STARTTLS is not supported: remove startTls, and write rediss:// with the server's TLS port",
        ),
        _ => return None,
    })
}

pub(crate) fn is_known(name: &str) -> bool {
    meaning(name).is_some()
}

/// What the parameters of other clients ask of TLS. Settled last, against all other settings.
#[derive(Debug, Default)]
pub(crate) struct Aliases {
    tls: Option<bool>,
    verifies: Option<bool>,
    checks_hostname: Option<bool>,
}

impl Aliases {
    /// Applies a parameter of another client. Returns the name under which it is still to be read as one of ours.
    pub(crate) fn take<'a>(
        &mut self,
        config: &mut RedisConfig,
        name: &'a str,
        value: &str,
    ) -> Result<Option<&'a str>, ConfigError> {
        let Some(meaning) = meaning(name) else { return Ok(Some(name)) };
        let refuse = |why| Err(PARAMS.contradiction(why));
        match meaning {
            Meaning::Own(own) => return Ok(Some(own)),
            Meaning::User if config.user.as_deref().is_some_and(|user| user != value) => {
                return refuse(
                    "the URL names two users: keep one, and give that of Sentinels in sentinel_user",
                );
            }
            Meaning::User => config.user = Some(value.to_owned()).filter(|user| !user.is_empty()),
            Meaning::Password if config.password.as_ref().is_some_and(|known| known.expose() != value) => {
                return refuse(
                    "the URL has two passwords: keep one, and give that of Sentinels in sentinel_password",
                );
            }
            Meaning::Password => config.password = Some(Secret::new(value)),
            Meaning::Tls => agree(&mut self.tls, flag("ssl or tls", value)?)?,
            Meaning::SkipVerify => agree(&mut self.verifies, !flag("skip_verify or insecure", value)?)?,
            Meaning::CheckHostname => agree(&mut self.checks_hostname, flag("ssl_check_hostname", value)?)?,
            Meaning::Verify => {
                match value.to_ascii_lowercase().trim_start_matches("ssl.").trim_start_matches("cert_") {
                    "none" | "false" | "0" => agree(&mut self.verifies, false)?,
                    // A client that asks for an optional certificate verifies it too.
                    "required" | "optional" | "full" | "true" | "1" | "2" => agree(&mut self.verifies, true)?,
                    "ca" => {
                        agree(&mut self.verifies, true)?;
                        agree(&mut self.checks_hostname, false)?;
                    }
                    _ => return Err(PARAMS.bad_value("ssl_cert_reqs or verifyPeer", "required or none")),
                }
            }
            Meaning::ConnectTimeout(bare) => {
                config.connect_timeout = time(value, bare, timeout::MAX)?.unwrap_or(config.connect_timeout);
            }
            // The client gives a call up by then, and the server must refuse an acquire that arrives later.
            Meaning::OpTimeout(bare) => {
                config.op_timeout =
                    time(value, bare, LeaseClient::OPERATION_TIMEOUT)?.unwrap_or(config.op_timeout);
            }
            Meaning::Primary => match &mut config.address {
                Address::Sentinel { primary, .. } if primary.is_empty() || primary == value => {
                    value.clone_into(primary);
                }
                _ => {
                    return refuse(
                        "the name of the primary belongs in the path: write redis+sentinel://HOST,HOST,HOST/NAME/DB",
                    );
                }
            },
            Meaning::Node => {
                return refuse(
                    "further servers belong before the path, not in addr: write redis+cluster://HOST:PORT,HOST:PORT or redis+sentinel://HOST:PORT,HOST:PORT/NAME",
                );
            }
            Meaning::Ignored => {}
            Meaning::Refused(why) => return refuse(why),
        }
        Ok(None)
    }

    pub(crate) fn settle(self, config: &mut RedisConfig) -> Result<(), ConfigError> {
        let refuse = |why| Err(PARAMS.contradiction(why));
        if self.tls == Some(true) {
            match &mut config.address {
                Address::Tcp { host, port } => {
                    config.address = Address::Tls { host: std::mem::take(host), port: *port };
                }
                Address::Sentinel { encrypted, .. } | Address::Cluster { encrypted, .. } => *encrypted = true,
                Address::Tls { .. } => {}
                Address::Unix(_) => return refuse("a Unix socket has no TLS: remove ssl=true"),
            }
        }
        if !config.is_encrypted() {
            // Switching a check off asks for nothing.
            return match self.verifies == Some(true) || self.checks_hostname == Some(true) {
                true => Err(ConfigError::PlainWithTls { store: PARAMS.store(), scheme: SCHEMES.tls }),
                false => Ok(()),
            };
        }
        if self.tls == Some(false) {
            return refuse(
                "the scheme asks for TLS and ssl=false for none: remove ssl=false, or write redis://",
            );
        }
        config.tls.insecure |= self.verifies == Some(false);
        if config.tls.insecure && (self.verifies == Some(true) || self.checks_hostname == Some(true)) {
            return refuse(CONFLICT);
        }
        if self.checks_hostname == Some(false) && !config.tls.insecure && config.tls.server_name.is_none() {
            return refuse(
                "a verified certificate is always checked for its name: instead of switching that off, write tls_server_name=NAME with the name in the certificate",
            );
        }
        Ok(())
    }
}

const CONFLICT: &str =
    "the URL switches TLS or a check of the certificate both on and off: keep one parameter";

fn agree(known: &mut Option<bool>, value: bool) -> Result<(), ConfigError> {
    if known.replace(value) == Some(!value) { Err(PARAMS.contradiction(CONFLICT)) } else { Ok(()) }
}

fn flag(name: &'static str, value: &str) -> Result<bool, ConfigError> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "yes" | "1" => Ok(true),
        "false" | "no" | "0" => Ok(false),
        _ => Err(PARAMS.bad_value(name, "true or false")),
    }
}

/// A timeout of at most `max`. None for "no limit", which a lease cannot afford: the default stays.
fn time(value: &str, bare: Bare, max: Duration) -> Result<Option<Duration>, ConfigError> {
    let bad = || {
        PARAMS.contradiction(
            "a timeout in the URL is unreadable or needs a unit: write op_timeout=2s or connect_timeout=2s",
        )
    };
    let number = value.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match (&value[number.len()..], bare) {
        ("ms", _) | ("", Bare::Millis) => 0.001,
        ("s", _) | ("", Bare::Seconds) => 1.0,
        ("m", _) => 60.0,
        _ => return Err(bad()),
    };
    let seconds = number.parse::<f64>().map_err(|_| bad())? * unit;
    if seconds <= 0.0 {
        return Ok(None);
    }
    Ok(Some(Duration::try_from_secs_f64(seconds).map_err(|_| bad())?.clamp(timeout::MIN, max)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(encrypted: bool, query: &str) -> Result<RedisConfig, ConfigError> {
        let (host, port) = ("h".to_owned(), 1);
        let address = if encrypted { Address::Tls { host, port } } else { Address::Tcp { host, port } };
        RedisConfig::from_params(address, None, query.split('&').filter_map(|pair| pair.split_once('=')))
    }

    #[test]
    fn parameters_of_other_clients_are_honoured() {
        let py = "username=u&password=p&socket_timeout=0.5&socket_connect_timeout=10&ssl_cert_reqs=CERT_REQUIRED&ssl_ca_certs=ca&ssl_certfile=c&ssl_keyfile=k&decode_responses=True";
        let config = parse(true, py).expect("redis-py");
        assert_eq!(
            (config.user.as_deref(), config.password.as_ref().map(Secret::expose)),
            (Some("u"), Some("p"))
        );
        assert_eq!((config.op_timeout.as_millis(), config.connect_timeout.as_secs()), (500, 10));
        assert_eq!(
            [config.tls.ca, config.tls.cert, config.tls.key],
            ["ca", "c", "k"].map(|p| Some(p.into()))
        );
        assert!(!config.tls.insecure);

        let config = parse(false, "family=0&tls=true&connectTimeout=7000&database=3").expect("ioredis");
        assert_eq!((config.is_encrypted(), config.connect_timeout.as_secs(), config.db), (true, 7, 3));
        let config = parse(false, "dial_timeout=3&read_timeout=-1&pool_size=9").expect("go-redis");
        assert_eq!((config.connect_timeout.as_secs(), config.op_timeout), (3, RedisConfig::OP_TIMEOUT));
        assert_eq!(parse(false, "timeout=60s").expect("Lettuce").op_timeout, LeaseClient::OPERATION_TIMEOUT);
        for query in ["op_timeout=9s&socket_timeout=1", "socket_timeout=1&op_timeout=9s"] {
            assert_eq!(parse(false, query).expect(query).op_timeout.as_secs(), 9, "our own name wins");
        }
        for query in ["ssl_cert_reqs=none&ssl_check_hostname=False", "skip_verify=true", "verifyPeer=NONE"] {
            assert!(parse(true, query).expect(query).tls.insecure, "{query}");
        }
    }

    #[test]
    fn no_security_parameter_is_ignored() {
        for (encrypted, query, advice) in [
            (false, "ssl_cert_reqs=required", "rediss://"),
            (false, "ssl_ca_certs=hunter2", "rediss://"),
            (false, "ssl=hunter2", "true or false"),
            (true, "ssl=False", "redis://"),
            (true, "ssl_cert_reqs=hunter2", "required or none"),
            (true, "ssl_cert_reqs=required&tls_insecure=1", "keep one"),
            (true, "ssl_cert_reqs=required&skip_verify=true", "keep one"),
            (true, "ssl_cert_reqs=none&ssl_ca_certs=hunter2", "remove one"),
            (true, "ssl_check_hostname=false", "tls_server_name"),
            (true, "verifyPeer=CA", "tls_server_name"),
            (true, "ssl_ca_path=hunter2", "tls_ca=FILE"),
            (true, "ssl_password=hunter2", "openssl"),
            (true, "ssl_min_version=772", "tls-protocols"),
            (true, "ssl_validate_ocsp=true", "revocation"),
            (false, "startTls=true", "rediss://"),
            (false, "password=hunter2&pass=other", "keep one"),
            (false, "sentinelPassword=hunter2", "redis+sentinel://"),
            (false, "master_name=hunter2", "redis+sentinel://"),
            (false, "addr=hunter2:1", "redis+cluster://"),
            (false, "keyPrefix=hunter2", "namespace="),
            (false, "timeout=5", "op_timeout=2s"),
            (false, "socket_timeout=1e999", "op_timeout=2s"),
        ] {
            let error = parse(encrypted, query).expect_err(query).to_string();
            assert!(error.contains(advice) && !error.contains("hunter2"), "{query}: {error}");
        }
    }
}
