//! Parameters of store URLs: which exist, and what their values mean.

use std::fmt;
use std::io;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use leasehold_core::LeaseName;

use crate::file::{PASSWORD_BYTES_MAX, PEM_BYTES_MAX, read_limited};
use crate::{ConfigError, Secret, did_you_mean, timeout};

/// The parameters that one store knows. A constant of the backend's crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Params {
    store: &'static str,
    known: &'static [&'static str],
}

/// One URL parameter with a known name and a value that is not parsed yet. `Debug` does not show the value,
/// which may be a secret.
pub struct Param<V> {
    params: Params,
    name: &'static str,
    value: V,
}

/// How a time is written.
const TIME: &str = "a time such as 5s, 250ms, or milliseconds";
const AMBIGUOUS_TIME: &str = "a time such as 5m for minutes; the unit M is ambiguous (minutes or months)";

impl Params {
    /// The parameters `known` of the store whose profile name is `store`.
    pub const fn new(store: &'static str, known: &'static [&'static str]) -> Self {
        Params { store, known }
    }

    /// The store's name.
    pub const fn store(&self) -> &'static str {
        self.store
    }

    /// The names of the parameters.
    pub const fn known(&self) -> &'static [&'static str] {
        self.known
    }

    /// Looks up each name. Yields one item per pair, in order.
    ///
    /// # Errors
    /// [`ConfigError::UnknownParam`] in place of a pair whose name does not exist.
    pub fn read<K: AsRef<str>, V: AsRef<str>>(
        self,
        params: impl IntoIterator<Item = (K, V)>,
    ) -> impl Iterator<Item = Result<Param<V>, ConfigError>> {
        params.into_iter().map(move |(name, value)| {
            let name = name.as_ref();
            match self.known.iter().find(|known| **known == name) {
                Some(name) => Ok(self.param(name, value)),
                None => Err(self.unknown(name)),
            }
        })
    }

    pub(crate) fn param<V>(self, name: &'static str, value: V) -> Param<V> {
        Param { params: self, name, value }
    }

    pub(crate) fn unknown(self, name: &str) -> ConfigError {
        ConfigError::UnknownParam {
            store: self.store,
            suggestion: did_you_mean(name, self.known.iter().copied()),
            known: self.known,
        }
    }

    /// The value of `name` is not one of `expected`, which completes "expected …".
    pub const fn bad_value(&self, name: &'static str, expected: &'static str) -> ConfigError {
        ConfigError::BadValue { store: self.store, name, expected }
    }

    /// Two settings contradict each other, or one needs another. `why` says what to do.
    pub const fn contradiction(&self, why: &'static str) -> ConfigError {
        ConfigError::Contradiction { store: self.store, why }
    }

    /// The URL gives `setting` two different values.
    pub const fn conflict(&self, setting: &'static str) -> ConfigError {
        ConfigError::Conflict { store: self.store, setting }
    }

    /// The location is invalid for this kind of store. `why` says what to do.
    pub const fn place(&self, why: &'static str) -> ConfigError {
        ConfigError::Place { store: self.store, why }
    }

    /// Rejects a timeout outside [`timeout::MIN`] to [`timeout::MAX`].
    ///
    /// # Errors
    /// [`ConfigError::BadValue`].
    pub fn check_timeout(&self, name: &'static str, value: Duration) -> Result<(), ConfigError> {
        if (timeout::MIN..=timeout::MAX).contains(&value) {
            return Ok(());
        }
        Err(self.bad_value(name, "a time from 10ms to 60s"))
    }

    /// As [`Params::check_timeout`], for `connect_timeout` and `op_timeout`.
    pub fn check_timeouts(&self, connect: Duration, op: Duration) -> Result<(), ConfigError> {
        self.check_timeout("connect_timeout", connect).and(self.check_timeout("op_timeout", op))
    }

    /// Rejects a list of hosts that is empty, is longer than `max` or has an empty name. `why` says what to write.
    pub fn check_hosts<'a>(
        &self,
        mut hosts: impl ExactSizeIterator<Item = &'a str>,
        max: usize,
        why: &'static str,
    ) -> Result<(), ConfigError> {
        if !(1..=max).contains(&hosts.len()) || hosts.any(str::is_empty) {
            return Err(self.place(why));
        }
        Ok(())
    }

    /// Reads the file that `name` names, up to 4 MiB, without a byte order mark.
    ///
    /// # Errors
    /// [`ConfigError::BadFile`], [`ConfigError::FileTooLarge`].
    pub fn read_file(&self, name: &'static str, path: &Path) -> Result<Vec<u8>, ConfigError> {
        self.read_at_most(name, path, PEM_BYTES_MAX)
    }

    fn read_at_most(&self, name: &'static str, path: &Path, bytes_max: u64) -> Result<Vec<u8>, ConfigError> {
        std::fs::File::open(path).and_then(|file| read_limited(file, bytes_max)).map_err(|e| match e.kind() {
            io::ErrorKind::FileTooLarge => ConfigError::FileTooLarge { store: self.store, name, bytes_max },
            kind => ConfigError::BadFile { store: self.store, name, kind },
        })
    }
}

