//! The parameters of other clients: libpq, sqlx, JDBC, Prisma, node-postgres and asyncpg.
//!
//! Each is honoured, or has no bearing on leases and is ignored. One that asks for protection which leasehold cannot
//! give is refused, with what to write instead.

use std::path::Path;
use std::time::Duration;

use leasehold_backend_common::{ConfigError, Param, Secret, timeout};

use crate::config::PARAMS;
use crate::{Host, Pooler, PostgresConfig, SslMode};

/// See [`PostgresConfig::OTHER_PARAMS`].
#[rustfmt::skip]
pub(crate) const NAMES: &[&str] = &[
    // Where, and as whom.
    "host", "hostaddr", "port", "user", "password", "dbname", "application_name", "ApplicationName",
    "fallback_application_name", "options", "pgbouncer", "connection_limit", "targetServerType", "service", "passfile",
    // Timeouts.
    "connectTimeout", "loginTimeout", "socketTimeout", "socket_timeout",
    // Security.
    "ssl", "ssl-mode", "ssl-root-cert", "ssl-ca", "ssl-cert", "ssl-key", "requiressl", "sslaccept", "sslfactory",
    "sslidentity", "sslpassword", "sslcrl", "sslcrldir", "sslcertmode", "sslsni", "ssl_min_protocol_version",
    "ssl_max_protocol_version", "channel_binding", "channelBinding", "gssencmode", "gssEncMode", "require_auth",
    "requirepeer", "tls_server_name",
    // Ignored.
    "keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count", "tcp_user_timeout", "tcpKeepAlive",
    "client_encoding", "load_balance_hosts", "loadBalanceHosts", "sslcompression", "sslnegotiation", "sslNegotiation",
    "statement-cache-capacity", "statement_cache_size", "prepared_statement_cache_size", "prepareThreshold",
    "preparedStatementCacheQueries", "reWriteBatchedInserts", "stringtype", "assumeMinServerVersion", "pool_timeout",
    "currentSchema", "search_path", "TimeZone", "timezone", "supa", "uselibpqcompat",
];

/// Where packages put the server's socket, and where a build from source does.
const SOCKET_DIRS: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// What other clients' parameters say, where its meaning depends on the rest.
#[derive(Default)]
pub(crate) struct Dialect {
    hosts: Option<String>,
    addresses: Option<String>,
    ports: Option<String>,
    fallback_name: Option<String>,
    /// What flags such as `ssl=true` ask for.
    ssl: Option<SslMode>,
    /// What `sslaccept` or `sslfactory` makes of that.
    validation: Option<SslMode>,
    connect_timeout: Option<Duration>,
    socket_timeout: Option<Duration>,
}

