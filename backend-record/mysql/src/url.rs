//! The parameters of a URL, including those of Connector/J, MariaDB's connectors, Go's driver, PyMySQL, Rails, Symfony,
//! Node's drivers and Prisma.

use std::time::Duration;

use leasehold_backend_common::dialect::Meaning::{
    Alias, Custom, DefaultTimeout, Ignored, Misplaced, Only, Password, Refused, User,
};
use leasehold_backend_common::dialect::{Dialect, Spelling, Table, Unit, is_seconds_by_size};
use leasehold_backend_common::{ConfigError, Param, boolean, timeout};

use crate::config::{MysqlConfig, PARAMS, SslMode};
use crate::schema::Namespace;

const DIALECT: Dialect = Dialect { params: PARAMS, spelling: Spelling::Loose { prefix: "" }, table: TABLE };

#[rustfmt::skip]
const TABLE: Table = &[
    (&["user", "username"], User),
    (&["password"], Password),
    (&["ssl-mode"], Alias("sslmode")),
    (&["ssl-ca", "sslrootcert", "serverSslCert"], Alias("tls_ca")),
    (&["ssl-cert"], Alias("tls_cert")),
    (&["ssl-key"], Alias("tls_key")),
    (&["unix_socket", "socketPath", "localSocket"], Alias("socket")),
    (&["tls", "ssl", "useSSL", "requireSSL", "verifyServerCertificate", "trustServerCertificate", "sslaccept", "ssl_disabled",
        "ssl_verify_cert", "ssl_verify_identity", "ssl_check_hostname", "sslverify"], Custom),
    (&["host", "port", "database", "dbname", "db"],
        Misplaced("the server and the database come before the parameters: write mysql://USER@HOST:3306/DATABASE")),
    (&["read_default_file", "read_default_group", "default_file", "default_group"],
        Refused("option files are not read: write their server, database, login and TLS settings into the URL")),
    (&["disableSslHostnameVerification"],
        Only(&["false"], "a verified certificate is always checked for its name: connect to the host that it names")),
    (&["allowNativePasswords"], Only(&["true"],
        "the server chooses the authentication method: instead of allowNativePasswords write sslmode=verify-full, which authenticates the server before the login")),
    (&["connectTimeout", "timeout"], DefaultTimeout("connect_timeout", Unit::BySize, timeout::MAX)),
    (&["socketTimeout", "readTimeout", "writeTimeout"], DefaultTimeout("op_timeout", Unit::BySize, timeout::OP)),
    (&["*keystore", "*truststore", "sslidentity", "sslpassword"],
        Refused("key stores are not supported: export PEM files, and write tls_ca, tls_cert and tls_key")),
    (&["allowCleartextPasswords"], Only(&["false"], "cleartext logins are not supported: use an account with a password of its own")),
    (&["charset", "characterEncoding", "collation", "connectionCollation", "useUnicode", "serverTimezone", "connectionTimeZone",
        "timezone", "loc", "parseTime", "useLegacyDatetimeCode", "zeroDateTimeBehavior", "tinyInt1isBit", "autoReconnect", "reconnect",
        "allowPublicKeyRetrieval", "allowMultiQueries", "multiStatements", "interpolateParams", "rewriteBatchedStatements", "*prepstmt",
        "createDatabaseIfNotExist", "useJDBCCompliantTimezoneShift", "characterSetResults", "nullCatalogMeansCurrent", "useCursorFetch",
        "permitMysqlScheme", "encoding", "tcpKeepAlive", "connection_limit", "pool", "pool_timeout", "statement-cache-capacity",
        "serverVersion", "maxAllowedPacket", "checkConnLiveness", "clientFoundRows", "rejectReadOnly", "multipleStatements",
        "waitForConnections", "queueLimit", "dateStrings", "supportBigNumbers", "bigNumberStrings", "checkout_timeout",
        "reaping_frequency", "idle_timeout", "max_connections", "prepared_statements", "statement_limit", "wait_timeout",
        "*variables[", "statement_cache_size", "max_idle_connection_lifetime", "max_connection_lifetime", "maxIdle",
        "enableKeepAlive", "debug", "autocommit", "sql_mode"], Ignored),
];

impl MysqlConfig {
    /// Whether `name` is a parameter of another client that [`MysqlConfig::from_params`] understands.
    pub fn is_foreign_param(name: &str) -> bool {
        DIALECT.is_foreign(name)
    }

