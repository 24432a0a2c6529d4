//! What is wrong with a configuration.

use std::io;

use leasehold_core::{BackendError, Effect, ErrorKind};

/// An invalid configuration. No connection was made and no lease was touched. Messages omit parameter values,
/// since one may be part of a password.
///
/// `?` converts it to a [`BackendError`] of kind [`ErrorKind::ConfigInvalid`] and [`Effect::None`].
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// An unknown parameter. It is rejected so that a typo cannot disable a safety setting.
    #[error("the store URL has a parameter that {store} stores do not know{}: they know {}",
        .suggestion.map_or_else(String::new, |word| format!(" (did you mean {word:?}?)")), .known.join(", "))]
    UnknownParam {
        /// The store's name.
        store: &'static str,
        /// The closest known parameter, if any.
        suggestion: Option<&'static str>,
        /// The parameters that exist.
        known: &'static [&'static str],
    },
    /// A parameter with an invalid value.
    #[error("invalid value for {name}: expected {expected}")]
    BadValue {
        /// The store's name.
        store: &'static str,
        /// The parameter's name.
        name: &'static str,
        /// The values that it accepts.
        expected: &'static str,
    },
    /// Two settings that contradict each other, or one that needs another.
    #[error("{why}")]
    Contradiction {
        /// The store's name.
        store: &'static str,
        /// What is wrong, and what to do.
        why: &'static str,
    },
    /// One setting with two different values.
    #[error("the store URL gives {setting} two different values, possibly under two names: keep one")]
    Conflict {
        /// The store's name.
        store: &'static str,
        /// The store's own name for the setting.
        setting: &'static str,
    },
    /// TLS settings for a connection without TLS.
    #[error(
        "TLS parameters were given for a connection without TLS: to use TLS, begin the URL with {scheme}"
    )]
    PlainWithTls {
        /// The store's name.
        store: &'static str,
        /// What the URL of an encrypted connection begins with.
        scheme: &'static str,
    },
    /// An invalid location for this kind of store.
    #[error("{why}")]
    Place {
        /// The store's name.
        store: &'static str,
        /// What is wrong, and what to do.
        why: &'static str,
    },
    /// A file that cannot be read.
    #[error("the file given in {name} cannot be read: {kind}")]
    BadFile {
        /// The store's name.
        store: &'static str,
        /// The parameter's name.
        name: &'static str,
        /// Why it cannot be read.
        kind: io::ErrorKind,
    },
    /// A file that is too large to be a password, a key or a list of certificates.
    #[error("the file given in {name} is larger than the limit of {} KiB: check the path", .bytes_max / 1024)]
    FileTooLarge {
        /// The store's name.
        store: &'static str,
        /// The parameter's name.
        name: &'static str,
        /// The limit.
        bytes_max: u64,
    },
    /// The program gives rustls no crypto provider, or has installed one that supports no version of TLS.
    #[error(
        "rustls has no usable crypto provider: enable its feature aws-lc-rs or ring, or pass a provider that supports TLS 1.2 or 1.3 to CryptoProvider::install_default before connecting"
    )]
    CryptoProvider {
        /// The store's name.
        store: &'static str,
    },
}

leasehold_core::debug_as_display!(ConfigError);

impl ConfigError {
    /// The store's name.
    pub fn store(&self) -> &'static str {
        match self {
            ConfigError::UnknownParam { store, .. }
            | ConfigError::BadValue { store, .. }
            | ConfigError::Contradiction { store, .. }
            | ConfigError::Conflict { store, .. }
            | ConfigError::PlainWithTls { store, .. }
            | ConfigError::Place { store, .. }
            | ConfigError::FileTooLarge { store, .. }
            | ConfigError::CryptoProvider { store }
            | ConfigError::BadFile { store, .. } => store,
        }
    }
}

impl From<ConfigError> for leasehold_core::Error {
    fn from(error: ConfigError) -> Self {
        BackendError::from(error).into()
    }
}

impl From<ConfigError> for BackendError {
    fn from(error: ConfigError) -> BackendError {
        // why: refused before anything was connected to.
        BackendError::new(ErrorKind::ConfigInvalid, Effect::None, error.store(), "connect", error.to_string())
            .with_source(error)
    }
}
