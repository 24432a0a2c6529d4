//! Reads a store URL: its own parameters, and those of redis-py and Celery, ioredis, go-redis, Lettuce, redis-rs and
//! StackExchange.Redis.

use leasehold_backend_common::dialect::{Dialect, Meaning::*, Spelling, Table, Unit};
use leasehold_backend_common::{ConfigError, Param, Secret, boolean, timeout};
use leasehold_core::LeaseClient;

use super::{Address, NAMESPACE, PARAMS, Protocol, RedisConfig, SCHEMES};

const DIALECT: Dialect = Dialect { params: PARAMS, spelling: Spelling::Loose { prefix: "" }, table: TABLE };

/// The client gives a call up by then, and the server must refuse an acquire that arrives later.
const OP_TIMEOUT_MAX: std::time::Duration = LeaseClient::OPERATION_TIMEOUT;

#[rustfmt::skip]
const TABLE: Table = &[
    // Not an alias: it may replace the database 0 of the path.
    (&["database", "defaultDatabase", "virtual_host", "dbindex"], CustomAs("db")),
    (&["ssl_ca_certs"], Alias("tls_ca")),
    (&["ssl_certfile"], Alias("tls_cert")),
    (&["ssl_keyfile"], Alias("tls_key")),
    (&["sslHost", "servername"], Alias("tls_server_name")),
    (&["sentinelUsername"], Alias("sentinel_user")),
    (&["sentinelPassword"], Alias("sentinel_password")),
    (&["user", "username"], User),
    (&["pass", "password"], Password),
    (&["ssl", "tls"], Tls),
    (&["ssl_cert_reqs", "verifyPeer", "rejectUnauthorized", "skip_verify", "insecure", "ssl_check_hostname"], Custom),
    (&["socket_connect_timeout", "dial_timeout"], DefaultTimeout("connect_timeout", Unit::Seconds, timeout::MAX)),
    (&["connectTimeout"], DefaultTimeout("connect_timeout", Unit::Millis, timeout::MAX)),
    (&["socket_timeout", "read_timeout"], DefaultTimeout("op_timeout", Unit::Seconds, OP_TIMEOUT_MAX)),
    (&["socketTimeout", "commandTimeout", "syncTimeout", "asyncTimeout"],
        DefaultTimeout("op_timeout", Unit::Millis, OP_TIMEOUT_MAX)),
    (&["timeout"], DefaultTimeout("op_timeout", Unit::Required, OP_TIMEOUT_MAX)),
    (&["sentinelMasterId", "master_name", "serviceName", "redis_sentinel", "sentinel_master"], CustomAs("master_name")),
    (&["abortConnect", "allowAdmin", "client_name", "connectionName", "name", "lib_name", "lib_version",
        "libraryName", "libraryVersion", "decode_responses", "encoding", "encoding_errors", "charset", "family",
        "keepAlive", "noDelay", "socket_keepalive", "health_check_interval", "lazyConnect", "enableReadyCheck",
        "enableOfflineQueue", "connectRetry", "retry_on_timeout", "retry_on_error", "max_retries",
        "maxRetriesPerRequest", "min_retry_backoff", "max_retry_backoff", "max_redirects", "max_connections",
        "pool_size", "pool_fifo", "pool_timeout", "min_idle_conns", "max_idle_conns", "max_active_conns",
        "conn_max_idle_time", "conn_max_lifetime", "idle_timeout", "max_conn_age", "write_timeout", "read_only",
        "route_by_latency", "route_randomly", "visibility_timeout"], Ignored),
    (&["redis_cluster", "cluster"], Only(&["false"], "the scheme selects a cluster: write redis+cluster://HOST:PORT,HOST:PORT")),
    (&["host", "port", "path", "sentinels"],
        Misplaced("the server comes before the parameters: write redis://HOST:PORT/DB, redis+unix:///PATH or redis+sentinel://HOST:PORT,HOST:PORT/NAME")),
    (&["addr"],
        Refused("further servers belong before the path, not in addr: write redis+cluster://HOST:PORT,HOST:PORT or redis+sentinel://HOST:PORT,HOST:PORT/NAME")),
    (&["keyPrefix", "global_keyprefix", "prefix"],
        Refused("keys always begin with lh:NAMESPACE: and take no other prefix: write namespace=NAME instead")),
    (&["ssl_ca_path", "ssl_ca_data"],
        Refused("CA certificates are read from one PEM file: write tls_ca=FILE instead of ssl_ca_path or ssl_ca_data")),
    (&["ssl_password"],
        Refused("an encrypted private key is not supported: remove ssl_password, and give tls_key a decrypted copy (openssl pkey -in KEY -out PLAIN)")),
    (&["ssl_ciphers", "ssl_min_version", "sslProtocols"],
        Refused("TLS versions and ciphers cannot be chosen: leasehold uses TLS 1.3 or 1.2 with forward secrecy and authenticated encryption. Remove the parameter, and restrict them on the server (tls-protocols, tls-ciphers)")),
    (&["ssl_validate_ocsp", "ssl_validate_ocsp_stapled", "checkCertificateRevocation"],
        Refused("certificate revocation is not checked: remove the parameter, and trust only your own authority with tls_ca=FILE")),
    (&["startTls"],
        Refused("STARTTLS is not supported: remove startTls, and write rediss:// with the server's TLS port")),
];

impl RedisConfig {
    /// Whether `name` is a URL parameter of another Redis client that [`RedisConfig::from_params`] knows: it honours it,
    /// ignores it as that client's tuning, or refuses it with what to write instead.
    pub fn is_alias(name: &str) -> bool {
        DIALECT.is_foreign(name)
    }

