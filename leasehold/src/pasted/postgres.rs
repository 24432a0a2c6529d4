//! libpq keyword strings, Npgsql and PDO strings, and JDBC URLs. Options get libpq's names; the backend
//! decides what they mean.

use leasehold_backend_common::boolean;

use super::{Options, encoded, endpoint};
use crate::UrlError;

const FORM: &str = "postgres://user:password@host:5432/database?sslmode=verify-full";

/// libpq's keywords, and our own parameters.
const KEYWORDS: &str = "host hostaddr port dbname user password passfile require_auth channel_binding connect_timeout \
    client_encoding options application_name fallback_application_name keepalives keepalives_idle keepalives_interval \
    keepalives_count tcp_user_timeout replication gssencmode sslmode sslnegotiation sslcompression sslcert sslkey \
    sslpassword sslcertmode sslrootcert sslcrl sslcrldir sslsni requirepeer ssl_min_protocol_version \
    ssl_max_protocol_version krbsrvname gsslib gssdelegation service target_session_attrs load_balance_hosts \
    namespace mode pooler schema connections op_timeout password_file demand tls_ca tls_cert tls_key";

/// Npgsql's names, as [`folded`].
const SYNONYMS: &[(&str, &str)] = &[
    ("server", "host"),
    ("database", "dbname"),
    ("db", "dbname"),
    ("username", "user"),
    ("userid", "user"),
    ("uid", "user"),
    ("pwd", "password"),
    ("psw", "password"),
    ("timeout", "connect_timeout"),
    ("rootcertificate", "sslrootcert"),
    ("sslcertificate", "sslcert"),
    ("targetsessionattributes", "target_session_attrs"),
    ("ssl", "ssl"),
    ("trustservercertificate", "trust"),
];

/// Options of Npgsql that affect only the application's own pool and queries, as [`folded`]. The search path is
/// one of them: leases are in the schema that `namespace` names.
const DROPPED: &str = "pooling minpoolsize minimumpoolsize maxpoolsize maximumpoolsize connectionidlelifetime \
    connectionlifetime connectionpruninginterval commandtimeout cancellationtimeout keepalive tcpkeepalive \
    includeerrordetail persistsecurityinfo enlist multiplexing maxautoprepare noresetonclose searchpath";

/// Lower case, without spaces and underscores.
pub(super) fn folded(key: &str) -> String {
    key.chars().filter(|c| !matches!(c, ' ' | '_')).map(|c| c.to_ascii_lowercase()).collect()
}

/// libpq's name of an option, or an empty name for one that is dropped.
pub(super) fn libpq_name(key: &str) -> Option<&'static str> {
    let key = folded(key.trim());
    let synonym = || SYNONYMS.iter().find(|(theirs, _)| *theirs == key).map(|(_, name)| *name);
    let dropped = || DROPPED.split(' ').any(|name| name == key).then_some("");
    KEYWORDS.split(' ').find(|name| folded(name) == key).or_else(synonym).or_else(dropped)
}

pub(super) fn starts_with_keyword(text: &str) -> bool {
    text.split_once('=').is_some_and(|(key, _)| {
        !key.is_empty() && key.bytes().all(|b| b.is_ascii_alphabetic() || b" _".contains(&b))
    })
}

/// `host=h dbname=d user=u` (libpq) or `Host=h;Database=d;Username=u` (Npgsql, PDO).
pub(super) fn keywords(text: &str) -> Result<String, UrlError> {
    let (key, rest) = text.split_once('=').unwrap_or((text, ""));
    if matches!(folded(key).as_str(), "datasource" | "filename") {
        return Err(UrlError::Shape(
            "\"Data Source\" does not identify the kind of store: write sqlite:///absolute/path.db or postgres://user@host/database",
        ));
    }
    // To libpq a semicolon is part of the value; a host or database does not have one.
    let has_semicolon = rest.split_whitespace().next().is_some_and(|value| value.contains(';'));
    let is_libpq =
        KEYWORDS.split(' ').any(|name| name == key.trim()) && (!has_semicolon || key.trim() == "password");
    let mut options = named(if is_libpq { libpq_pairs(text)? } else { npgsql_pairs(text)? })?;
    let hosts = take_hosts(&mut options)?;
    let database = options.take("dbname").unwrap_or_default();
    let user_info = options.take_user_info();
    Ok(format!("postgres://{user_info}{hosts}/{}{}", encoded(&database), options.query()))
}

