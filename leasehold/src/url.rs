//! Store URLs: how they are split, and how they are shown.
//!
//! `scheme:[//authority]path[?name=value&…]`. The `url` crate refuses lists of hosts with ports
//! (`a:1,b:2`) and knows nothing of relative files, so the text is split here, and each single host
//! is handed to that crate alone.
//!
//! A URL may hold secrets. It is shown by an allow-list only: user information never, the values of
//! unlisted parameters never, and nothing but the scheme when the text cannot be split with
//! certainty (a password with a bare `/`, `?` or `#` in it moves the borders).

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;

/// Parameters whose values may be shown. Everything else may be a secret.
const SHOWN_PARAMETERS: &[&str] = &[
    "allow_eviction",
    "allow_network_fs",
    "application_name",
    "busy_timeout",
    "cache",
    "channel_binding",
    "checksum",
    "connect_timeout",
    "connections",
    "context",
    "create",
    "credentials",
    "currentSchema",
    "db",
    "dbname",
    "demand",
    "durability",
    "endpoint",
    "host",
    "immutable",
    "kubeconfig",
    "max_ttl",
    "quorum_id",
    "max_client_cnxns",
    "min_epoch",
    "mode",
    "namespace",
    "op_timeout",
    "pgbouncer",
    "poll",
    "poll_interval",
    "pooler",
    "port",
    "protocol",
    "queue",
    "region",
    "schema",
    "skew",
    "socket",
    "sse",
    "sse_kms_key",
    "ssl",
    "sslcert",
    "sslkey",
    "sslmode",
    "sslrootcert",
    "synchronous",
    "target_session_attrs",
    "tick",
    "timeout",
    "tls_ca",
    "tls_cert",
    "tls_insecure",
    "tls_key",
    "tls_server_name",
    "ttl",
    "user",
    "wait_replicas",
];

/// Parameters whose names may be shown, but not their values.
const NAMED_PARAMETERS: &[&str] = &["from", "id", "node", "password", "password_file", "to", "username"];

/// The one parameter that may be there more than once: each names a node of a quorum.
const REPEATED: &str = "node";

/// Longest URL, in bytes.
const URL_BYTES_MAX: usize = 8192;

/// An invalid store URL. No connection was made. The error never quotes the URL, which may contain a secret.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// There is no scheme.
    #[error("a store URL begins with a scheme and a colon, as sqlite:///var/lib/leases.db does")]
    NoScheme,
    /// The URL is too long.
    #[error("a store URL has at most {URL_BYTES_MAX} bytes and this one has {bytes}")]
    TooLong {
        /// Its length.
        bytes: usize,
    },
    /// The URL contains a control character or a space.
    #[error(
        "a store URL must not contain spaces or control characters: percent-encode them (a space is %20)"
    )]
    ControlCharacter,
    /// The URL contains a `#`.
    #[error("a store URL has no fragment: write a '#' that belongs to a name or password as %23")]
    Fragment,
    /// A `%` is not followed by two hexadecimal digits, or the bytes are not valid UTF-8.
    #[error("the {part} of the store URL is not percent-encoded UTF-8: write a '%' as %25")]
    Encoding {
        /// The affected part of the URL.
        part: &'static str,
    },
    /// A parameter has no value.
    #[error("a parameter of the store URL has no value: write name=value, and an '&' inside a value as %26")]
    NoValue,
    /// A parameter is repeated.
    #[error("the parameter {name:?} is given twice in the store URL: keep one")]
    Twice {
        /// Its name.
        name: String,
    },
    /// A host or port is invalid.
    #[error(
        "a host of the store URL is wrong ({reason}): write host, host:port or [v6]:port, with commas between"
    )]
    Host {
        /// What is wrong with it.
        reason: String,
    },
    /// Another client's connection string has an option that cannot be converted.
    #[error(
        "option {position} of the connection string is not supported (it is not shown, since it may be part of a password): write {form}, with the same server, database and TLS settings"
    )]
    UnsupportedOption {
        /// Which `name=value` pair, counted from 1.
        position: usize,
        /// An example of a URL for this store.
        form: &'static str,
    },
    /// The path is missing, or the URL has an unexpected part.
    #[error("{0}")]
    Shape(&'static str),
}