impl Dialect {
    /// Takes one of [`NAMES`].
    pub(crate) fn set<V: AsRef<str>>(
        &mut self,
        config: &mut PostgresConfig,
        param: &Param<V>,
    ) -> Result<(), ConfigError> {
        let text = param.value();
        let given = || (!text.is_empty()).then(|| text.to_owned());
        let only = |harmless: &[&str], why| match text.is_empty() || harmless.contains(&text) {
            true => Ok(()),
            false => Err(PARAMS.contradiction(why)),
        };
        match param.name() {
            "host" => self.hosts = given(),
            "hostaddr" => self.addresses = given(),
            "port" => self.ports = given(),
            "user" => config.user = text.to_owned(),
            "password" => config.password = Some(Secret::new(text)),
            "dbname" => config.database = text.to_owned(),
            "application_name" | "ApplicationName" => config.application_name = given(),
            "fallback_application_name" => self.fallback_name = given(),
            "options" => config.options = given(),
            "pgbouncer" if param.flag()? => config.pooler = Pooler::Transaction,
            "connection_limit" => {
                let limit: u32 = param.number("a number of connections")?;
                config.connections.get_or_insert(limit.clamp(1, PostgresConfig::CONNECTIONS));
            }
            "targetServerType" => only(
                &["primary", "master", "any", "preferPrimary"],
                "leases are kept on the primary: write targetServerType=primary",
            )?,
            "service" => only(&[], "service files are not read: write postgres://USER@HOST/DATABASE")?,
            "passfile" => only(
                &[],
                "passfile is not read: put the password alone in a file, and write password_file=FILE",
            )?,
            "connectTimeout" | "loginTimeout" => {
                self.connect_timeout = self.connect_timeout.max(Some(seconds(param)?))
            }
            "socketTimeout" | "socket_timeout" => self.socket_timeout = Some(seconds(param)?),
            "ssl" => {
                self.ssl = Some(match text {
                    "" | "true" | "1" => SslMode::VerifyFull,
                    "false" | "0" => SslMode::Disable,
                    _ => ssl_mode(param)?,
                });
            }
            "requiressl" if param.flag()? => self.ssl = self.ssl.or(Some(SslMode::Require)),
            "ssl-mode" => config.ssl_mode = Some(ssl_mode(param)?),
            "ssl-root-cert" | "ssl-ca" => config.set_authority(text),
            "ssl-cert" => config.tls.cert = Some(text.into()),
            "ssl-key" => config.tls.key = Some(text.into()),
            "tls_server_name" => config.tls.server_name = given(),
            "sslaccept" => {
                let words = [("strict", SslMode::VerifyFull), ("accept_invalid_certs", SslMode::Require)];
                self.validation = Some(param.choice(&words, "strict or accept_invalid_certs")?);
            }
            "sslfactory" => match text.strip_prefix("org.postgresql.ssl.") {
                Some("NonValidatingFactory") => self.validation = Some(SslMode::Require),
                Some("DefaultJavaSSLFactory") => config.set_authority("system"),
                Some("LibPQFactory") => {}
                _ => only(
                    &[],
                    "sslfactory names a Java class: remove it, and write sslmode=verify-full&sslrootcert=FILE",
                )?,
            },
            "sslidentity" => only(
                &[],
                "PKCS #12 files are not read: convert sslidentity with `openssl pkcs12 -nodes`, and write sslcert=FILE&sslkey=FILE",
            )?,
            "sslpassword" => only(
                &[],
                "encrypted keys are not read: decrypt sslkey with `openssl pkey`, and remove sslpassword",
            )?,
            "sslcrl" | "sslcrldir" => only(
                &[],
                "certificate revocation lists cannot be checked: remove sslcrl and sslcrldir, and give sslrootcert an authority that signed no revoked certificate",
            )?,
            "sslcertmode" => only(
                &["allow"],
                "sslcertmode cannot be enforced: remove it. A client certificate is sent if one is given and the server asks for it",
            )?,
            "sslsni" => only(&["1"], "the host name is always sent in the TLS handshake: remove sslsni")?,
            "ssl_min_protocol_version" => only(
                &["TLSv1", "TLSv1.1", "TLSv1.2"],
                "TLS 1.2 and 1.3 are always offered: remove ssl_min_protocol_version, and set it on the server",
            )?,
            "ssl_max_protocol_version" => only(
                &["TLSv1.3"],
                "TLS 1.2 and 1.3 are always offered: remove ssl_max_protocol_version, and set it on the server",
            )?,
            "channel_binding" | "channelBinding" => only(
                &["disable", "prefer"],
                "channel binding is not supported: remove channel_binding=require and write sslmode=verify-full, which authenticates the server by its certificate",
            )?,
            "gssencmode" | "gssEncMode" => only(
                &["disable", "allow", "prefer"],
                "GSSAPI encryption is not supported: remove gssencmode, and write sslmode=verify-full",
            )?,
            "require_auth" => only(
                &[],
                "require_auth cannot be enforced: remove it and write sslmode=verify-full, which authenticates the server before the login",
            )?,
            "requirepeer" => only(
                &[],
                "requirepeer cannot be enforced: remove it, and use a socket directory that only the server may write to",
            )?,
            _ => {}
        }
        Ok(())
    }

