//! The options and the checks of settings that are the same on every object store.

use std::time::Duration;

use leasehold_backend_common::{ConfigError, Params};
use leasehold_core::Durability;
use leasehold_record::Options;

use crate::key;

/// An HTTP `Date` has whole seconds.
pub(crate) const CLOCK_RESOLUTION: Duration = Duration::from_secs(1);
const SKEW_MAX: Duration = Duration::from_secs(15 * 60);

/// The prefix of a URL that names none.
pub const DEFAULT_PREFIX: &str = "leasehold";

/// The defaults of a store that is polled, and charges for each write.
pub fn options(name: &'static str) -> Options {
    let mut options = Options::new(name);
    options.durability = Durability::Disk;
    options.clock_resolution = CLOCK_RESOLUTION;
    options.can_list = true;
    options.has_queue = false;
    options.ttl_min = Duration::from_secs(1);
    options
}

/// Checks the options that a URL sets.
pub fn check_options(params: &Params, options: &Options) -> Result<(), ConfigError> {
    if options.clock_skew > SKEW_MAX {
        return Err(params.bad_value("skew", "a time from 0 to 15m"));
    }
    if !(1..=1000).contains(&options.connections) {
        return Err(params.bad_value("connections", "a number from 1 to 1000"));
    }
    params.check_timeout("poll_interval", options.poll_interval)?;
    params.check_timeouts(options.connect_timeout, options.op_timeout)
}

/// Accepts a prefix that needs no escaping, and leaves room for the longest name.
pub fn check_prefix(params: &Params, prefix: &str) -> Result<(), ConfigError> {
    let is_part = |part| is_word(part, "._-=") && !matches!(part, "." | "..");
    if prefix.len() > key::PREFIX_BYTES_MAX || !prefix.split('/').all(is_part) {
        return Err(params.place(
            "the prefix must be a path of at most 180 letters, digits and . _ - = /, without an empty part, . or ..",
        ));
    }
    Ok(())
}

/// Refuses `tls_ca` for a `url` without TLS.
pub fn check_ca(params: &Params, url: &str, has_ca: bool) -> Result<(), ConfigError> {
    if url.starts_with("http:") && has_ca {
        return Err(params.contradiction("tls_ca needs TLS: write https:// in endpoint, or remove it"));
    }
    Ok(())
}

/// object_store panics on a header value that is not printable.
pub fn check_printable(params: &Params, text: &[u8]) -> Result<(), ConfigError> {
    let is_printable = !text.is_empty() && text.iter().all(|byte| (b' '..=b'~').contains(byte));
    let why = "a key or token is empty, or has a line break or another unprintable character: correct it";
    is_printable.then_some(()).ok_or(params.contradiction(why))
}

/// Whether `text` consists of ASCII letters, digits and `punctuation`, and is not empty.
pub fn is_word(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

/// An HTTP URL without a login. object_store panics on one that either of its two parsers rejects.
pub fn http_url(text: &str) -> Option<url::Url> {
    let url = url::Url::parse(text).ok()?;
    let has_login = !url.username().is_empty() || url.password().is_some();
    (matches!(url.scheme(), "http" | "https") && !has_login && url.as_str().parse::<http::Uri>().is_ok())
        .then_some(url)
}