    /// Builds the configuration from a URL's address, user information and parameters. Reads `password_file`.
    ///
    /// | parameter | values | default |
    /// |---|---|---|
    /// | `namespace` | 1 to 64 bytes without control characters | `default` |
    /// | `connect_timeout`, `op_timeout` | `5s`, `250ms`, or milliseconds | `2s` |
    /// | `protocol` | `resp2`, `resp3` | automatic |
    /// | `allow_eviction` | `0`, `1` | `0` |
    /// | `wait_replicas` | a number | `0` |
    /// | `recovery_delay` | `0`, `1` | `1` |
    /// | `db` | a number, where the path does not hold it | `0` |
    /// | `password_file` | a file whose first line is the password | |
    /// | `sentinel_user`, `sentinel_password`, `sentinel_password_file` | the login of the Sentinels | the server's |
    /// | `tls_ca`, `tls_cert`, `tls_key` | PEM files | |
    /// | `tls_server_name` | the name in the server's certificate | the host |
    /// | `tls_insecure` | `0`, `1` | `0` |
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn from_params<K: AsRef<str>, V: AsRef<str>>(
        address: Address,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        let mut config = RedisConfig::new(address);
        let url = DIALECT.translate(login, params)?;
        (config.user, config.password) = (url.user.filter(|user| !user.is_empty()), url.password);
        let mut tls = TlsRequest { tls: url.tls, verifies: None, checks_hostname: None };
        for param in &url.params {
            match param.name() {
                "ssl_cert_reqs" | "verifyPeer" | "rejectUnauthorized" => tls.set_level(param)?,
                "skip_verify" | "insecure" => agree(&mut tls.verifies, !param.flag()?)?,
                "ssl_check_hostname" => agree(&mut tls.checks_hostname, param.flag()?)?,
                _ => config.set(param)?,
            }
        }
        let must_verify =
            !config.tls.insecure && url.params.iter().any(|param| param.name() == "tls_insecure");
        tls.settle(&mut config)?;
        if must_verify && config.tls.insecure {
            return Err(PARAMS.contradiction(CONFLICT));
        }
        config.validate()?;
        Ok(config)
    }

    fn set(&mut self, param: &Param<String>) -> Result<(), ConfigError> {
        match param.name() {
            "namespace" => self.namespace = param.namespace(Self::NAMESPACE_BYTES_MAX, NAMESPACE)?,
            "connect_timeout" => self.connect_timeout = param.time()?,
            "op_timeout" => self.op_timeout = param.time()?,
            "protocol" => {
                let words = [
                    ("resp2", Protocol::Resp2),
                    ("2", Protocol::Resp2),
                    ("resp3", Protocol::Resp3),
                    ("3", Protocol::Resp3),
                ];
                self.protocol = param.choice(&words, "resp2 or resp3")?;
                self.forbids_resp3 = self.protocol == Protocol::Resp2;
            }
            "allow_eviction" => self.allow_eviction = param.flag()?,
            "wait_replicas" => self.wait_replicas = param.number("a number from 0")?,
            "recovery_delay" => self.recovery_delay = param.flag()?,
            "db" => {
                let db = param.number("a number from 0")?;
                if self.db != 0 && self.db != db {
                    return Err(PARAMS.contradiction("the URL names two databases: keep one"));
                }
                self.db = db;
            }
            "password_file" => self.password = Some(param.password_file()?),
            "sentinel_user" => self.sentinel_user = Some(param.value().to_owned()),
            "sentinel_password" => self.sentinel_password = Some(Secret::new(param.value())),
            "sentinel_password_file" => self.sentinel_password = Some(param.password_file()?),
            "master_name" => match &mut self.address {
                Address::Sentinel { primary, .. } if primary.is_empty() || primary == param.value() => {
                    param.value().clone_into(primary);
                }
                _ => {
                    let why = "the name of the primary belongs in the path: write redis+sentinel://HOST,HOST,HOST/NAME/DB";
                    return Err(PARAMS.contradiction(why));
                }
            },
            _ => self.tls.set(param)?,
        }
        Ok(())
    }
}

/// What the parameters of other clients ask of TLS. Settled last, against all other settings.
struct TlsRequest {
    tls: Option<bool>,
    verifies: Option<bool>,
    checks_hostname: Option<bool>,
}

impl TlsRequest {
    /// Reads `ssl_cert_reqs`, `verifyPeer` or `rejectUnauthorized`.
    fn set_level(&mut self, param: &Param<String>) -> Result<(), ConfigError> {
        let verifies =
            match param.value().to_ascii_lowercase().trim_start_matches("ssl.").trim_start_matches("cert_") {
                "none" => false,
                // A client that asks for an optional certificate verifies it too.
                "required" | "optional" | "full" | "2" => true,
                "ca" => {
                    agree(&mut self.checks_hostname, false)?;
                    true
                }
                word => boolean(word).ok_or(param.bad("required or none"))?,
            };
        agree(&mut self.verifies, verifies)
    }

    fn settle(self, config: &mut RedisConfig) -> Result<(), ConfigError> {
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

    #[test]
    fn every_spelling_of_a_boolean_switches_tls() {
        for (on, off) in [("1", "0"), ("true", "false"), ("True", "FALSE"), ("yes", "no"), ("YES", "No")] {
            let (on, off) = (format!("ssl={on}"), format!("ssl={off}"));
            assert!(parse(false, &on).expect(&on).is_encrypted(), "{on}");
            assert!(!parse(false, &off).expect(&off).is_encrypted(), "{off}");
            assert!(matches!(parse(true, &off), Err(ConfigError::Contradiction { .. })), "{off}");
        }
    }

    #[test]
    fn a_parameter_replaces_only_database_zero() {
        assert_eq!(parse(false, "db=0&database=3").expect("legal").db, 3);
        assert!(parse(false, "db=1&database=3").is_err());
    }
}