    /// Applies what was collected.
    pub(crate) fn finish(self, config: &mut PostgresConfig) -> Result<(), ConfigError> {
        self.place(config)?;
        config.application_name = config.application_name.take().or(self.fallback_name);
        config.connect_timeout = self.connect_timeout.unwrap_or(config.connect_timeout);
        config.op_timeout = config.op_timeout.min(self.socket_timeout.unwrap_or(timeout::MAX));
        let flagged = self.validation.or(self.ssl);
        config.ssl_mode = match (config.ssl_mode, flagged) {
            (None, flagged) => flagged,
            (Some(SslMode::Disable | SslMode::Prefer), Some(SslMode::VerifyFull)) => {
                return Err(PARAMS.contradiction(
                    "sslmode allows an unverified connection, and ssl or sslaccept forbids it: write sslmode=verify-full alone",
                ));
            }
            (Some(SslMode::Disable), Some(SslMode::Require | SslMode::VerifyCa)) => {
                return Err(PARAMS.contradiction(
                    "sslmode=disable, and ssl or requiressl asks for TLS: remove one of them",
                ));
            }
            (Some(_), _) if self.validation == Some(SslMode::VerifyFull) => Some(SslMode::VerifyFull),
            (Some(SslMode::Prefer), Some(mode @ (SslMode::Require | SslMode::VerifyCa))) => Some(mode),
            (mode, _) => mode,
        };
        Ok(())
    }

    /// As in libpq, parameters replace the hosts and ports of the URL, and without any host the local socket is meant.
    fn place(&self, config: &mut PostgresConfig) -> Result<(), ConfigError> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let (mut names, mut ports) = (self.hosts.clone(), self.ports.clone());
        if self.addresses.is_some() {
            // The address is connected to, and the certificate has to name the host.
            let name = names.or_else(|| match config.hosts.as_slice() {
                [Host::Tcp { host, .. }] => Some(host.clone()),
                _ => None,
            });
            config.tls.server_name =
                config.tls.server_name.take().or(name.filter(|name| !name.contains(',')));
            names = self.addresses.clone();
        } else if names.is_none() && config.hosts.is_empty() {
            let dir = SOCKET_DIRS.into_iter().find(|dir| Path::new(dir).is_dir()).unwrap_or(SOCKET_DIRS[0]);
            names = variable("PGHOST").or_else(|| Some(dir.to_owned()));
            ports = ports.or_else(|| variable("PGPORT"));
        }
        let port_of = |(Host::Tcp { port, .. } | Host::Unix { port, .. }): &Host| *port;
        let mut numbers: Vec<u16> = config.hosts.iter().map(port_of).collect();
        if let Some(ports) = ports {
            let number = |text: &str| if text.is_empty() { Ok(PostgresConfig::PORT) } else { text.parse() };
            let parsed: Result<_, _> = ports.split(',').map(number).collect();
            numbers = parsed.map_err(|_| PARAMS.bad_value("port", "a port number, or one for each host"))?;
        }
        if let Some(names) = names {
            config.hosts = names.split(',').map(|name| Host::named(name, PostgresConfig::PORT)).collect();
        }
        if numbers.len() > 1 && numbers.len() != config.hosts.len() {
            return Err(PARAMS.bad_value("port", "a port number, or one for each host"));
        }
        for (host, number) in config.hosts.iter_mut().zip(numbers.iter().cycle()) {
            let (Host::Tcp { port, .. } | Host::Unix { port, .. }) = host;
            *port = *number;
        }
        Ok(())
    }
}

/// A bare number is seconds, and zero means no limit: that, and anything longer, is the longest timeout.
pub(crate) fn seconds<V: AsRef<str>>(param: &Param<V>) -> Result<Duration, ConfigError> {
    let time = param.time()?;
    Ok(match param.value().bytes().all(|byte| byte.is_ascii_digit()) {
        true if time.is_zero() => timeout::MAX,
        true => time.saturating_mul(1_000).min(timeout::MAX),
        false => time,
    })
}

