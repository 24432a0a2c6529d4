//! Reads a store URL: its own parameters, and those of libpq, sqlx, JDBC, Prisma, node-postgres and asyncpg.

use std::path::Path;
use std::time::Duration;

use leasehold_backend_common::dialect::{self, Dialect, Meaning::*, Spelling, Table, Unit};
use leasehold_backend_common::{ConfigError, Param, Secret, boolean, did_you_mean, timeout};

use super::environment::variable;
use super::{Host, Mode, Namespace, PARAMS, Pooler, PostgresConfig, SchemaMode, SslMode};

const DIALECT: Dialect = Dialect { params: PARAMS, spelling: Spelling::Exact, table: TABLE };

#[rustfmt::skip]
const TABLE: Table = &[
    (&["host", "hostaddr", "port", "user", "password", "dbname", "application_name", "ApplicationName",
        "fallback_application_name", "options", "pgbouncer", "connection_limit", "connectTimeout", "loginTimeout",
        "socketTimeout", "socket_timeout", "ssl", "requiressl", "sslaccept", "sslfactory", "tls_server_name",
        "uselibpqcompat"], Custom),
    (&["ssl-mode"], Alias("sslmode")),
    (&["ssl-root-cert", "ssl-ca"], Alias("tls_ca")),
    (&["ssl-cert"], Alias("tls_cert")),
    (&["ssl-key"], Alias("tls_key")),
    (&["targetServerType"], Only(&["primary", "master", "any", "preferPrimary"],
        "leases are kept on the primary: write targetServerType=primary")),
    (&["service"], Only(&[], "service files are not read: write postgres://USER@HOST/DATABASE")),
    (&["passfile"], Only(&[],
        "passfile is not read: put the password alone in a file, and write password_file=FILE")),
    (&["sslidentity"], Only(&[],
        "PKCS #12 files are not read: convert sslidentity with `openssl pkcs12 -nodes`, and write sslcert=FILE&sslkey=FILE")),
    (&["sslpassword"], Only(&[],
        "encrypted keys are not read: decrypt sslkey with `openssl pkey`, and remove sslpassword")),
    (&["sslcrl", "sslcrldir"], Only(&[],
        "certificate revocation lists cannot be checked: remove sslcrl and sslcrldir, and give sslrootcert an authority that signed no revoked certificate")),
    (&["sslcertmode"], Only(&["allow"],
        "sslcertmode cannot be enforced: remove it. A client certificate is sent if one is given and the server asks for it")),
    (&["sslsni"], Only(&["1"], "the host name is always sent in the TLS handshake: remove sslsni")),
    (&["ssl_min_protocol_version"], Only(&["TLSv1", "TLSv1.1", "TLSv1.2"],
        "TLS 1.2 and 1.3 are always offered: remove ssl_min_protocol_version, and set it on the server")),
    (&["ssl_max_protocol_version"], Only(&["TLSv1.3"],
        "TLS 1.2 and 1.3 are always offered: remove ssl_max_protocol_version, and set it on the server")),
    (&["channel_binding", "channelBinding"], Only(&["disable", "prefer"],
        "channel binding is not supported: remove channel_binding=require and write sslmode=verify-full, which authenticates the server by its certificate")),
    (&["gssencmode", "gssEncMode"], Only(&["disable", "allow", "prefer"],
        "GSSAPI encryption is not supported: remove gssencmode, and write sslmode=verify-full")),
    (&["require_auth"], Only(&[],
        "require_auth cannot be enforced: remove it and write sslmode=verify-full, which authenticates the server before the login")),
    (&["requirepeer"], Only(&[],
        "requirepeer cannot be enforced: remove it, and use a socket directory that only the server may write to")),
    (&["keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count", "tcp_user_timeout", "tcpKeepAlive",
        "client_encoding", "load_balance_hosts", "loadBalanceHosts", "sslcompression", "sslnegotiation",
        "sslNegotiation", "statement-cache-capacity", "statement_cache_size", "prepared_statement_cache_size",
        "prepareThreshold", "preparedStatementCacheQueries", "reWriteBatchedInserts", "stringtype",
        "assumeMinServerVersion", "pool_timeout", "currentSchema", "search_path", "TimeZone", "timezone", "supa",
        "serverVersion", "charset"], Ignored),
];

/// All names in [`TABLE`]. A wrong length does not compile.
const NAMES: [&str; 72] = {
    let mut names = [""; _];
    let (mut row, mut len) = (0, 0);
    while row < TABLE.len() {
        let more = TABLE[row].0;
        names.split_at_mut(len).1.split_at_mut(more.len()).0.copy_from_slice(more);
        (row, len) = (row + 1, len + more.len());
    }
    assert!(len == names.len());
    names
};

