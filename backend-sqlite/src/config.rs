//! What a connection needs to know: the path, and how careful to be.

use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_backend_common::{ConfigError, Param, Params, timeout};

use crate::SCHEME;

/// How to open the file. Made by [`SqliteConfig::new`] or [`SqliteConfig::from_params`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SqliteConfig {
    /// The database file. It may hold other tables: leasehold's begin with `leasehold_`. A relative path
    /// counts from the current directory at the time of connecting.
    pub path: PathBuf,
    /// How long a call waits for other writers; an acquire or a renewal waits at most four fifths of its ttl.
    /// Keep it shorter than the client's operation timeout, so that the caller gets "busy" instead of a
    /// timeout, whose outcome is unknown. Default 4 s.
    pub busy_timeout: Duration,
    /// Whether tables may be created or migrated. Default: they may.
    pub schema: SchemaMode,
    /// Accepts file systems whose locks and shared memory are not known to work. **This voids every
    /// guarantee**: on a network file system two machines may hold one lease. Default: no.
    pub allow_network_fs: bool,
    /// Overrides the detected file system type, for tests.
    #[doc(hidden)]
    pub fs_magic: Option<u64>,
    /// Bounds the database's size, for tests of a full disk.
    #[doc(hidden)]
    pub max_pages: Option<u32>,
}

/// What to do about missing or old tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SchemaMode {
    /// Create and migrate them, and create the file and its directory too.
    #[default]
    Auto,
    /// Fail; an operator creates them with `leasehold init`.
    Refuse,
}

/// What the store knows.
const PARAMS: Params = Params::new(SCHEME, SqliteConfig::PARAMS);