leasehold_core::debug_as_display!(UrlError);

/// A parsed store URL. `Display` and `Debug` redact secrets.
///
/// ```
/// use leasehold::StoreUrl;
/// let url: StoreUrl = "redis://user:hunter2@a:6379,b:6380/0?password=x&ttl=5s".parse()?;
/// assert_eq!(url.to_string(), "redis://***@a:6379,b:6380/0?password=***&ttl=5s");
/// assert_eq!(url.hosts()?.len(), 2);
/// let file: StoreUrl = "sqlite://my%20leases.db".parse()?;
/// assert_eq!(file.file_path()?.to_str(), Some("my leases.db"));
/// # Ok::<(), leasehold::UrlError>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct StoreUrl {
    scheme: String,
    authority: Option<String>,
    path: String,
    params: Vec<(String, String)>,
}

impl std::str::FromStr for StoreUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        StoreUrl::split(&StoreUrl::canonical(text)?)
    }
}

impl StoreUrl {
    /// Converts another client's connection string to a store URL, and removes surrounding quotes and whitespace.
    /// Parsing does this first. The result contains every secret of `text`.
    ///
    /// ```
    /// use leasehold::StoreUrl;
    /// assert_eq!(StoreUrl::canonical("host=db port=5433 dbname=app user=me")?, "postgres://me@db:5433/app");
    /// assert_eq!(StoreUrl::canonical("h1:2181,h2:2181/app")?, "zk://h1:2181,h2:2181/app");
    /// # Ok::<(), leasehold::UrlError>(())
    /// ```
    ///
    /// # Errors
    /// [`UrlError`] if the string is too long, ambiguous or malformed, or has an option that cannot be honoured.
    pub fn canonical(text: &str) -> Result<String, UrlError> {
        if text.len() > URL_BYTES_MAX {
            return Err(UrlError::TooLong { bytes: text.len() });
        }
        crate::pasted::to_url(text)
    }