impl PostgresConfig {
    /// The parameters of libpq, sqlx, JDBC, Prisma and others that [`PostgresConfig::from_params`] knows as well. The
    /// [crate's documentation](crate#parameters-of-other-clients) says what each does.
    pub const OTHER_PARAMS: &'static [&'static str] = &NAMES;

    /// Builds the configuration from a URL's hosts, database, user information and parameters. Reads
    /// `password_file`.
    ///
    /// | parameter | values | default |
    /// |---|---|---|
    /// | `namespace` | 1 to 48 lower-case letters, digits, underscores | `leasehold` |
    /// | `mode` | `rows`, `advisory` | `rows` |
    /// | `pooler` | `none`, `session`, `transaction` | `none` |
    /// | `schema` | `auto`, `refuse` | `auto` |
    /// | `connections` | 1 to 1000 | `8`, with `mode=advisory` `64` |
    /// | `connect_timeout` | `5s`, `250ms`, or seconds, as in libpq | `4s` |
    /// | `op_timeout` | `5s`, `250ms`, or milliseconds | `2s` |
    /// | `recovery_delay` | `1`, `0` | `1` |
    /// | `password_file` | a file whose first line is the password | |
    /// | `target_session_attrs` | `read-write`, `primary` | `read-write` |
    /// | `sslmode` | `disable`, `prefer`, `require`, `verify-ca`, `verify-full` | `verify-full`; `prefer` on this machine |
    /// | `tls_ca`, `tls_cert`, `tls_key`, also as `sslrootcert`, `sslcert`, `sslkey` | PEM files | |
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn from_params<K: AsRef<str>, V: AsRef<str>>(
        hosts: Vec<Host>,
        database: Option<String>,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        Self::from_url(!hosts.is_empty(), hosts, database, login, params)
    }

    /// As [`PostgresConfig::from_params`]. Unless the URL `has_port`, that of `hosts` is only the default.
    pub(crate) fn from_url<K: AsRef<str>, V: AsRef<str>>(
        has_port: bool,
        hosts: Vec<Host>,
        database: Option<String>,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        let (user, password) = login.unwrap_or_default();
        let unknown = Host::Tcp { host: String::new(), port: 0 };
        let mut config = PostgresConfig::new(unknown, database.unwrap_or_default(), user);
        config.hosts = hosts;
        config.password = password.map(Secret::new);
        let params: Vec<(K, V)> = params.into_iter().collect();
        config.stated = params.iter().map(|(name, _)| name.as_ref().to_owned()).collect();
        config.stated.extend(has_port.then(|| "port".to_owned()));
        let mut deferred = Deferred::default();
        let params = params.iter().map(|(name, value)| (own_name(name.as_ref()), value));
        for param in &DIALECT.translate(None, params)?.params {
            deferred.set(&mut config, param)?;
        }
        deferred.finish(&mut config)?;
        if config.database.is_empty() {
            config.database.clone_from(&config.user);
        } else {
            config.stated.push("dbname".to_owned());
        }
        config.validate()?;
        Ok(config)
    }

    pub(crate) fn alias_of(name: &str) -> Option<&'static str> {
        match name {
            "connectTimeout" | "loginTimeout" => Some("connect_timeout"),
            name => DIALECT.alias_of(name),
        }
    }

    fn set(&mut self, param: &Param<String>) -> Result<(), ConfigError> {
        match param.name() {
            "namespace" => self.namespace = Namespace::new(param.value())?,
            "mode" => {
                let words = [("rows", Mode::Rows), ("advisory", Mode::Advisory)];
                self.mode = param.choice(&words, "rows or advisory")?;
            }
            "pooler" => {
                let words = [
                    ("none", Pooler::None),
                    ("session", Pooler::Session),
                    ("transaction", Pooler::Transaction),
                ];
                self.pooler = param.choice(&words, "none, session or transaction")?;
            }
            // Prisma names the application's schema so. Leases stay in their own, where all clients meet.
            "schema" if did_you_mean(param.value(), ["auto", "refuse"]).is_none() => {}
            "schema" => {
                let words = [("auto", SchemaMode::Auto), ("refuse", SchemaMode::Refuse)];
                self.schema = param.choice(&words, "auto or refuse")?;
            }
            "connections" => self.connections = Some(param.number("a number from 1 to 1000")?),
            "connect_timeout" => self.connect_timeout = seconds(param)?,
            "op_timeout" => self.op_timeout = param.time()?,
            "recovery_delay" => self.recovery_delay = param.flag()?,
            "password_file" => self.password = Some(param.password_file()?),
            // Leases are kept on the primary only: the other values of libpq would be a mistake.
            "target_session_attrs" => {
                param.choice(&[("read-write", ()), ("primary", ()), ("any", ())], "read-write or primary")?;
            }
            "sslmode" => self.ssl_mode = Some(ssl_mode(param)?),
            "tls_ca" => self.set_authority(param.value()),
            _ => self.tls.set(param)?,
        }
        Ok(())
    }

    fn set_authority(&mut self, file: &str) {
        self.system_roots = file == "system";
        self.tls.ca = (!self.system_roots).then(|| file.into());
    }
}

