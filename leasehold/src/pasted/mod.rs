//! Converts the connection strings of other clients to store URLs.
//!
//! A conversion keeps the server, the database and the credentials, so that every spelling of a store reaches the same
//! leases. Only options that tune the other client (pools, retries, query timeouts) are dropped. An ambiguous string is
//! refused with the URL to write instead. Errors never contain the input.
//!
//! These formats are converted in every build, and several are shared by stores, so they belong to no descriptor. A format
//! of one store belongs in that store's `Descriptor::convert`.

mod mysql;
mod postgres;
mod redis;

use leasehold_backend_common::descriptor::encode as encoded;
use leasehold_backend_common::dialect::endpoint;

use crate::UrlError;

/// Schemes that differ from ours in name only.
const ALIASES: &[(&str, &str)] = &[
    ("mysql2", "mysql"),
    ("trilogy", "mysql"),
    ("mysqli", "mysql"),
    ("pdo-mysql", "mysql"),
    ("pgsql", "postgres"),
    ("postgis", "postgres"),
    ("redis+ssl", "rediss"),
    ("redis+tls", "rediss"),
    ("redis+socket", "redis+unix"),
    ("redis-socket", "redis+unix"),
    ("valkey+unix", "redis+unix"),
    ("redis-cluster", "redis+cluster"),
    ("rediss-cluster", "rediss+cluster"),
    ("valkey+cluster", "redis+cluster"),
    ("valkeys+cluster", "rediss+cluster"),
    ("valkey+sentinel", "redis+sentinel"),
    ("valkeys+sentinel", "rediss+sentinel"),
    ("etcd3", "etcd"),
    ("etcd3+http", "etcd"),
    ("etcd3+https", "etcds"),
    ("kazoo", "zk"),
    ("sqlite3", "sqlite"),
];

/// Scheme suffixes that select a mode, a route to the server or encryption. Any other names a driver: SQLAlchemy's are
/// plugins, so they cannot be listed. `unix` and `socket` only repeat what the host or a parameter says.
const SETTINGS: &str = "advisory s ssl tls mtls secure srv ssh cloudsql cluster replica replication loadbalance \
    failover sqlcipher pysqlcipher";

const QUOTES: [(char, char); 5] = [('"', '"'), ('\'', '\''), ('`', '`'), ('“', '”'), ('‘', '’')];

/// The store URL that `text` stands for. Text in no known foreign format is returned as it is.
pub(crate) fn to_url(text: &str) -> Result<String, UrlError> {
    if let Some(url) = mysql::go_dsn(text) {
        return Ok(url);
    }
    if let Some(url) = redis::stack_exchange(text)? {
        return Ok(url);
    }
    if postgres::starts_with_keyword(text) {
        return if mysql::is_ado_net(text) { mysql::keywords(text) } else { postgres::keywords(text) };
    }
    if let Some(url) = bare_endpoints(text)? {
        return Ok(url);
    }
    let Some((scheme, rest)) = text.split_once(':') else { return Ok(text.to_owned()) };
    let scheme = scheme.to_ascii_lowercase();
    match (scheme.as_str(), scheme.split_once('+')) {
        ("jdbc", _) => jdbc(rest),
        ("pgsql", _) if postgres::starts_with_keyword(rest) => postgres::keywords(rest),
        ("mysql" | "mariadb", _) if postgres::starts_with_keyword(rest) => mysql::keywords(rest),
        ("http" | "https", _) => Ok(etcd_endpoints(text)?.unwrap_or_else(|| text.to_owned())),
        ("redis-sentinel" | "sentinel", _) => redis::lettuce_sentinel("redis+sentinel", rest),
        ("rediss-sentinel", _) => redis::lettuce_sentinel("rediss+sentinel", rest),
        _ if scheme.ends_with("+quorum") => Ok(text.to_owned()),
        (_, Some(("postgres" | "postgresql" | "pgsql", "advisory"))) => postgres::advisory(rest),
        (_, Some(("postgres" | "postgresql" | "mysql" | "mariadb" | "sqlite", suffix)))
            if suffix.split(['+', '-']).any(|part| SETTINGS.split(' ').any(|setting| setting == part)) =>
        {
            Err(UrlError::Shape(
                "the scheme's suffix after '+' selects a mode, a route or encryption, and cannot be ignored: write postgres://, mysql:// or sqlite:, and such a setting as a parameter, as in ?sslmode=verify-full",
            ))
        }
        (_, Some(("postgres" | "postgresql", _))) => Ok(format!("postgres:{rest}")),
        (_, Some(("mysql" | "mariadb", _))) => Ok(format!("mysql:{rest}")),
        (_, Some(("sqlite", _))) => sqlalchemy_sqlite(rest),
        _ => Ok(match ALIASES.iter().find(|(alias, _)| *alias == scheme) {
            Some((_, ours)) => format!("{ours}:{rest}"),
            None => text.to_owned(),
        }),
    }
}