    /// Reads the parts of a URL. `docs/stores/mysql.md` lists the parameters.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn from_params<K: AsRef<str>, V: AsRef<str>>(
        hosts: &[(String, Option<u16>)],
        database: &str,
        login: Option<(String, Option<String>)>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        let (host, port) = match hosts {
            [] => ("", None),
            [(host, port)] => (host.as_str(), *port),
            _ => {
                return Err(
                    PARAMS.place("a MySQL store is one server: give the address that leads to the primary")
                );
            }
        };
        let params: Vec<(K, V)> = params.into_iter().collect();
        let has_sslcert = params.iter().any(|(name, _)| name.as_ref() == "sslcert");
        let url = DIALECT.translate(login, params)?;
        let mut config = MysqlConfig::new(host, database, url.user.unwrap_or_default());
        (config.port, config.password) = (port.unwrap_or(Self::PORT), url.password);
        let mut modes = Vec::new();
        for param in &url.params {
            match param.name() {
                "namespace" => config.namespace = Namespace::new(param.value())?,
                "schema" => {
                    config.creates_table =
                        param.choice(&[("auto", true), ("refuse", false)], "auto or refuse")?
                }
                "socket" => {
                    // Prisma puts the path in parentheses.
                    let inner = param.value().strip_prefix('(').and_then(|path| path.strip_suffix(')'));
                    config.socket = Some(inner.unwrap_or(param.value()).into());
                }
                "connections" => config.connections = param.number("a number from 1 to 1000")?,
                "connect_timeout" => config.connect_timeout = seconds(param)?,
                "op_timeout" => config.op_timeout = param.time()?,
                "recovery_delay" => config.recovery_delay = param.flag()?,
                "password_file" => config.password = Some(param.password_file()?),
                "tls_ca" | "tls_cert" | "tls_key" => config.tls.set(param)?,
                _ => modes.extend(ssl_mode(param, &url.params)?),
            }
        }
        // To Prisma it is the CA. A client's certificate comes with a key.
        if has_sslcert && config.tls.key.is_none() && config.tls.ca.is_none() {
            config.tls.ca = config.tls.cert.take();
        }
        config.ssl_mode = modes.iter().copied().max_by_key(|mode| *mode as u8);
        if modes.contains(&SslMode::Disable) && config.ssl_mode != Some(SslMode::Disable) {
            return Err(
                PARAMS.contradiction("the store URL switches TLS both on and off: write sslmode alone")
            );
        }
        config.validate()?;
        Ok(config)
    }
}

/// A small bare number is seconds, as in Prisma, PyMySQL and Rails, and zero is no limit. A larger one is milliseconds.
fn seconds(param: &Param<String>) -> Result<Duration, ConfigError> {
    let time = param.time()?;
    Ok(match param.value().bytes().all(|byte| byte.is_ascii_digit()) {
        true if time.is_zero() => timeout::MAX,
        true if is_seconds_by_size(time.as_millis() as f64) => (time * 1_000).min(timeout::MAX),
        _ => time,
    })
}

/// The least that a TLS parameter asks for, among `all` parameters.
fn ssl_mode(param: &Param<String>, all: &[Param<String>]) -> Result<Option<SslMode>, ConfigError> {
    let value = param.value().to_ascii_lowercase().replace('_', "-");
    Ok(Some(match (param.name(), value.as_str()) {
        ("sslmode", "disable" | "disabled") => SslMode::Disable,
        ("sslmode" | "tls", "prefer" | "preferred") => SslMode::Prefer,
        ("sslmode", "require" | "required" | "trust")
        | ("tls", "skip-verify")
        | ("sslaccept", "accept-invalid-certs") => SslMode::Require,
        // sqlx trusts the system's CAs too, so a certificate proves nothing without its name.
        ("sslmode", "verify-ca" | "verify-full" | "verify-identity") | ("sslaccept", "strict") => SslMode::VerifyFull,
        ("sslmode", _) => return Err(param.bad("disable, prefer, require or verify-full")),
        ("sslaccept", _) => return Err(param.bad("strict or accept_invalid_certs")),
        ("ssl", object) if object.starts_with('{') => node_ssl_mode(param.value()).ok_or(param.bad(
            "an object with only rejectUnauthorized; write other settings as sslmode, tls_ca, tls_cert and tls_key",
        ))?,
        (name, word) => match (name, boolean(word).ok_or(param.bad("true or false; or write sslmode and tls_ca instead"))?) {
            ("tls" | "ssl" | "useSSL", false) | ("ssl_disabled", true) => SslMode::Disable,
            ("trustServerCertificate", _) | (_, false) => return Ok(None),
            ("useSSL", true) if distrusts_server(all) => SslMode::VerifyFull,
            // MySQL's Connector/J does not verify, and the certificate that MySQL generates would not pass.
            ("useSSL" | "requireSSL", true) => SslMode::Require,
            (_, true) => SslMode::VerifyFull,
        },
    }))
}