/// libpq's names for the TLS files are among the store's own, so the table does not translate them.
fn own_name(name: &str) -> &str {
    match name {
        "sslrootcert" => "tls_ca",
        "sslcert" => "tls_cert",
        "sslkey" => "tls_key",
        name => name,
    }
}

/// Where packages put the server's socket, and where a build from source does.
const SOCKET_DIRS: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// What other clients' parameters say, where its meaning depends on the rest.
#[derive(Default)]
struct Deferred {
    hosts: Option<String>,
    addresses: Option<String>,
    ports: Option<String>,
    fallback_name: Option<String>,
    /// What flags such as `ssl=true` ask for.
    ssl: Option<SslMode>,
    requires_tls: bool,
    /// The strictest verification that a parameter names. No other parameter may lower it.
    named_mode: Option<SslMode>,
    /// node-postgres then verifies the server in every mode but `disable` and `no-verify`.
    has_node_modes: bool,
    is_no_verify: bool,
    /// What `sslaccept` or `sslfactory` makes of that.
    validation: Option<SslMode>,
    connect_timeout: Option<Duration>,
    socket_timeout: Option<Duration>,
}

impl Deferred {
    /// Reads a custom parameter of [`TABLE`], or one of the store's own.
    fn set(&mut self, config: &mut PostgresConfig, param: &Param<String>) -> Result<(), ConfigError> {
        let text = param.value();
        let given = || (!text.is_empty()).then(|| text.to_owned());
        match (param.name(), text) {
            ("ssl" | "sslmode", "verify-full") => self.named_mode = Some(SslMode::VerifyFull),
            ("ssl" | "sslmode", "verify-ca") => self.named_mode = self.named_mode.or(Some(SslMode::VerifyCa)),
            ("ssl" | "sslmode", "no-verify") => self.is_no_verify = true,
            _ => {}
        }
        match param.name() {
            "uselibpqcompat" => self.has_node_modes = boolean(text) == Some(false),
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
            "pgbouncer" => {}
            "requiressl" => self.requires_tls |= param.flag()?,
            "connection_limit" => {
                let limit: u32 = param.number("a number of connections")?;
                config.connections.get_or_insert(limit.clamp(1, PostgresConfig::CONNECTIONS));
            }
            "connectTimeout" | "loginTimeout" => {
                self.connect_timeout = self.connect_timeout.max(Some(foreign_timeout(param)?))
            }
            "socketTimeout" | "socket_timeout" => self.socket_timeout = Some(foreign_timeout(param)?),
            "ssl" => {
                // To JDBC, an empty value means true.
                self.ssl = Some(match boolean(text).or(text.is_empty().then_some(true)) {
                    Some(true) => SslMode::VerifyFull,
                    Some(false) => SslMode::Disable,
                    None => ssl_mode(param).map_err(|_| {
                        param.bad("true or false, 0 or 1, yes or no, or disable, prefer, require, verify-ca or verify-full")
                    })?,
                });
            }
            "tls_server_name" => config.tls.server_name = given(),
            "sslaccept" => {
                let words = [("strict", SslMode::VerifyFull), ("accept_invalid_certs", SslMode::Require)];
                self.validation = Some(param.choice(&words, "strict or accept_invalid_certs")?);
            }
            "sslfactory" => match text.strip_prefix("org.postgresql.ssl.") {
                Some("NonValidatingFactory") => self.validation = Some(SslMode::Require),
                Some("DefaultJavaSSLFactory") => config.set_authority("system"),
                Some("LibPQFactory") => {}
                None if text.is_empty() => {}
                _ => {
                    let why = "sslfactory names a Java class: remove it, and write sslmode=verify-full&sslrootcert=FILE";
                    return Err(PARAMS.contradiction(why));
                }
            },
            _ => config.set(param)?,
        }
        Ok(())
    }

