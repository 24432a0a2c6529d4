//! StackExchange.Redis configuration strings, which Azure hands out, and Lettuce's Sentinel URLs.

use leasehold_backend_common::boolean;

use super::{Options, encoded, endpoint};
use crate::UrlError;

/// StackExchange.Redis options in lower case, with our names. An empty name marks an option of that client alone.
const OPTIONS: &[(&str, &str)] = &[
    ("user", "user"),
    ("password", "password"),
    ("ssl", "ssl"),
    ("sslhost", "tls_server_name"),
    ("servicename", "primary"),
    ("defaultdatabase", "db"),
    ("connecttimeout", "connect_timeout"),
    ("protocol", "protocol"),
    ("abortconnect", ""),
    ("allowadmin", ""),
    ("asynctimeout", ""),
    ("channelprefix", ""),
    ("configchannel", ""),
    ("configcheckseconds", ""),
    ("connectretry", ""),
    ("keepalive", ""),
    ("name", ""),
    ("resolvedns", ""),
    ("responsetimeout", ""),
    ("setlib", ""),
    ("synctimeout", ""),
    ("tiebreaker", ""),
    ("version", ""),
];

const FORM: &str = "rediss://user:password@host:6380/0";

fn our_name(key: &str, value: &str) -> Option<&'static str> {
    match (key.trim().to_ascii_lowercase().as_str(), value.trim().to_ascii_lowercase().as_str()) {
        // These ask for no more than every connection provides.
        ("sslprotocols", "tls12" | "tls12|tls13") | ("checkcertificaterevocation", "false") => Some(""),
        (key, _) => OPTIONS.iter().find(|(theirs, _)| *theirs == key).map(|(_, ours)| *ours),
    }
}

/// `host:6380,password=…,ssl=True`, also after `redis://` or `rediss://`. None for text in another format.
pub(super) fn stack_exchange(text: &str) -> Result<Option<String>, UrlError> {
    let (scheme, list) = match text.split_once("://") {
        Some((scheme @ ("redis" | "rediss"), list)) => (Some(scheme), list),
        _ => (None, text),
    };
    let items: Vec<&str> = list.split(',').map(str::trim).filter(|item| !item.is_empty()).collect();
    let endpoints: Vec<_> = items.iter().map_while(|item| endpoint(item)).collect();
    let settings = &items[endpoints.len()..];
    let Some((key, value)) = settings.first().and_then(|item| item.split_once('=')) else { return Ok(None) };
    // In a URL, `user:1,a=b@host` is a user and a password.
    if endpoints.is_empty() || (list.contains(['@', '?']) && our_name(key, value).is_none()) {
        return Ok(None);
    }
    let mut options = Options::default();
    for (position, item) in (1..).zip(settings) {
        let known = item.split_once('=').and_then(|(key, value)| Some((our_name(key, value)?, value)));
        match known.ok_or(UrlError::UnsupportedOption { position, form: FORM })? {
            ("", _) => {}
            (name, value) => options.set(name, value.trim()),
        }
    }
    let encrypted = match (options.take("ssl").map(|ssl| boolean(&ssl)), scheme) {
        (Some(Some(true)), _) | (None, Some("rediss")) => true,
        (Some(Some(false)) | None, None | Some("redis")) => false,
        _ => return Err(UrlError::Shape("ssl must be true or false, and true after rediss://")),
    };
    let primary = options.take("primary");
    if endpoints.len() > 1 && primary.is_none() {
        return Err(UrlError::Shape(
            "several Redis endpoints are ambiguous: write redis+cluster://h1,h2 for a cluster, or redis+sentinel://h1,h2/primary for Sentinels (rediss+ for TLS)",
        ));
    }
    // That client's default port for TLS.
    let default_port = (encrypted && scheme.is_none() && primary.is_none()).then_some(6380);
    let address = |(host, port): &(&str, Option<u16>)| match port.or(default_port) {
        Some(port) => format!("{host}:{port}"),
        None => (*host).to_owned(),
    };
    let hosts = endpoints.iter().map(address).collect::<Vec<_>>().join(",");
    let scheme = if encrypted { "rediss" } else { "redis" };
    let kind = if primary.is_some() { "+sentinel" } else { "" };
    let path: String =
        primary.into_iter().chain(options.take("db")).map(|part| format!("/{}", encoded(&part))).collect();
    let user_info = options.take_user_info();
    Ok(Some(format!("{scheme}{kind}://{user_info}{hosts}{path}{}", options.query())))
}

/// `//h1,h2/0?sentinelMasterId=primary` or `//h1,h2/0#primary`.
pub(super) fn lettuce_sentinel(scheme: &str, rest: &str) -> Result<String, UrlError> {
    let (rest, mut primary) = match rest.split_once('#') {
        Some((rest, primary)) => (rest, Some(primary)),
        None => (rest, None),
    };
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut kept = String::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        match pair.strip_prefix("sentinelMasterId=") {
            Some(name) => primary = Some(name),
            None => kept.extend([if kept.is_empty() { "?" } else { "&" }, pair]),
        }
    }
    let (Some(rest), Some(primary)) = (rest.strip_prefix("//"), primary.filter(|name| !name.contains('@')))
    else {
        return Err(UrlError::Shape(
            "a Sentinel URL must name the primary: write redis+sentinel://h1:26379,h2:26379/primary/0",
        ));
    };
    let (authority, db) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    Ok(format!("{scheme}://{authority}/{primary}{db}{kept}"))
}