pub(crate) fn ssl_mode<V: AsRef<str>>(param: &Param<V>) -> Result<SslMode, ConfigError> {
    let words = [
        ("disable", SslMode::Disable),
        ("allow", SslMode::Prefer),
        ("prefer", SslMode::Prefer),
        ("require", SslMode::Require),
        ("no-verify", SslMode::Require),
        ("verify-ca", SslMode::VerifyCa),
        ("verify-full", SslMode::VerifyFull),
    ];
    param.choice(&words, "disable, prefer, require, verify-ca or verify-full")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<PostgresConfig, ConfigError> {
        let params = query.split('&').map(|pair| pair.split_once('=').expect("a value"));
        let hosts = vec![Host::named("db.example", 6000)];
        PostgresConfig::from_params(hosts, None, Some(("app".to_owned(), None)), params)
    }

    #[test]
    fn parameters_replace_the_parts_of_the_url() {
        let config = parse("host=a,/run/pg&port=1,2&user=web&password=pw").expect("legal");
        assert_eq!(config.hosts, [Host::named("a", 1), Host::Unix { dir: "/run/pg".into(), port: 2 }]);
        assert_eq!((config.user.as_str(), config.database.as_str()), ("web", "web"));
        assert_eq!(config.password.expect("given").expose(), "pw");
        let config = parse("hostaddr=192.0.2.1&dbname=jobs").expect("legal");
        assert_eq!(
            (config.hosts, config.database),
            (vec![Host::named("192.0.2.1", 6000)], "jobs".to_owned())
        );
        assert_eq!(config.tls.server_name.as_deref(), Some("db.example"));
        assert!(parse("host=a,b,c&port=1,2").is_err() && parse("host=a,,b").is_err());
    }

    #[test]
    fn strings_of_frameworks_are_understood() {
        let prisma = parse("schema=public&pgbouncer=true&connection_limit=1&pool_timeout=0").expect("legal");
        assert_eq!((prisma.namespace.as_str(), prisma.pooler), ("leasehold", Pooler::Transaction));
        assert_eq!(prisma.connections, Some(1));
        let jdbc =
            parse("ApplicationName=cron&connectTimeout=10&socketTimeout=1&currentSchema=x").expect("legal");
        assert_eq!((jdbc.connect_timeout.as_secs(), jdbc.op_timeout.as_secs()), (10, 1));
        assert_eq!(jdbc.application_name.as_deref(), Some("cron"));
        assert_eq!(parse("connect_timeout=0").expect("legal").connect_timeout, timeout::MAX);
        assert!(parse("schema=refused").is_err(), "a misspelt word is not the name of a schema");
    }

    #[test]
    fn security_parameters_are_honoured_or_refused_with_a_remedy() {
        for (query, mode) in [
            ("ssl=true", SslMode::VerifyFull),
            ("ssl=require", SslMode::Require),
            ("ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory", SslMode::Require),
            ("sslmode=require&sslaccept=strict", SslMode::VerifyFull),
            ("sslmode=prefer&requiressl=1", SslMode::Require),
            ("host=localhost&sslrootcert=system", SslMode::VerifyFull),
            ("sslmode=require&channel_binding=prefer", SslMode::Require),
        ] {
            let config = parse(query).expect(query);
            assert_eq!(config.ssl_mode_of(&config.hosts[0]), mode, "{query}");
        }
        for (query, remedy) in [
            ("sslmode=require&channel_binding=require", "verify-full"),
            ("sslmode=require&sslrootcert=system", "verify-full"),
            ("sslmode=disable&ssl=true", "verify-full"),
            ("sslmode=disable&requiressl=1", "remove"),
            ("sslmode=disable&ssl=require", "remove"),
            ("gssencmode=require", "verify-full"),
            ("require_auth=scram-sha-256", "verify-full"),
            ("sslcrl=s3cret", "remove"),
            ("sslpassword=s3cret", "openssl pkey"),
            ("ssl_min_protocol_version=TLSv1.3", "on the server"),
            ("requirepeer=postgres", "remove"),
        ] {
            let error = parse(query).expect_err(query).to_string();
            assert!(error.contains(remedy) && !error.contains("s3cret"), "{query}: {error}");
        }
    }
}