    /// Applies what was collected.
    fn finish(self, config: &mut PostgresConfig) -> Result<(), ConfigError> {
        self.place(config)?;
        config.application_name = config.application_name.take().or(self.fallback_name);
        if let Some(foreign) = self.connect_timeout {
            if foreign != config.connect_timeout && config.stated.iter().any(|name| name == "connect_timeout")
            {
                return Err(PARAMS.conflict("connect_timeout"));
            }
            config.connect_timeout = foreign;
        }
        config.op_timeout = config.op_timeout.min(self.socket_timeout.unwrap_or(timeout::MAX));
        if self.requires_tls && matches!(self.ssl, Some(SslMode::Disable | SslMode::Prefer)) {
            return Err(
                PARAMS.contradiction("ssl allows plain text, and requiressl forbids it: remove one of them")
            );
        }
        let flagged = self.validation.or(self.ssl).or(self.requires_tls.then_some(SslMode::Require));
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
            (Some(mode), _) if self.has_node_modes && !self.is_no_verify && mode != SslMode::Disable => {
                Some(SslMode::VerifyFull)
            }
            (Some(SslMode::Prefer), Some(mode @ (SslMode::Require | SslMode::VerifyCa))) => Some(mode),
            (mode, _) => mode,
        };
        if self.named_mode.is_some()
            && ![self.named_mode, Some(SslMode::VerifyFull)].contains(&config.ssl_mode)
        {
            return Err(PARAMS.contradiction(
                "the store URL switches a check of the certificate both on and off: write sslmode alone",
            ));
        }
        Ok(())
    }

    /// As in libpq, parameters replace the hosts and ports of the URL, and without any host the local socket is meant.
    fn place(&self, config: &mut PostgresConfig) -> Result<(), ConfigError> {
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
            config.stated.extend(ports.is_some().then(|| "port".to_owned()));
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

/// As [`seconds`], in the spellings of other clients.
fn foreign_timeout(param: &Param<String>) -> Result<Duration, ConfigError> {
    let time = dialect::duration(param, Unit::Seconds)?;
    Ok(if time.is_zero() { timeout::MAX } else { time.min(timeout::MAX) })
}

/// A bare number is seconds, and zero means no limit: that, and anything longer, is the longest timeout.
fn seconds(param: &Param<String>) -> Result<Duration, ConfigError> {
    let time = param.time()?;
    Ok(match param.value().bytes().all(|byte| byte.is_ascii_digit()) {
        true if time.is_zero() => timeout::MAX,
        true => time.saturating_mul(1_000).min(timeout::MAX),
        false => time,
    })
}

fn ssl_mode(param: &Param<String>) -> Result<SslMode, ConfigError> {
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
            ("ssl=false&requiressl=1", "remove"),
            ("requiressl=1&ssl=false", "remove"),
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

    #[test]
    fn every_spelling_of_a_boolean_switches_tls() {
        for (on, off) in [("1", "0"), ("true", "false"), ("True", "FALSE"), ("yes", "no"), ("YES", "No")] {
            let (on, off) = (format!("ssl={on}"), format!("ssl={off}"));
            assert_eq!(parse(&on).expect(&on).ssl_mode, Some(SslMode::VerifyFull), "{on}");
            assert_eq!(parse(&off).expect(&off).ssl_mode, Some(SslMode::Disable), "{off}");
            assert!(parse(&format!("sslmode=disable&{on}")).is_err(), "{on}");
        }
        let error = parse("ssl=maybe").expect_err("neither a boolean nor a mode").to_string();
        assert!(
            error.contains("true or false, 0 or 1, yes or no") && error.contains("verify-full"),
            "{error}"
        );
    }

    #[test]
    fn two_values_for_one_setting_are_refused() {
        for (query, name) in [
            ("sslrootcert=a&tls_ca=b", "tls_ca"),
            ("ssl-cert=a&sslcert=b", "tls_cert"),
            ("sslmode=require&ssl-mode=disable", "sslmode"),
            ("connect_timeout=3&loginTimeout=10", "connect_timeout"),
        ] {
            let error = parse(query).expect_err(query);
            assert!(
                matches!(error, ConfigError::Conflict { setting, .. } if setting == name),
                "{query}: {error}"
            );
        }
        let agreeing = parse("sslrootcert=a&tls_ca=a&connectTimeout=3&loginTimeout=10&connect_timeout=10");
        assert_eq!(agreeing.expect("legal").connect_timeout.as_secs(), 10);
    }

    #[test]
    fn every_declared_parameter_is_read() {
        for name in [PostgresConfig::PARAMS, PostgresConfig::OTHER_PARAMS].concat() {
            for value in ["0", "1"] {
                let result = parse(&format!("{name}={value}"));
                assert!(!matches!(result, Err(ConfigError::UnknownParam { .. })), "{name}={value}");
            }
        }
    }
}
