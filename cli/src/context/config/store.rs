//! The chosen store, and the forms of its URL for connecting, for jobs and for messages.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold::{MigrationUrl, StoreUrl, UrlError};

use super::paths::last_file_for_job;
use super::{CONFIG_VAR, IMPLICIT_VAR, LOCAL, STORE_VAR};
use crate::output::exit::Failure;

/// URL parameters that name a file, where no descriptor explains them.
const FILE_PARAMS: &[&str] = &[
    "kubeconfig",
    "password_file",
    "sentinel_password_file",
    "socket",
    "ssl_ca_certs",
    "ssl_certfile",
    "ssl_keyfile",
    "sslcert",
    "sslkey",
    "sslrootcert",
    "tls_ca",
    "tls_cert",
    "tls_key",
];
/// Maximum of the URL parameters `connect_timeout` and `op_timeout`.
const TRY_MAX: Duration = Duration::from_secs(60);

/// The store that was chosen.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    pub(crate) url: StoreUrl,
    /// Secret: never shown.
    pub(crate) text: String,
    /// The name that it was chosen by, or a migration URL that has names instead of secrets.
    pub(crate) name: Option<String>,
    /// `LEASEHOLD_STORE` chose it: a job inherits the choice.
    pub(crate) from_variable: bool,
    /// Nothing chose it: it is this user's own file.
    pub(crate) is_implicit: bool,
}

impl Store {
    /// Refuses a store that nobody chose, for a `command` whose purpose is to coordinate several machines.
    pub(crate) fn refuse_implicit(&self, command: &str) -> Result<(), Failure> {
        if !self.is_implicit {
            return Ok(());
        }
        Err(Failure::config(format_args!(
            "`leasehold {command}` needs a store that all contenders share, and none was chosen; nothing was acquired. Give --store or {STORE_VAR} its URL, or use `--store {LOCAL}` if all contenders are this user's processes on this machine"
        )))
    }

    /// Refuses a store that would grant a name to every process that asks.
    pub(crate) fn refuse_memory(&self) -> Result<(), Failure> {
        if !is_in_memory(&self.url) {
            return Ok(());
        }
        Err(Failure::config(format_args!(
            "a memory:// store is private to this process, so it excludes nobody; nothing was acquired. Use a server, or `--store {LOCAL}` for this user's processes on this machine"
        )))
    }

    /// The variables to set or unset so that a child process finds this store, or none.
    pub(crate) fn variables(&self) -> Vec<(&'static str, Option<String>)> {
        let mut environment = vec![(IMPLICIT_VAR, self.for_job().filter(|_| self.is_implicit))];
        if self.name.is_some() && self.for_job() == self.name {
            environment.push((CONFIG_VAR, last_file_for_job()));
        }
        match self.for_job() {
            Some(store) => environment.push((STORE_VAR, Some(store))),
            // It names another store than the flag did: better none than the wrong one.
            None if !self.from_variable => environment.push((STORE_VAR, None)),
            None => {}
        }
        environment
    }

    /// What a job needs to find the same store again, wherever it changes its directory to; none
    /// where that would put a secret into its environment.
    pub(crate) fn for_job(&self) -> Option<String> {
        if !self.url.is_public() {
            return self.name.clone();
        }
        with_absolute_paths(&self.text)
    }

    /// How to refer to this store without a secret: by its name, or else by its URL.
    pub(crate) fn for_others(&self) -> Option<String> {
        self.name.clone().or_else(|| self.for_job())
    }

    /// The URL with another `min_epoch`; none if it would show a secret, or the store is a migration.
    pub(crate) fn with_min_epoch(&self, epoch: u64) -> Option<String> {
        let is_plain = self.url.is_public() && self.url.scheme() != "migrate";
        let text = with_absolute_paths(&self.text).filter(|_| is_plain)?;
        let (place, query) = text.split_once('?').unwrap_or((&text, ""));
        let others = query.split('&').filter(|param| !param.is_empty() && !param.starts_with("min_epoch="));
        Some(format!(
            "{place}?{}min_epoch={epoch}",
            others.flat_map(|param| [param, "&"]).collect::<String>()
        ))
    }

    /// Tells the user how to set `min_epoch`.
    pub(crate) fn min_epoch_advice(&self, epoch: u64) -> String {
        match (self.with_min_epoch(epoch), &self.name) {
            _ if self.url.scheme() == "migrate" => {
                format!("set min_epoch={epoch} in the URLs of both stores")
            }
            (_, Some(name)) => format!("set min_epoch={epoch} in the URL of the store {name:?}"),
            (Some(url), None) => format!("give clients this URL: {url}"),
            (None, None) => format!("set min_epoch={epoch} in the store's URL"),
        }
    }

    /// The URL to connect to. One try gets two fifths of `op_timeout`, which leaves time for a retry; never less than by
    /// default, and what the URL itself says stays.
    pub(crate) fn url_within(&self, op_timeout: Duration) -> StoreUrl {
        let mut url = self.url.clone();
        let one_try = (op_timeout / 5 * 2).min(TRY_MAX);
        let Some((connect, op)) = url.descriptor().and_then(|store| store.timeouts) else { return url };
        for (key, default) in [("connect_timeout", connect), ("op_timeout", op)] {
            if one_try > default {
                url = with_default(url, key, &format!("{}ms", one_try.as_millis()));
            }
        }
        url
    }

    /// The same store, whose file and tables are not created if they are missing.
    pub(crate) fn existing(self) -> Self {
        Store { url: with_default(self.url, "schema", "refuse"), ..self }
    }