fn distrusts_server(all: &[Param<String>]) -> bool {
    all.iter().any(|param| param.name() == "trustServerCertificate" && boolean(param.value()) == Some(false))
}

/// Node's `{"rejectUnauthorized":true}`, also after a shell has removed its quotes. None if it has another setting.
fn node_ssl_mode(object: &str) -> Option<SslMode> {
    let members = object.strip_prefix('{')?.strip_suffix('}')?.replace(['"', ' '], "");
    let mut mode = SslMode::VerifyFull;
    for member in members.split_terminator(',') {
        match member {
            "rejectUnauthorized:true" => mode = SslMode::VerifyFull,
            "rejectUnauthorized:false" => mode = SslMode::Require,
            // No earlier version is offered.
            "minVersion:TLSv1.2" => {}
            _ => return None,
        }
    }
    Some(mode)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(host: &str, query: &str) -> Result<MysqlConfig, ConfigError> {
        let params = query.split('&').filter_map(|pair| pair.split_once('='));
        MysqlConfig::from_params(&[(host.to_owned(), None)], "app", Some(("me".to_owned(), None)), params)
    }

    #[test]
    fn no_spelling_gets_less_protection_than_it_asks_for() {
        for (host, query, mode) in [
            ("db", "", SslMode::VerifyFull),
            ("127.0.0.1", "", SslMode::Prefer),
            ("db", "useSSL=false&allowPublicKeyRetrieval=true&serverTimezone=UTC", SslMode::Disable),
            ("db", "useSSL=true&verifyServerCertificate=true", SslMode::VerifyFull),
            ("db", "sslMode=REQUIRED&cachePrepStmts=true", SslMode::Require),
            ("db", "sslmode=Required&connectTimeout=120s", SslMode::Require),
            ("localhost", "ssl-mode=VERIFY_CA", SslMode::VerifyFull),
            ("localhost", "tls=true&parseTime=true", SslMode::VerifyFull),
            ("db", "sslmode=require&ssl_ca=Cargo.toml", SslMode::VerifyFull),
        ] {
            assert_eq!(parse(host, query).expect(query).effective_ssl_mode(), mode, "{query}");
        }
    }

    #[test]
    fn a_small_bare_connect_timeout_is_seconds() {
        for (text, ms) in [("10", 10_000), ("5", 5_000), ("0", 60_000), ("2000", 2_000), ("250ms", 250)] {
            let config = parse("db", &format!("connect_timeout={text}")).expect(text);
            assert_eq!(config.connect_timeout, Duration::from_millis(ms), "{text}");
        }
    }

    #[test]
    fn tuning_of_other_clients_changes_nothing() {
        let plain = format!("{:?}", parse("db", "").expect("legal"));
        let names = "reaping_frequency idle_timeout max_connections prepared_statements statement_limit wait_timeout \
            variables[sql_mode] statement_cache_size max_idle_connection_lifetime max_connection_lifetime maxIdle \
            enableKeepAlive debug autocommit sql_mode";
        for name in names.split(' ') {
            let config = parse("db", &format!("{name}=1")).expect(name);
            assert_eq!(format!("{config:?}"), plain, "{name}");
        }
    }

    #[test]
    fn the_recovery_delay_is_on_unless_it_is_turned_off() {
        for (query, is_on) in [("", true), ("recovery_delay=0", false), ("recovery_delay=no", false)] {
            assert_eq!(parse("db", query).expect(query).recovery_delay, is_on, "{query}");
        }
        parse("db", "recovery_delay=30s").expect_err("not a switch");
    }

    #[test]
    fn a_socket_may_be_in_parentheses() {
        for query in ["socket=(/run/x.sock)", "socket=/run/x.sock"] {
            let socket = parse("localhost", query).expect(query).socket;
            assert_eq!(socket, Some(std::path::PathBuf::from("/run/x.sock")), "{query}");
        }
    }

    #[test]
    fn what_cannot_be_honoured_is_refused_with_advice() {
        for (query, advice) in [
            ("useSSL=false&sslMode=REQUIRED", "both on and off"),
            ("trustCertificateKeyStoreUrl=x", "PEM"),
            ("tls=custom", "sslmode"),
            ("namespace=a`b", "lower-case"),
            ("sslmode=disable&tls_ca=Cargo.toml", "remove one"),
            ("conections=2", "connections"),
        ] {
            let error = parse("db", query).expect_err(query);
            assert!(error.to_string().contains(advice), "{query}: {error}");
        }
    }
}