/// What to write instead of a scheme that is common but does not identify a store.
pub(crate) fn advice(scheme: &str, params: &[(String, String)]) -> Option<&'static str> {
    Some(match scheme {
        "http" | "https" if params.iter().any(|(name, _)| name == "sig") => {
            "an HTTP URL does not identify a store: for an Azure container write az://CONTAINER?account=ACCOUNT&credentials=sas, and put the signature, which is all that follows the '?', into AZURE_STORAGE_SAS_TOKEN"
        }
        "http" | "https" => {
            "an HTTP URL does not identify a store: for etcd write etcd://host:port/prefix, or etcds:// for TLS"
        }
        "file" => "for a SQLite file write sqlite:///absolute/path.db or sqlite:relative.db",
        "unix" => {
            "a socket does not identify a store: write redis+unix:///run/redis.sock, or postgres://user@%2Frun%2Fpostgresql/database"
        }
        _ => return None,
    })
}

/// Removes what is often copied along: whitespace, quotes, `DATABASE_URL=` and `psql`.
pub(crate) fn unwrapped(text: &str) -> &str {
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let is_variable = |name: &str| {
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit() || b == b'_')
    };
    let is_url = |value: &str| {
        let scheme = value.split_once("://").map(|(scheme, _)| scheme);
        scheme.is_some_and(|scheme| !scheme.contains(['=', ';', ' ']))
    };
    let text = match text.split_once('=') {
        Some((name, value)) if is_variable(name) && name != "PASSWORD" && is_url(value) => value,
        _ => text.strip_prefix("psql ").map_or(text, str::trim_start),
    };
    let inner = QUOTES.iter().find_map(|(open, close)| text.strip_prefix(*open)?.strip_suffix(*close));
    inner.map_or(text, str::trim)
}

fn jdbc(rest: &str) -> Result<String, UrlError> {
    let (driver, rest) = rest.split_once(':').unwrap_or((rest, ""));
    match driver.to_ascii_lowercase().as_str() {
        "postgresql" => Ok(postgres::jdbc(rest)),
        "mysql" | "mariadb" => mysql::jdbc(driver, rest),
        "sqlite" => Ok(match rest.strip_prefix("file:") {
            Some(uri) => format!("sqlite:{uri}"),
            None => format!("sqlite:{}", literal_path(rest)),
        }),
        _ => Err(UrlError::Shape(
            "this JDBC driver is not supported: write jdbc:postgresql://host/database, jdbc:mysql://host/database or jdbc:sqlite:/path.db",
        )),
    }
}

/// `sqlite+DRIVER:////absolute.db`. With three slashes SQLAlchemy means a relative path, and `sqlite:` an absolute one.
fn sqlalchemy_sqlite(rest: &str) -> Result<String, UrlError> {
    match rest.strip_prefix("////") {
        Some(path) => Ok(format!("sqlite:///{}", literal_path(path))),
        None => Err(UrlError::Shape(
            "this SQLAlchemy URL has no absolute path: write sqlite:///absolute/path.db or sqlite:relative.db",
        )),
    }
}