    /// The same store without its recovery delay, for new random names: no forgotten lease can have them.
    #[cfg(feature = "conformance")]
    pub(crate) fn for_scratch_names(self) -> Self {
        Store { url: with_default(self.url, "recovery_delay", "0"), ..self }
    }
}

/// Sets a parameter, if the store knows it and the URL does not have it under any name.
fn with_default(url: StoreUrl, key: &str, value: &str) -> StoreUrl {
    let is_missing = url.descriptor().is_some_and(|store| {
        let sets_it = |name: &str| name == key || (store.alias_of)(name) == Some(key);
        store.params.contains(&key) && !url.params().iter().any(|(name, _)| sets_it(name))
    });
    if is_missing { url.with_param(key, value) } else { url }
}

/// The migration URL `url` with other texts for its stores.
pub(super) fn migration_text(url: &StoreUrl, from: &str, to: &str) -> String {
    let own = url.params().iter().filter(|(name, _)| !matches!(name.as_str(), "id" | "from" | "to"));
    let own: String =
        own.map(|(name, value)| format!("&{}={}", encoded(name.as_ref()), encoded(value.as_ref()))).collect();
    match url.param("id") {
        Some(id) => MigrationUrl::text(&(encoded(id.as_ref()) + &own), from, to),
        None => format!("migrate:?from={}&to={}{own}", encoded(from.as_ref()), encoded(to.as_ref())),
    }
}

/// Converts another client's connection string to a URL. A registered scheme is not converted.
pub(super) fn canonical(text: &str) -> Result<(String, StoreUrl), UrlError> {
    let registry = crate::context::registry::registry();
    Ok((registry.canonical(text)?, registry.parse(text)?))
}

/// The same URL, independent of the working directory.
fn with_absolute_paths(text: &str) -> Option<String> {
    with_paths_under(text, &std::env::current_dir().unwrap_or_default())
}

/// The URL of a configuration file in `dir`. One that is invalid or has no relative path stays as it was written.
pub(super) fn relative_to(text: String, dir: &Path) -> String {
    let moved = with_paths_under(&text, dir);
    moved.filter(|moved| Some(moved) != with_paths_under(&text, Path::new("")).as_ref()).unwrap_or(text)
}

/// The same URL, with its relative paths starting at `dir`.
fn with_paths_under(text: &str, dir: &Path) -> Option<String> {
    let under = |path: &Path| match dir.join(path) {
        joined if joined.is_absolute() => encoded(std::path::absolute(&joined).unwrap_or(joined).as_os_str()),
        relative => encoded(relative.as_os_str()),
    };
    let (text, url) = canonical(text).ok()?;
    let mut out = match url.scheme() {
        "migrate" => {
            let [from, to] = ["from", "to"].map(|key| match url.param(key)? {
                name if !name.contains([':', '=']) => Some(name.to_owned()),
                inner => with_paths_under(inner, dir),
            });
            return Some(migration_text(&url, &from?, &to?));
        }
        scheme if url.names_file() => {
            // SQLite refuses its word for memory only at the start of a path.
            let is_file = |path: &PathBuf| path.is_absolute() || !path.to_string_lossy().contains(":memory:");
            format!("{scheme}://{}", under(&url.file_path().ok().filter(is_file)?))
        }
        _ => text.split('?').next()?.to_owned(),
    };
    let described = |name: &str| url.descriptor()?.parameter(name);
    let is_path = |name: &str| described(name).map_or_else(|| FILE_PARAMS.contains(&name), |it| it.is_path);
    for (i, (name, value)) in url.params().iter().enumerate() {
        let value = match name.as_str() {
            "node" => encoded(with_paths_under(value, dir)?.as_ref()),
            // Not every value is a file: `sslrootcert=system`.
            name if is_path(name) && !matches!(value.as_str(), "" | "system") => under(Path::new(value)),
            _ => encoded(value.as_ref()),
        };
        out += &format!("{}{name}={value}", if i == 0 { '?' } else { '&' });
    }
    Some(out)
}

/// Whether the store, or one of those that it consists of, exists only in this process.
fn is_in_memory(url: &StoreUrl) -> bool {
    let mut inner = url.params().iter().filter(|(name, _)| matches!(name.as_str(), "node" | "from" | "to"));
    url.scheme().split('+').next() == Some("memory")
        || inner.any(|(_, text)| canonical(text).is_ok_and(|(_, url)| is_in_memory(&url)))
}

/// The URL of a file. A path that is no UTF-8 cannot be named by a URL that passes through the environment, and gives a
/// URL that is refused.
pub(super) fn sqlite_url(path: &Path) -> String {
    format!("sqlite://{}", encoded(path.as_os_str()))
}

/// Percent-encodes a path, or the value of a parameter.
fn encoded(text: &OsStr) -> String {
    let mut out = String::new();
    for &b in text.as_encoded_bytes() {
        if b.is_ascii_alphanumeric() || b"/._-~+,=@:".contains(&b) {
            out.push(char::from(b));
        } else {
            out.push_str(&format!("%{b:02X}"));
        }
    }
    out
}

#[cfg(all(test, feature = "postgres", feature = "zk"))]
mod tests {
    use super::*;

    #[test]
    fn no_default_is_added_beside_another_clients_name_for_it() {
        for (text, is_added) in [
            ("zk://h?sessionTimeout=7", true),
            ("zk://h?timeout=7", false),
            ("postgres://u@h/d?loginTimeout=7", false),
        ] {
            let url = with_default(text.parse().expect(text), "connect_timeout", "12s");
            assert_eq!(url.param("connect_timeout").is_some(), is_added, "{text}");
        }
    }
}
