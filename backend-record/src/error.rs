//! The error of one request to a store.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use leasehold_core::{BackendError, Effect, ErrorKind};

/// A failed request. `?` converts any error to one of kind `Unavailable` whose effect is unknown, which is always safe.
///
/// The message is shown to users, so it must not contain a password or a record.
#[derive(Clone)]
pub struct StoreError {
    kind: ErrorKind,
    effect: Effect,
    message: String,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

impl StoreError {
    /// The request may have been applied, or may still be. Its connection is discarded.
    pub fn unknown(kind: ErrorKind, message: impl Into<String>) -> Self {
        StoreError { kind, effect: Effect::Unknown, message: message.into(), source: None }
    }

    /// The request was not applied and never will be, for example because a permission is missing. Its connection is kept,
    /// unless `kind` is `Unavailable`.
    pub fn refused(kind: ErrorKind, message: impl Into<String>) -> Self {
        StoreError { effect: Effect::None, ..Self::unknown(kind, message) }
    }

    pub(crate) fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(crate) fn is_refusal(&self) -> bool {
        self.effect == Effect::None
    }

    /// This error as the cause of a request that was not sent.
    pub(crate) fn unsent(self) -> Self {
        StoreError { effect: Effect::None, ..self }
    }

    /// `effect` is that of the whole call, which may have written before this request.
    pub(crate) fn of_call(self, store: &'static str, op: &'static str, effect: Effect) -> BackendError {
        let error = BackendError::new(self.kind, effect, store, op, self.message);
        match self.source {
            Some(source) => error.with_source(source),
            None => error,
        }
    }
}

impl<E: Error + Send + Sync + 'static> From<E> for StoreError {
    fn from(error: E) -> Self {
        let unknown = Self::unknown(ErrorKind::Unavailable, error.to_string());
        StoreError { source: Some(Arc::new(error)), ..unknown }
    }
}

impl fmt::Debug for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.message)
    }
}