/// What follows `jdbc:postgresql:`. The backend knows the driver's parameters; only the URL syntax differs.
pub(super) fn jdbc(rest: &str) -> String {
    let (place, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
    // The driver reads `+` as a space.
    let query = query.replace('+', "%20");
    match place.starts_with("//") {
        true => format!("postgres:{place}{query}"),
        false => format!("postgres://localhost/{}{query}", place.trim_start_matches('/')),
    }
}

/// What follows Symfony's `postgresql+advisory:`. The suffix cannot select the mode: earlier releases use rows for it, and
/// do not respect advisory grants.
pub(super) fn advisory(rest: &str) -> Result<String, UrlError> {
    let query = rest.split_once('?').map_or("", |(_, query)| query);
    if query.split('&').any(|pair| matches!(pair, "mode=advisory" | "mode=rows")) {
        return Ok(format!("postgres:{rest}"));
    }
    Err(UrlError::Shape(
        "+advisory does not select the mode: write postgres://user@host/database?mode=advisory, or mode=rows, which earlier releases used for this scheme",
    ))
}

/// Translates names and values to libpq's.
fn named(pairs: Vec<(&str, String)>) -> Result<Options, UrlError> {
    let mut options = Options::default();
    for (position, (key, value)) in (1..).zip(pairs) {
        let name = libpq_name(key).ok_or(UrlError::UnsupportedOption { position, form: FORM })?;
        match (name, value.to_ascii_lowercase().as_str()) {
            ("", _) => {}
            ("sslmode", "verifyca") => options.set(name, "verify-ca"),
            ("sslmode", "verifyfull") => options.set(name, "verify-full"),
            ("sslmode" | "channel_binding" | "target_session_attrs", lower) => {
                options.set(name, lower);
            }
            _ => options.set(name, &value),
        }
    }
    let invalid = || UrlError::Shape("\"ssl\" and \"Trust Server Certificate\" must be true or false");
    let mut flag = |name| options.take(name).map(|text| boolean(&text).ok_or_else(invalid)).transpose();
    let (ssl, trust) = (flag("ssl")?, flag("trust")?);
    // An explicit request to verify the server is kept, although libpq's `require` does not verify.
    match (options.get("sslmode"), ssl, trust) {
        (None, Some(true), _) | (Some("require"), _, Some(false)) => options.set("sslmode", "verify-full"),
        // The backend refuses a mode that contradicts it.
        (Some(_), Some(true), _) => options.set("ssl", if trust == Some(true) { "require" } else { "true" }),
        (None, Some(false), _) => options.set("sslmode", "prefer"),
        _ => {}
    }
    Ok(options)
}

/// Takes `host` and `port`, which are both lists, and returns them as in a URL.
fn take_hosts(options: &mut Options) -> Result<String, UrlError> {
    const WRONG: UrlError = UrlError::Shape(
        "the host or port of the connection string is invalid: write postgres://user@h1:5432,h2:5432/database",
    );
    let Some(hosts) = options.take("host") else { return Ok(String::new()) };
    let hosts: Vec<&str> = hosts.split(',').map(str::trim).collect();
    let ports = options.take("port").unwrap_or_default();
    let ports: Vec<&str> = ports.split(',').map(str::trim).collect();
    if ports.len() != 1 && ports.len() != hosts.len() {
        return Err(WRONG);
    }
    let mut list = Vec::new();
    for (host, port) in hosts.into_iter().zip(ports.into_iter().cycle()) {
        let port = if port.is_empty() { None } else { Some(port.parse::<u16>().map_err(|_| WRONG)?) };
        let (host, port) = match endpoint(host) {
            Some((host, own_port)) => (host.to_owned(), own_port.or(port)),
            None if host.starts_with('/') && !host.contains('=') => (encoded(host), port),
            None if host.parse::<std::net::Ipv6Addr>().is_ok() => (format!("[{host}]"), port),
            None => return Err(WRONG),
        };
        list.push(port.map_or_else(|| host.clone(), |port| format!("{host}:{port}")));
    }
    Ok(list.join(","))
}

const MALFORMED: UrlError = UrlError::Shape(
    "the connection string is malformed: quote values that contain a space or ';', or write postgres://user:password@host/database",
);

/// Pairs are separated by whitespace. A value may be in single quotes, and a backslash escapes the next character.
fn libpq_pairs(mut text: &str) -> Result<Vec<(&str, String)>, UrlError> {
    let mut pairs = Vec::new();
    while !text.is_empty() {
        let (key, rest) = text.split_once('=').ok_or(MALFORMED)?;
        let rest = rest.trim_start();
        let is_quoted = rest.starts_with('\'');
        let mut chars = rest[usize::from(is_quoted)..].chars();
        let mut value = String::new();
        loop {
            match chars.next() {
                Some('\\') => value.extend(chars.next()),
                Some('\'') if is_quoted => break,
                Some(c) if is_quoted || !c.is_whitespace() => value.push(c),
                None if is_quoted => return Err(MALFORMED),
                _ => break,
            }
        }
        // `user= password=x` would make the password a user name, which servers repeat in errors.
        if !is_quoted && value.split_once('=').is_some_and(|(inner, _)| inner.ends_with("password")) {
            return Err(MALFORMED);
        }
        pairs.push((key, value));
        text = chars.as_str().trim_start();
    }
    Ok(pairs)
}

/// Pairs are separated by `;`. A value may be in single or double quotes, and a quote inside is doubled.
pub(super) fn npgsql_pairs(mut text: &str) -> Result<Vec<(&str, String)>, UrlError> {
    let mut pairs = Vec::new();
    while !text.is_empty() {
        let (key, rest) = text.split_once('=').ok_or(MALFORMED)?;
        let mut rest = rest.trim_start();
        let mut value = String::new();
        if let Some(quote) = rest.chars().next().filter(|c| matches!(c, '"' | '\'')) {
            while let Some(inside) = rest.strip_prefix(quote) {
                let (part, after) = inside.split_once(quote).ok_or(MALFORMED)?;
                value.push_str(part);
                value.extend(after.starts_with(quote).then_some(quote));
                rest = after;
            }
        } else {
            let (plain, after) = rest.split_at(rest.find(';').unwrap_or(rest.len()));
            if plain.to_ascii_lowercase().contains("password=") {
                return Err(MALFORMED);
            }
            value.push_str(plain.trim_end());
            rest = after;
        }
        pairs.push((key, value));
        text = rest.trim_start_matches(|c: char| c == ';' || c.is_whitespace());
    }
    Ok(pairs)
}
