//! A text that is never shown.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use leasehold_core::BackendError;
use secrecy::{ExposeSecret, SecretString};

use crate::file::{PASSWORD_BYTES_MAX, read_limited};

/// A password or another secret: neither printed nor compared (I12).
///
/// Clones share the text. Its memory is overwritten when the last clone is dropped.
#[derive(Clone)]
pub struct Secret {
    text: Arc<SecretString>,
    file: Option<Arc<Source>>,
}

/// The file that a secret came from.
struct Source {
    path: PathBuf,
    /// What it has held since, the latest first.
    rotated: Mutex<Vec<Secret>>,
}

/// Rotated passwords that are kept out of errors. An open connection may have logged in with an earlier one.
const ROTATED_MAX: usize = 16;

impl Source {
    fn rotated(&self) -> MutexGuard<'_, Vec<Secret>> {
        self.rotated.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Secret {
    /// Keeps `text`.
    pub fn new(text: impl Into<String>) -> Self {
        Secret { text: Arc::new(SecretString::from(text.into())), file: None }
    }

    /// The first line of a file's contents, unless it is empty.
    pub(crate) fn first_line(contents: Vec<u8>) -> Option<Self> {
        let text = SecretString::from(String::from_utf8(contents).ok()?);
        text.expose_secret().split(['\n', '\r']).next().filter(|line| !line.is_empty()).map(Secret::new)
    }

    /// Makes [`Secret::current`] read `path`.
    pub(crate) fn following(self, path: &Path) -> Self {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Secret { file: Some(Arc::new(Source { path, rotated: Mutex::default() })), ..self }
    }

    pub(crate) fn path(&self) -> Option<&Path> {
        self.file.as_ref().map(|file| &*file.path)
    }

    /// The secret to log in with now. One from `password_file` is read again; while that file is missing or empty, or if
    /// it is a pipe, the last password read stays in use.
    #[must_use]
    pub fn current(&self) -> Self {
        let Some(file) = &self.file else { return self.clone() };
        let contents = if file.path.is_file() {
            std::fs::File::open(&file.path).and_then(|open| read_limited(open, PASSWORD_BYTES_MAX)).ok()
        } else {
            None
        };
        let mut rotated = file.rotated();
        if let Some(read) = contents.and_then(Secret::first_line) {
            rotated.retain(|known| known.expose() != read.expose());
            rotated.insert(0, read);
            rotated.truncate(ROTATED_MAX);
        }
        rotated.first().unwrap_or(self).clone()
    }

    /// The text, for authentication only. Keep it out of errors, logs and `Debug` output.
    pub fn expose(&self) -> &str {
        self.text.expose_secret()
    }
}

/// Redacts a secret from errors, and from results that may hold one.
///
/// A server may echo whatever it was sent, so every error that contains server text goes through this trait.
/// Apply it in the outermost layer of a backend, after all code that reads the error's source.
pub trait WithoutSecret {
    /// Removes `secret` from the message and the sources. Kind, effect, operation and name are kept.
    ///
    /// A secret that the server truncated cannot be recognised, so responses to a login are never shown.
    #[must_use]
    fn without_secret(self, secret: Option<&Secret>) -> Self;
}

impl WithoutSecret for BackendError {
    fn without_secret(self, secret: Option<&Secret>) -> Self {
        let Some(secret) = secret else { return self };
        let rotated = secret.file.as_ref().map(|file| file.rotated().clone()).unwrap_or_default();
        rotated.iter().chain([secret]).map(Secret::expose).fold(self, without)
    }
}

fn without(error: BackendError, text: &str) -> BackendError {
    if text.is_empty() {
        return error;
    }
    let in_sources = is_in_sources(&error, text);
    // The message may repeat a part of what a source has whole.
    let part: String = if in_sources { text.chars().take(PART).collect() } else { text.to_owned() };
    let message = match shows(error.message(), &part) {
        true => "the server's answer repeats the password, so it is not shown",
        false if in_sources => error.message(),
        false => return error,
    };
    let clean = BackendError::new(error.kind(), error.effect(), error.backend(), error.op(), message);
    let clean = if error.is_refused_connection() { clean.with_refused_connection() } else { clean };
    match error.name() {
        Some(name) => clean.with_name(name),
        None => clean,
    }
}

impl<T> WithoutSecret for Result<T, BackendError> {
    fn without_secret(self, secret: Option<&Secret>) -> Self {
        self.map_err(|error| error.without_secret(secret))
    }
}

/// How many characters of a secret are taken for a piece of it that was cut off.
const PART: usize = 3;

/// Whether `text` has `secret` in it, as it is or as `Debug` escapes it.
fn shows(text: &str, secret: &str) -> bool {
    text.contains(secret) || text.contains(&secret.escape_debug().to_string())
}

fn is_in_sources(error: &BackendError, secret: &str) -> bool {
    let first = std::error::Error::source(error);
    std::iter::successors(first, |source| source.source())
        .any(|source| shows(&source.to_string(), secret) || shows(&format!("{source:?}"), secret))
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::{BackendError, Effect, ErrorKind};

    use super::{Secret, WithoutSecret};

    #[test]
    fn a_secret_is_never_printed() {
        let secret = Secret::new("hunter2");
        assert_eq!(secret.clone().expose(), "hunter2");
        assert_eq!(format!("{secret:?} {:#?}", Some(secret.clone())), "*** Some(\n    ***,\n)");
    }

    #[test]
    fn a_rotated_password_is_used_and_hidden() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let secret = Secret::new("first").following(file.path());
        for (written, used) in [("", "first"), ("second\n", "second"), ("third", "third"), ("", "third")] {
            std::fs::write(&file, written).expect("own file");
            assert_eq!(secret.current().expose(), used);
        }
        drop(file);
        assert_eq!(secret.current().expose(), "third");
        for password in ["first", "second", "third"] {
            assert!(!error(password).without_secret(Some(&secret)).to_string().contains(password));
        }
    }