    /// Parses a URL without converting it.
    pub(crate) fn split(text: &str) -> Result<Self, UrlError> {
        if text.len() > URL_BYTES_MAX {
            return Err(UrlError::TooLong { bytes: text.len() });
        }
        if text.chars().any(|c| c.is_control() || c.is_whitespace()) {
            return Err(UrlError::ControlCharacter);
        }
        let (scheme, rest) = split_scheme(text).ok_or(UrlError::NoScheme)?;
        if rest.contains('#') {
            return Err(UrlError::Fragment);
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = match rest.strip_prefix("//") {
            Some(rest) => {
                let end = rest.find('/').unwrap_or(rest.len());
                (Some(rest[..end].to_owned()), rest[end..].to_owned())
            }
            None => (None, rest.to_owned()),
        };
        let is_migration = scheme == "migrate" && query.starts_with("id=");
        let params = if is_migration { migration_parameters(query)? } else { parameters(query)? };
        let url = StoreUrl { scheme, authority, path, params };
        url.refuse_misplaced(query)?;
        Ok(url)
    }

    /// Refuses hosts and options that a built-in store would silently take for part of a name.
    fn refuse_misplaced(&self, query: &str) -> Result<(), UrlError> {
        let store = self.scheme.strip_suffix("+quorum").unwrap_or(&self.scheme);
        let Some(kind) = crate::stores::feature_of(store) else { return Ok(()) };
        let authority = self.authority.as_deref().unwrap_or("");
        let is_misplaced = has_security_option(authority, &[';', ','])
            || has_security_option(&self.path, &[';', ',', '&'])
            || has_security_option(query, &[';', ',']);
        if is_misplaced {
            return Err(UrlError::Shape(
                "the store URL has a misplaced option: write scheme://user:password@host/path?name=value&name=value",
            ));
        }
        // Clients that list the hosts in another order would use another root, and both get the lease.
        let repeats_path = self.path.split(',').skip(1).any(|next| next.contains(['/', ':', '.']));
        let repeats_scheme = authority.contains([',', ';']) && authority.ends_with(':');
        if (repeats_path || repeats_scheme) && !self.names_file() && self.scheme != "redis+unix" {
            return Err(UrlError::Shape(match kind {
                "zk" => "list all hosts first, then the root once: write zk://h1:2181,h2:2181/root",
                "etcd" => "list all hosts first, then the prefix once: write etcd://h1:2379,h2:2379/prefix",
                "mysql" => "a MySQL store is one server: write mysql://user@host:3306/database",
                "kubernetes" => "a Kubernetes store is one namespace: write k8s://NAMESPACE",
                "s3" => "an S3 store is one bucket and one prefix: write s3://BUCKET/PREFIX",
                "postgres" => {
                    "list all hosts first, then the database once: write postgres://user@h1:5432,h2:5432/database"
                }
                _ => {
                    "list all hosts first, then the path once: write redis+sentinel://h1,h2/primary/0, redis+cluster://h1,h2 or redis+quorum://h1,h2,h3/0"
                }
            }));
        }
        Ok(())
    }
}

/// Whether a credential or TLS option follows one of `separators`.
fn has_security_option(text: &str, separators: &[char]) -> bool {
    let mut keys = text.split(separators).skip(1).filter_map(|option| Some(option.split_once('=')?.0));
    keys.any(|key| {
        let key = key.to_ascii_lowercase();
        ["pass", "pwd", "user", "ssl", "tls"].iter().any(|start| key.starts_with(start))
    })
}

/// The scheme in lower case, and what follows its colon.
fn split_scheme(text: &str) -> Option<(String, &str)> {
    let (scheme, rest) = text.split_once(':')?;
    let legal = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.len() <= 32
        && scheme.bytes().all(|b| b.is_ascii_alphanumeric() || b"+.-".contains(&b));
    legal.then(|| (scheme.to_ascii_lowercase(), rest))
}

fn parameters(query: &str) -> Result<Vec<(String, String)>, UrlError> {
    let mut params: Vec<(String, String)> = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').ok_or(UrlError::NoValue)?;
        let (name, value) = (decode(name, "query")?, decode(value, "query")?);
        if name != REPEATED && params.iter().any(|(other, _)| *other == name) {
            let shown = is_known(&name);
            return Err(UrlError::Twice { name: if shown { name } else { "…".to_owned() } });
        }
        params.push((name, value));
    }
    Ok(params)
}

/// `id=ID&from=URL&to=URL`. The two URLs come last and are taken as they are, with their own parameters, so that nothing is
/// encoded twice.
fn migration_parameters(query: &str) -> Result<Vec<(String, String)>, UrlError> {
    let Some((own, stores)) = query.split_once("&from=") else { return parameters(query) };
    let Some((from, to)) = stores.rsplit_once("&to=") else { return parameters(query) };
    let mut params = parameters(&format!("{own}&from=&to="))?;
    for ((_, value), text) in params.iter_mut().rev().zip([to, from]) {
        // Without a colon it is a name, or a URL that was percent-encoded as a whole.
        *value = if text.contains(':') { text.to_owned() } else { decode(text, "query")? };
    }
    Ok(params)
}

/// Whether a parameter's name may be repeated to the user.
pub(crate) fn is_plain(name: &str) -> bool {
    (1..=32).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'_' || b == b'-')
}

pub(crate) fn decode(text: &str, part: &'static str) -> Result<String, UrlError> {
    let bytes = text.as_bytes();
    for (at, &b) in bytes.iter().enumerate() {
        let digits = bytes.get(at + 1..at + 3).unwrap_or_default();
        if b == b'%' && (digits.len() < 2 || !digits.iter().all(u8::is_ascii_hexdigit)) {
            return Err(UrlError::Encoding { part });
        }
    }
    let decoded = percent_decode_str(text).decode_utf8().map_err(|_| UrlError::Encoding { part })?;
    Ok(decoded.into_owned())
}

impl StoreUrl {
    /// The scheme, in lower case.
    pub fn scheme(&self) -> &str {
        &self.scheme
    }