impl SqliteConfig {
    /// Default of [`SqliteConfig::busy_timeout`].
    pub const BUSY_TIMEOUT: Duration = Duration::from_secs(4);
    /// Maximum busy timeout: beyond it, a caller should retry instead.
    pub const BUSY_TIMEOUT_MAX: Duration = timeout::MAX;
    /// The parameters that [`SqliteConfig::from_params`] knows.
    pub const PARAMS: &'static [&'static str] =
        &["schema", "busy_timeout", "allow_network_fs", "synchronous"];

    /// The defaults for the file at `path`.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        SqliteConfig {
            path: path.into(),
            busy_timeout: Self::BUSY_TIMEOUT,
            schema: SchemaMode::Auto,
            allow_network_fs: false,
            fs_magic: None,
            max_pages: None,
        }
    }

    /// Builds the configuration from a URL's path and parameters.
    ///
    /// | parameter | values | default |
    /// |---|---|---|
    /// | `schema` | `auto`, `refuse` | `auto` |
    /// | `busy_timeout` | `5s`, `250ms`, or milliseconds | `4s` |
    /// | `allow_network_fs` | `0`, `1` | `0` |
    /// | `synchronous` | `full` | `full` |
    ///
    /// # Errors
    /// [`ConfigError`] for an unknown parameter, a value out of range, or a path that cannot be used.
    pub fn from_params<K: AsRef<str>, V: AsRef<str>>(
        path: impl Into<PathBuf>,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, ConfigError> {
        let mut config = SqliteConfig::new(path);
        for param in PARAMS.read(params) {
            config.set(&param?)?;
        }
        config.validate()?;
        Ok(config)
    }

    fn set<V: AsRef<str>>(&mut self, param: &Param<V>) -> Result<(), ConfigError> {
        match param.name() {
            "schema" => {
                let words = [("auto", SchemaMode::Auto), ("refuse", SchemaMode::Refuse)];
                self.schema = param.choice(&words, "auto or refuse")?;
            }
            "busy_timeout" => self.busy_timeout = param.time()?,
            "allow_network_fs" => self.allow_network_fs = param.flag()?,
            "synchronous" => {
                if !param.value().eq_ignore_ascii_case("full") {
                    return Err(
                        param.bad("full, since a token lost in a power failure could be granted twice")
                    );
                }
            }
            _ => return Err(param.unknown()),
        }
        Ok(())
    }

    /// Validates the configuration without any I/O.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub fn validate(&self) -> Result<(), ConfigError> {
        let why = match self.path.to_str() {
            None => "a path that is not UTF-8 cannot name a lease database: give the path of a file",
            Some(path) if path.starts_with(":memory:") || path.starts_with("file::memory:") => {
                "a SQLite database in memory is neither shared nor persistent: use memory:// for leases \
                 inside one process, or give the path of a file"
            }
            Some("") => "an empty path cannot name a lease database: give the path of a file",
            Some(path) if path.contains('\0') => {
                "a path with a NUL byte cannot name a lease database: give the path of a file"
            }
            Some(path) if path.ends_with('/') || Path::new(path).file_name().is_none() => {
                "a directory cannot be a lease database: give the path of a file"
            }
            Some(_) if self.busy_timeout.is_zero() || self.busy_timeout > Self::BUSY_TIMEOUT_MAX => {
                return Err(PARAMS.bad_value("busy_timeout", "a time longer than zero and at most 60s"));
            }
            Some(_) => return Ok(()),
        };
        Err(PARAMS.place(why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(params: &[(&str, &str)]) -> Result<SqliteConfig, ConfigError> {
        SqliteConfig::from_params("/tmp/x.db", params.iter().copied())
    }

    #[test]
    fn params_are_read() {
        let config = parse(&[
            ("schema", "refuse"),
            ("busy_timeout", "250ms"),
            ("allow_network_fs", "1"),
            ("synchronous", "FULL"),
        ])
        .expect("legal");
        assert_eq!(config.schema, SchemaMode::Refuse);
        assert_eq!(config.busy_timeout, Duration::from_millis(250));
        assert!(config.allow_network_fs);
        assert_eq!(parse(&[("busy_timeout", "2s")]).expect("legal").busy_timeout, Duration::from_secs(2));
        assert_eq!(parse(&[("busy_timeout", "90")]).expect("legal").busy_timeout, Duration::from_millis(90));
    }

    #[test]
    fn typing_errors_are_named() {
        for (typed, meant) in [
            ("bsuy_timeout", Some("busy_timeout")),
            ("shema", Some("schema")),
            ("allow_networkfs", Some("allow_network_fs")),
            ("colour", None),
            ("", None),
        ] {
            let error = parse(&[(typed, "1")]).expect_err("unknown");
            assert!(
                matches!(error, ConfigError::UnknownParam { suggestion, .. } if suggestion == meant),
                "{typed}: {error:?}"
            );
        }
    }

    #[test]
    fn every_declared_parameter_is_read() {
        for name in SqliteConfig::PARAMS {
            let result = parse(&[(name, "1")]);
            assert!(!matches!(result, Err(ConfigError::UnknownParam { .. })), "{name}");
        }
    }

    #[test]
    fn bad_values_and_paths_are_refused() {
        for (name, value) in [
            ("schema", "no"),
            ("busy_timeout", "soon"),
            ("busy_timeout", "0"),
            ("busy_timeout", "-5s"),
            ("busy_timeout", "61s"),
            ("busy_timeout", "99999999999999999999s"),
            ("allow_network_fs", "yes please"),
            ("synchronous", "normal"),
        ] {
            assert!(matches!(parse(&[(name, value)]), Err(ConfigError::BadValue { .. })), "{name}={value}");
        }
        for path in ["", "/", "dir/", "..", "a\0b"] {
            let refused = SqliteConfig::new(path).validate();
            assert!(matches!(refused, Err(ConfigError::Place { .. })), "{path:?}");
        }
        for path in [":memory:", "file::memory:?cache=shared"] {
            let refused = SqliteConfig::new(path).validate();
            let error = refused.expect_err("in memory");
            assert!(error.to_string().contains("memory://"), "{path:?}: {error}");
        }
    }
}