/// Encodes a file name that its client takes literally. A query stays a query.
fn literal_path(text: &str) -> String {
    text.replace('%', "%25").replace(' ', "%20").replace('#', "%23")
}

/// `host:port,host:port/path` without a scheme, as in a ZooKeeper connect string. The standard port identifies the store.
fn bare_endpoints(text: &str) -> Result<Option<String>, UrlError> {
    let hosts = text.split('/').next().unwrap_or(text);
    let ports: Option<Vec<Option<u16>>> = hosts.split(',').map(|host| Some(endpoint(host)?.1)).collect();
    let Some(ports) = ports.filter(|ports| ports.iter().any(Option::is_some)) else { return Ok(None) };
    // These are URLs whose path is a number.
    let first = text.split(':').next().unwrap_or(text).to_ascii_lowercase();
    if matches!((first.as_str(), ports.len()), ("sqlite" | "memory", _) | ("etcd", 1)) {
        return Ok(None);
    }
    let all_use = |standard: u16| ports.iter().flatten().all(|port| *port == standard);
    match [(2181, "zk"), (2379, "etcd"), (6379, "redis")].into_iter().find(|(port, _)| all_use(*port)) {
        Some((_, scheme)) => Ok(Some(format!("{scheme}://{text}"))),
        None => Err(UrlError::Shape(
            "host and port do not identify the kind of store: add a scheme, as in zk://h1:2181,h2:2181/root, etcd://host:2379, redis://host:6379 or postgres://user@host:5432/database",
        )),
    }
}

/// `https://h1:2379,https://h2:2379`, as in `etcdctl --endpoints`. A single URL must have etcd's port.
fn etcd_endpoints(text: &str) -> Result<Option<String>, UrlError> {
    let (mut hosts, mut encrypted) = (Vec::new(), Vec::new());
    for url in text.split(',') {
        let Some((scheme, host)) = url.trim().split_once("://") else { return Ok(None) };
        let host = host.trim_end_matches('/');
        match (scheme.to_ascii_lowercase().as_str(), endpoint(host)) {
            (scheme @ ("http" | "https"), Some((_, Some(port)))) if port == 2379 || text.contains(',') => {
                hosts.push(host);
                encrypted.push(scheme == "https");
            }
            _ => return Ok(None),
        }
    }
    if encrypted.contains(&true) && encrypted.contains(&false) {
        return Err(UrlError::Shape(
            "the endpoints mix http and https: write etcds://h1:2379,h2:2379 for TLS, or etcd://h1:2379,h2:2379",
        ));
    }
    Ok(Some(format!("{}://{}", if encrypted.contains(&true) { "etcds" } else { "etcd" }, hosts.join(","))))
}

/// Decoded options. As in the other clients, a repeated option replaces the earlier one.
#[derive(Default)]
struct Options(Vec<(String, String)>);

impl Options {
    fn set(&mut self, name: &str, value: &str) {
        self.take(name);
        self.0.push((name.to_owned(), value.to_owned()));
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    fn take(&mut self, name: &str) -> Option<String> {
        let at = self.0.iter().position(|(other, _)| other == name)?;
        Some(self.0.remove(at).1).filter(|value| !value.is_empty())
    }

    /// Takes `user` and `password`, and returns `user:password@` or nothing.
    fn take_user_info(&mut self) -> String {
        match (self.take("user"), self.take("password")) {
            (None, None) => String::new(),
            (Some(user), None) => format!("{}@", encoded(&user)),
            (user, Some(password)) => {
                format!("{}:{}@", encoded(&user.unwrap_or_default()), encoded(&password))
            }
        }
    }

    /// `?name=value&…`, or nothing.
    fn query(&self) -> String {
        let pair = |(i, (name, value)): (usize, &(String, String))| {
            format!("{}{}={}", if i == 0 { '?' } else { '&' }, encoded(name), encoded(value))
        };
        self.0.iter().enumerate().map(pair).collect()
    }
}