impl<V: AsRef<str>> Param<V> {
    /// The parameter's name, one of [`Params::known`].
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The value as it was given. It may be a secret.
    pub fn value(&self) -> &str {
        self.value.as_ref()
    }

    /// The parameters that this one belongs to.
    pub fn params(&self) -> &Params {
        &self.params
    }

    /// The value is not one of `expected`, which completes "expected …".
    pub fn bad(&self, expected: &'static str) -> ConfigError {
        self.params.bad_value(self.name, expected)
    }

    /// The error for a name that the backend declared and does not read.
    pub fn unknown(&self) -> ConfigError {
        self.params.unknown(self.name)
    }

    /// `5s`, `250ms`, `2m`, `1h`, or a bare number of milliseconds. Units may be upper case, except for `M`.
    ///
    /// # Errors
    /// [`ConfigError::BadValue`].
    pub fn time(&self) -> Result<Duration, ConfigError> {
        if self.value().ends_with('M') {
            return Err(self.bad(AMBIGUOUS_TIME));
        }
        time(self.value()).ok_or_else(|| self.bad(TIME))
    }

    /// `1`, `true` or `yes`, or `0`, `false` or `no`, in any case.
    ///
    /// # Errors
    /// [`ConfigError::BadValue`].
    pub fn flag(&self) -> Result<bool, ConfigError> {
        boolean(self.value()).ok_or_else(|| self.bad("true or false, 0 or 1, yes or no"))
    }

    /// A number, or another value that is read by its `FromStr`; `expected` completes "expected …".
    ///
    /// # Errors
    /// [`ConfigError::BadValue`].
    pub fn number<T: FromStr>(&self, expected: &'static str) -> Result<T, ConfigError> {
        self.value().parse().map_err(|_| self.bad(expected))
    }

    /// One of a few words; `expected` names them.
    ///
    /// # Errors
    /// [`ConfigError::BadValue`].
    pub fn choice<T: Copy>(&self, words: &[(&str, T)], expected: &'static str) -> Result<T, ConfigError> {
        let found = words.iter().find(|(word, _)| *word == self.value());
        found.map(|(_, meaning)| *meaning).ok_or_else(|| self.bad(expected))
    }

    /// A namespace: a legal lease name of at most `bytes_max` bytes; `expected` completes "expected …".
    ///
    /// # Errors
    /// [`ConfigError::BadValue`].
    pub fn namespace(&self, bytes_max: usize, expected: &'static str) -> Result<LeaseName, ConfigError> {
        let name = LeaseName::new(self.value()).ok().filter(|name| name.as_str().len() <= bytes_max);
        name.ok_or_else(|| self.bad(expected))
    }

    /// The first line of the file that the value names. The file has at most 64 KiB.
    ///
    /// # Errors
    /// [`ConfigError::BadFile`], [`ConfigError::FileTooLarge`], or [`ConfigError::BadValue`] where the line is empty or no UTF-8.
    pub fn password_file(&self) -> Result<Secret, ConfigError> {
        let path = Path::new(self.value());
        Secret::first_line(self.params.read_at_most(self.name, path, PASSWORD_BYTES_MAX)?)
            .map(|secret| secret.following(path))
            .ok_or_else(|| self.bad("a UTF-8 file whose first line is the password"))
    }
}

impl<V> fmt::Debug for Param<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Param").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The value of a boolean parameter: see [`Param::flag`].
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" => Some(true),
        "0" | "false" | "no" => Some(false),
        _ => None,
    }
}

/// The milliseconds in a unit of time, in any case. `M` is none: it may mean months.
pub(crate) fn unit_millis(unit: &str) -> Option<u32> {
    match unit.to_ascii_lowercase().as_str() {
        "" | "ms" => Some(1),
        "s" => Some(1_000),
        "m" if unit != "M" => Some(60_000),
        "h" => Some(3_600_000),
        _ => None,
    }
}