    fn error(message: &str) -> BackendError {
        BackendError::new(ErrorKind::Unavailable, Effect::Unknown, "test", "acquire", message)
    }

    fn caused(message: &str, cause: &str) -> BackendError {
        error(message).with_source(std::io::Error::other(cause.to_owned()))
    }

    #[test]
    fn an_error_that_repeats_the_secret_loses_what_repeats_it() {
        let secret = Secret::new("pass\"w\u{f6}rd\\");
        let told = format!("unknown command with args {}", secret.expose());
        let escaped = format!("unknown command with args {:?}", secret.expose());
        for (repeating, message) in [
            (error(&told), "not shown"),
            (error(&escaped), "not shown"),
            (caused("the disk is full", &told), "the disk is full"),
            (caused("it said: args pass\"w", &told), "not shown"),
        ] {
            let name = "n".parse().expect("legal");
            let clean = repeating.with_name(&name).without_secret(Some(&secret));
            assert_eq!((clean.kind(), clean.effect()), (ErrorKind::Unavailable, Effect::Unknown));
            assert_eq!((clean.op(), clean.name()), ("acquire", Some(&name)));
            assert!(clean.message().contains(message), "{clean}");
            assert!(!format!("{clean} {clean:?} {clean:#?}").contains("pass\"w"), "{clean}");
            assert!(std::error::Error::source(&clean).is_none());
        }
    }

    #[test]
    fn other_errors_and_answers_stay_as_they_are() {
        let secret = Secret::new("hunter2");
        for secret in [Some(&secret), Some(&Secret::new("")), None] {
            let kept = caused("the disk is full", "full").without_secret(secret);
            assert!(kept.message().contains("disk") && std::error::Error::source(&kept).is_some());
        }
        let answers = [Ok(7), Err(error("args hunter2"))].map(|answer| answer.without_secret(Some(&secret)));
        assert!(matches!(&answers, [Ok(7), Err(e)] if !e.message().contains("hunter2")), "{answers:?}");
    }
}