    /// Sets parameter `key` to `value`, replacing any existing value.
    #[must_use]
    pub fn with_param(mut self, key: &str, value: &str) -> Self {
        self.params.retain(|(name, _)| name != key);
        self.params.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Removes parameter `key`.
    #[must_use]
    pub fn without_param(mut self, key: &str) -> Self {
        self.params.retain(|(name, _)| name != key);
        self
    }

    /// The parameters, decoded, in the order given. Their values may be secret.
    pub fn params(&self) -> &[(String, String)] {
        &self.params
    }

    /// The value of parameter `key`, decoded. It may be secret.
    pub fn param(&self, key: &str) -> Option<&str> {
        self.params.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// The user name and password, percent-decoded once. Treat them as secret.
    ///
    /// # Errors
    /// [`UrlError::Encoding`].
    pub fn user_info(&self) -> Result<Option<(String, Option<String>)>, UrlError> {
        let Some((user_info, _)) = self.split_authority() else { return Ok(None) };
        let (user, password) = match user_info.split_once(':') {
            Some((user, password)) => (user, Some(password)),
            None => (user_info, None),
        };
        let password = password.map(|p| decode(p, "password")).transpose()?;
        Ok(Some((decode(user, "user name")?, password)))
    }

    /// The hosts, with their ports if given. Empty for a URL without an authority. IPv6 addresses have no
    /// brackets.
    ///
    /// # Errors
    /// [`UrlError::Host`].
    pub fn hosts(&self) -> Result<Vec<(String, Option<u16>)>, UrlError> {
        let Some(authority) = self.authority.as_deref() else { return Ok(Vec::new()) };
        let hosts = self.split_authority().map_or(authority, |(_, hosts)| hosts);
        if hosts.is_empty() {
            return Ok(Vec::new());
        }
        hosts.split(',').map(single_host).collect()
    }

    /// The host and port, if this URL names a single TCP server. The port may be the scheme's default. `None`
    /// for files, Unix sockets, host lists, and hosts that are only used to discover the server.
    ///
    /// ```
    /// use leasehold::StoreUrl;
    /// let url: StoreUrl = "mystore://me:secret@[::1]:700/x".parse()?;
    /// assert_eq!(url.server(), Some(("::1".to_owned(), 700)));
    /// let behind = url.at("127.0.0.1:9000".parse().expect("an address"));
    /// assert_eq!(behind.to_string(), "mystore://***@127.0.0.1:9000/x");
    /// # Ok::<(), leasehold::UrlError>(())
    /// ```
    pub fn server(&self) -> Option<(String, u16)> {
        let asks_others = self.scheme.ends_with("+sentinel") || self.scheme.ends_with("+cluster");
        // The host is then a name, not an address.
        let is_elsewhere = match crate::stores::feature_of(&self.scheme) {
            Some("kubernetes" | "s3") => true,
            Some("mysql") => ["socket", "unix_socket", "socketPath", "localSocket"]
                .iter()
                .any(|name| self.param(name).is_some()),
            _ => false,
        };
        let hosts =
            if self.names_file() || asks_others || is_elsewhere { Vec::new() } else { self.hosts().ok()? };
        let [(host, port)] = hosts.as_slice() else { return None };
        let port = port.or_else(|| crate::stores::port_of(&self.scheme))?;
        Some((host.clone(), port))
    }

    /// Replaces the URL's hosts with `addr`, such as the address of a proxy or tunnel.
    #[must_use]
    pub fn at(mut self, addr: SocketAddr) -> Self {
        let user_info = self.split_authority().map(|(user_info, _)| format!("{user_info}@"));
        self.authority = Some(format!("{}{addr}", user_info.unwrap_or_default()));
        self
    }

    /// The URLs of `scheme` that name one of the hosts each, and are alike in everything else.
    pub(crate) fn each_host(&self, scheme: &str) -> Result<Vec<StoreUrl>, UrlError> {
        self.hosts()?;
        let (user_info, hosts) = match self.split_authority() {
            Some((user_info, hosts)) => (format!("{user_info}@"), hosts),
            None => (String::new(), self.authority.as_deref().unwrap_or("")),
        };
        let one = |host: &str| StoreUrl {
            scheme: scheme.to_owned(),
            authority: Some(format!("{user_info}{host}")),
            ..self.clone()
        };
        Ok(hosts.split(',').map(one).collect())
    }

    /// The path as it was written, with its leading slash where it has one.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The decoded authority and path together, for schemes that name a file: `sqlite:///abs.db`,
    /// `sqlite://rel.db` and `sqlite:rel.db`. On Windows, `sqlite:///C:/abs.db` names a drive.
    ///
    /// # Errors
    /// [`UrlError::Encoding`]; [`UrlError::Shape`] if the path is missing or contains a NUL.
    pub fn file_path(&self) -> Result<PathBuf, UrlError> {
        if self.split_authority().is_some() {
            return Err(UrlError::Shape(
                "a file has no user and password: write an '@' at the start of its name as %40",
            ));
        }
        let text = decode(&format!("{}{}", self.authority.as_deref().unwrap_or(""), self.path), "path")?;
        if text.is_empty() {
            return Err(UrlError::Shape(
                "the store URL names no file: write sqlite:///absolute/path.db or sqlite://relative.db",
            ));
        }
        if text.contains('\0') {
            return Err(UrlError::Shape("a file name cannot contain a NUL (%00)"));
        }
        // It would be another store in each working directory.
        if text.starts_with("~/") {
            return Err(UrlError::Shape("~ is not expanded in a store URL: write sqlite://$HOME/leases.db"));
        }
        Ok(crate::sys::path_from_url(text))
    }

    /// The path, decoded, of schemes that name a socket: `redis+unix:///run/redis.sock`.
    ///
    /// # Errors
    /// [`UrlError::Encoding`]; [`UrlError::Shape`] if the path is missing or contains a NUL.
    pub fn socket_path(&self) -> Result<PathBuf, UrlError> {
        let text = decode(&self.path, "path")?;
        if text.len() < 2 {
            return Err(UrlError::Shape("the store URL names no socket: write redis+unix:///run/redis.sock"));
        }
        if text.contains('\0') {
            return Err(UrlError::Shape("a file name cannot contain a NUL (%00)"));
        }
        Ok(PathBuf::from(text))
    }

    /// Whether nothing in this URL can be a secret: no password, no user name that might be one, and no unknown
    /// parameter. The URLs inside a migration or a quorum count too.
    pub fn is_public(&self) -> bool {
        let certain = self.names_file() || !self.path.contains('@');
        // Elsewhere a lone word before the `@` may be a password or a token.
        let user_is_a_name = matches!(self.scheme(), "postgres" | "postgresql" | "mysql" | "mariadb")
            || self.params.iter().any(|(name, _)| name == "password_file");
        let is_harmless = |(name, value): &(String, String)| match name.as_str() {
            "password_file" => true,
            "id" => value.bytes().all(|b| b.is_ascii_hexdigit()),
            "from" | "to" | REPEATED => value.parse::<StoreUrl>().is_ok_and(|inner| inner.is_public()),
            name => is_shown(name) && !is_misused(name, value),
        };
        certain
            && self.split_authority().is_none_or(|(user, _)| user_is_a_name && !user.contains(':'))
            && self.params.iter().all(is_harmless)
    }

    /// User information and hosts; the last `@` divides them, so that a bare one in a password does
    /// not show half of it.
    fn split_authority(&self) -> Option<(&str, &str)> {
        self.authority.as_deref()?.rsplit_once('@')
    }

    /// Whether the parts are what they seem. An unencoded `/` or `?` in a password ends the authority early: host, port
    /// and path are then pieces of the password, and the real `@` comes later. An `=` in the path is a misplaced option.
    pub(crate) fn is_unambiguous(&self) -> bool {
        let is_stray =
            |(name, value): &(String, String)| name.contains('@') || (value.contains('@') && !is_known(name));
        let has_option = self.path.split([';', ',', '&']).skip(1).any(|part| part.contains('='));
        !has_option && !self.params.iter().any(is_stray) && (self.names_file() || !self.path.contains('@'))
    }

    /// The name of the parameter at `index`, unless it may be a piece of a password with an unencoded `?` or `&`.
    pub(crate) fn shown_name(&self, index: usize) -> Option<&str> {
        let (name, _) = self.params.get(index)?;
        let follows_secret = self.params[..index].iter().any(|(earlier, _)| !is_shown(earlier));
        (is_known(name) || (is_plain(name) && self.is_unambiguous() && !follows_secret)).then_some(name)
    }

    /// The scheme, unless it may be the start of `user:password@host` or of a secret with a colon.
    pub(crate) fn shown_scheme(&self) -> Option<&str> {
        let is_ours = crate::stores::feature_of(&self.scheme).is_some()
            || matches!(self.scheme(), "memory" | "migrate" | "quorum");
        (is_ours || self.authority.is_some()).then_some(&self.scheme)
    }

    fn names_file(&self) -> bool {
        self.scheme == "sqlite"
    }
}

fn is_shown(name: &str) -> bool {
    SHOWN_PARAMETERS.contains(&name)
}

/// Whether a parameter that takes no secret may have been given one, such as a key instead of its file.
fn is_misused(name: &str, value: &str) -> bool {
    value.contains("-----BEGIN")
        || match name {
            "credentials" => !matches!(value, "instance" | "container" | "web-identity"),
            "endpoint" => value.contains(['@', '?']),
            "kubeconfig" => value.contains(['\n', '{']),
            _ => false,
        }
}

fn is_known(name: &str) -> bool {
    is_shown(name) || NAMED_PARAMETERS.contains(&name)
}

fn single_host(text: &str) -> Result<(String, Option<u16>), UrlError> {
    // An unknown scheme, so that the crate drops no default port.
    let parsed = url::Url::parse(&format!("x://{text}"));
    match parsed {
        Ok(url) if !text.contains(['/', '@', '?', '=', ';', '&']) => match url.host_str() {
            Some(host) if !host.is_empty() => {
                // The brackets of an IPv6 address are the URL's: no resolver knows them.
                let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
                Ok((bare.to_owned(), url.port()))
            }
            _ => Err(UrlError::Host { reason: "it is empty".to_owned() }),
        },
        Ok(_) => Err(UrlError::Host { reason: "it contains an invalid character".to_owned() }),
        Err(e) => Err(UrlError::Host { reason: e.to_string() }),
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(scheme) = self.shown_scheme() else { return f.write_str("***") };
        write!(f, "{scheme}:")?;
        if let Ok(crate::MigrationUrl { from, to, .. }) = crate::MigrationUrl::of(self) {
            return write!(f, "?from={from}&to={to}");
        }
        // With an invalid host, what looks like a port may be a password.
        let has_place = self.names_file() || (self.authority.is_some() && self.hosts().is_ok());
        if !has_place || !self.is_unambiguous() {
            return f.write_str("***");
        }
        match (self.split_authority(), &self.authority) {
            (Some((_, hosts)), _) => write!(f, "//***@{hosts}")?,
            (None, Some(authority)) => write!(f, "//{authority}")?,
            (None, None) => {}
        }
        f.write_str(&self.path)?;
        for (i, (name, value)) in self.params.iter().enumerate() {
            f.write_str(if i == 0 { "?" } else { "&" })?;
            match self.shown_name(i) {
                Some(_) if is_shown(name) && !is_misused(name, value) && !value.contains(['=', ';', '@']) => {
                    write!(f, "{name}={}", value.escape_debug())?;
                }
                Some(_) => write!(f, "{name}=***")?,
                None => f.write_str("***")?,
            }
        }
        Ok(())
    }
}

impl fmt::Debug for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreUrl({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn url(text: &str) -> StoreUrl {
        text.parse().expect(text)
    }

    #[test]
    fn files_are_found_in_every_spelling() {
        for (text, path) in [
            ("sqlite:///abs/path.db", "/abs/path.db"),
            ("sqlite://rel.db", "rel.db"),
            ("sqlite:rel.db", "rel.db"),
            ("sqlite:./a/../b.db", "./a/../b.db"),
            ("sqlite:/abs.db?mode=rwc", "/abs.db"),
            ("SQLite://dir/a%20b%3F%23.db", "dir/a b?#.db"),
            ("sqlite://caf%C3%A9.db", "café.db"),
            ("sqlite://100%25.db", "100%.db"),
        ] {
            assert_eq!(url(text).file_path().expect(text), PathBuf::from(path), "{text}");
        }
        for bad in ["sqlite:", "sqlite://", "sqlite:?mode=ro", "sqlite:a%00b", "sqlite:100%.db", "sqlite:%FF"]
        {
            assert!(url(bad).file_path().is_err(), "{bad}");
        }
    }

    #[test]
    fn broken_texts_say_what_is_wrong() {
        let refused = |text: &str| text.parse::<StoreUrl>().expect_err(text);
        assert_eq!(refused("prod"), UrlError::NoScheme);
        assert_eq!(refused("://x"), UrlError::NoScheme);
        assert_eq!(refused("9x://y"), UrlError::NoScheme);
        assert_eq!(refused("redis://u:a#b@h"), UrlError::Fragment);
        assert_eq!(refused("sqlite:a b"), UrlError::ControlCharacter);
        assert_eq!(refused("sqlite:x?mode"), UrlError::NoValue);
        assert_eq!(refused("sqlite:x?mode=%z"), UrlError::Encoding { part: "query" });
        assert_eq!(refused("sqlite:x?mode=a&mode=b"), UrlError::Twice { name: "mode".to_owned() });
        assert!(matches!(refused(&format!("sqlite:{}", "x".repeat(9000))), UrlError::TooLong { .. }));
    }

    #[test]
    fn one_server_is_told_from_lists_files_and_sockets() {
        for (text, server) in [
            ("any://host:1/x?y=z", Some(("host", 1))),
            ("any://u:p%40@[::1]:2", Some(("::1", 2))),
            ("any://host", None),
            ("any://a:1,b:2", None),
            ("sqlite://rel.db:1", None),
            ("memory://name", None),
            ("redis+unix:///run/redis.sock", None),
            ("redis+sentinel://host:1/main", None),
            ("redis+cluster://host:1", None),
            ("mysql://u@host:1/d?socket=/run/my", None),
            ("k8s://jobs", None),
            ("s3://bucket:1/x", None),
            #[cfg(feature = "postgres")]
            ("postgres://role@host/database", Some(("host", 5432))),
            #[cfg(feature = "redis")]
            ("rediss://host", Some(("host", 6379))),
            #[cfg(feature = "etcd")]
            ("etcds://host/prefix", Some(("host", 2379))),
            #[cfg(feature = "zk")]
            ("zk://host/root", Some(("host", 2181))),
        ] {
            let server = server.map(|(host, port)| (host.to_owned(), port));
            assert_eq!(url(text).server(), server, "{text}");
        }
        let moved = url("any://u:p%40@host:1/x?y=z").at("[::1]:9".parse().expect("an address"));
        assert_eq!(moved, url("any://u:p%40@[::1]:9/x?y=z"));
    }

    #[test]
    fn lists_of_hosts_are_split() {
        let hosts = url("etcd://a:1,b,[::1]:3/prefix").hosts().expect("legal");
        assert_eq!(hosts, [("a".into(), Some(1)), ("b".into(), None), ("::1".into(), Some(3))]);
        for bad in ["x://a:b", "x://a:99999", "x://a,,b", "x://[::1"] {
            assert!(url(bad).hosts().is_err(), "{bad}");
        }
        let (user, password) = url("x://u%40:p%3A%25@h").user_info().expect("legal").expect("there");
        assert_eq!((user.as_str(), password.as_deref()), ("u@", Some("p:%")));
    }

    /// Each store's own client is handed the address in a form that it can connect to.
    #[tokio::test]
    async fn an_ipv6_address_is_connected_to() {
        let starts: &[&str] = &[
            #[cfg(feature = "etcd")]
            "etcd://",
            #[cfg(feature = "postgres")]
            "postgres://role@",
            #[cfg(feature = "redis")]
            "redis://",
            #[cfg(feature = "zk")]
            "zk://",
        ];
        for start in starts {
            let Ok(listener) = std::net::TcpListener::bind("[::1]:0") else {
                return println!("this machine has no IPv6");
            };
            listener.set_nonblocking(true).expect("a socket");
            let port = listener.local_addr().expect("bound").port();
            let text = format!("{start}[::1]:{port}/0?connect_timeout=20s&op_timeout=20s");
            let watchdog = crate::Watchdog::start().expect("threads");
            let reached = async {
                while listener.accept().is_err() {
                    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
                }
            };
            tokio::select! {
                () = reached => {}
                answer = crate::connect(&text, &watchdog) => panic!("{text}: {:?}", answer.err()),
            }
        }
    }

    #[test]
    fn a_prepared_migration_takes_its_stores_as_they_are() {
        let (from, to) =
            ("redis://:p%2541%26@a/1?namespace=x&db=1", "quorum:?node=redis%3A%2F%2Fb&node=memory://c");
        let paired = url(&format!("migrate:?id=0123456789abcdef&demand=fenced&from={from}&to={to}"));
        assert_eq!(["from", "to", "demand"].map(|key| paired.param(key)), [from, to, "fenced"].map(Some));
        assert_eq!(
            paired.without_param("demand").to_string(),
            "migrate:?from=redis://***@a/1?namespace=x&db=1&to=quorum:***"
        );
        for encoded in ["migrate:?from=sqlite:a%2520b&to=x&id=1", "migrate:?id=1&from=sqlite%3Aa%2520b&to=x"]
        {
            assert_eq!(url(encoded).param("from"), Some("sqlite:a%20b"));
        }
    }

    #[test]
    fn an_unexpanded_home_is_refused() {
        assert!(matches!(url("sqlite:~/x.db").file_path(), Err(UrlError::Shape(_))));
    }

    #[test]
    fn secrets_are_never_shown_wherever_they_stand() {
        const SECRET: &str = "hunter2";
        for text in [
            "redis://u:hunter2@h/0",
            "redis://hunter2@h",
            "redis://u:x@hunter2@h",
            "redis://u:/hunter2@h",
            "redis://u:?hunter2@h=1",
            "redis://u:hunter2",
            "redis:hunter2",
            "redis://h?password=hunter2",
            "redis://h?hunter2=1",
            "sqlite:x.db?key=hunter2",
            "sqlite://u:hunter2@h/x.db",
            "memory://hunter2@x",
            "postgres://u:hunter2@h/db",
            "postgres://h/db?sslkey=-----BEGIN%20PRIVATE%20KEY-----%0Ahunter2",
            "quorum:?node=redis%3A%2F%2Fu%3Ahunter2%40h",
            "s3://id:hunter2@bucket/p",
            "s3://id:a/hunter2@bucket/p",
            "s3://bucket?credentials=id:hunter2",
            "s3://bucket?endpoint=https://id:hunter2@h",
            "s3://bucket?endpoint=https://h/?hunter2",
            "k8s://hunter2@jobs",
            "k8s://jobs?token=hunter2",
            "k8s://jobs?kubeconfig=users:%0A-%20token:%20hunter2",
        ] {
            let Ok(url) = text.parse::<StoreUrl>() else { continue };
            assert!(!format!("{url} {url:?}").contains(SECRET), "{text} is shown as {url}");
            assert!(!url.is_public() || !text.contains(['@', '?']), "{text} is not public");
        }
        assert_eq!(url("sqlite:///a/b.db?mode=rwc").to_string(), "sqlite:///a/b.db?mode=rwc");
        assert!(url("sqlite:///a/b@c.db?mode=rwc").is_public());
        for text in [
            "k8s://jobs?kubeconfig=/a/b&context=prod&queue=1&skew=0",
            "s3://bucket/env=prod?endpoint=http://h:1&region=r&credentials=instance",
        ] {
            assert!(url(text).is_public() && url(text).to_string() == text, "{text}");
        }
    }

    proptest! {
        #[test]
        fn splitting_never_panics(text in "\\PC{0,80}") {
            if let Ok(url) = text.parse::<StoreUrl>() {
                let _ = (url.to_string(), url.hosts().is_ok(), url.file_path().is_ok(), url.is_public());
            }
        }

        #[test]
        fn an_encoded_path_comes_back(path in "[^\\p{C}]{1,40}") {
            let set = percent_encoding::NON_ALPHANUMERIC;
            let text = format!("sqlite:{}", percent_encoding::utf8_percent_encode(&path, set));
            let expected = (!path.starts_with("~/")).then(|| PathBuf::from(path));
            prop_assert_eq!(url(&text).file_path().ok(), expected);
        }
    }
}