fn time(text: &str) -> Option<Duration> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit_ms = unit_millis(&text[digits.len()..])?;
    // `parse` would take a sign.
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse::<u64>().ok()?.checked_mul(unit_ms.into()).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARAMS: Params = Params::new("test", &["op_timeout", "flag", "db", "file", "namespace"]);

    fn param<'a>(name: &'a str, value: &'a str) -> Param<&'a str> {
        PARAMS.read([(name, value)]).next().expect("one").expect("known")
    }

    #[test]
    fn times_have_units_and_no_sign() {
        for (text, ms) in [("5s", 5_000), ("250ms", 250), ("2m", 120_000), ("90", 90), ("0", 0)] {
            assert_eq!(param("op_timeout", text).time(), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "ms", "soon", "-5s", "+5", "1.5s", "99999999999999999999s", "5 s", "1d"] {
            assert_eq!(param("op_timeout", text).time(), Err(PARAMS.bad_value("op_timeout", TIME)), "{text}");
        }
    }

    #[test]
    fn upper_case_units_are_read_except_for_m() {
        assert_eq!(param("op_timeout", "30S").time(), Ok(Duration::from_secs(30)));
        assert_eq!(param("op_timeout", "1H").time(), Ok(Duration::from_secs(3_600)));
        assert_eq!(param("op_timeout", "5M").time(), Err(PARAMS.bad_value("op_timeout", AMBIGUOUS_TIME)));
    }

    #[test]
    fn endless_files_are_refused() {
        let error = param("file", "/dev/zero").password_file().expect_err("too large");
        assert!(error.to_string().contains("limit of 64 KiB"), "{error}");
        let error = PARAMS.read_file("file", Path::new("/dev/zero")).expect_err("too large");
        assert!(error.to_string().contains("limit of 4096 KiB"), "{error}");
    }

    #[test]
    fn values_are_read_and_refused() {
        assert_eq!((param("flag", "1").flag(), param("flag", "false").flag()), (Ok(true), Ok(false)));
        assert!(param("flag", "yes please").flag().is_err());
        assert_eq!(param("db", "3").number::<u32>("a number"), Ok(3));
        assert!(param("db", "-1").number::<u32>("a number").is_err());
        assert_eq!(param("db", "b").choice(&[("a", 1), ("b", 2)], "a or b"), Ok(2));
        assert!(param("db", "B").choice(&[("a", 1), ("b", 2)], "a or b").is_err());
        assert_eq!(param("namespace", "a/b").namespace(3, "x").expect("legal").as_str(), "a/b");
        for bad in ["", "a\nb", "abcd"] {
            assert!(param("namespace", bad).namespace(3, "x").is_err(), "{bad:?}");
        }
        assert_eq!(PARAMS.check_timeout("op_timeout", timeout::MAX), Ok(()));
        assert!(PARAMS.check_timeout("op_timeout", timeout::MAX + Duration::from_millis(1)).is_err());
        assert!(PARAMS.check_timeout("op_timeout", Duration::ZERO).is_err());
    }

    #[test]
    fn an_unknown_name_is_refused_with_a_suggestion_and_never_repeated() {
        let error = PARAMS.read([("op_timout", "hunter2")]).next().expect("one").expect_err("unknown");
        assert!(
            matches!(error, ConfigError::UnknownParam { suggestion: Some("op_timeout"), .. }),
            "{error:?}"
        );
        let error = PARAMS.read([("hunter2", "x")]).next().expect("one").expect_err("unknown");
        assert!(!format!("{error:?} {error}").contains("hunter2"), "{error:?}");
        assert!(!format!("{:?}", param("db", "hunter2")).contains("hunter2"));
        assert!(!param("db", "hunter2").bad("a number").to_string().contains("hunter2"));
    }

    #[test]
    fn a_password_is_the_first_line_of_its_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &[u8]| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).expect("written");
            path.to_str().expect("UTF-8").to_owned()
        };
        for text in
            [&b"hunter2\n"[..], b"hunter2\r\nmore", b"hunter2", b"hunter2\r", b"\xef\xbb\xbfhunter2\n"]
        {
            let path = write("good", text);
            assert_eq!(param("file", &path).password_file().expect("read").expose(), "hunter2");
        }
        for text in [&b""[..], b"\nhunter2", b"\xff\n"] {
            let path = write("bad", text);
            let error = param("file", &path).password_file().expect_err("no password");
            assert!(matches!(error, ConfigError::BadValue { name: "file", .. }), "{error:?}");
        }
        let error = param("file", "/nowhere/at/all").password_file().expect_err("no file");
        assert!(matches!(error, ConfigError::BadFile { name: "file", .. }), "{error:?}");
    }
}
