//! The error of one request to a store.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::call::Unserved;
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
    cause: Option<Cause>,
}

/// A failure that the layer treats specially.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Throttled {
        retry_after: Option<Duration>,
    },
    ConnectionLimit,
    Interrupted,
    Overloaded,
    /// The client was rejected whatever it asked for, as during a restart or a rotation of credentials.
    Rejected,
}

impl StoreError {
    /// The request may have been applied, or may still be. Its connection is discarded.
    pub fn unknown(kind: ErrorKind, message: impl Into<String>) -> Self {
        StoreError { kind, effect: Effect::Unknown, message: message.into(), source: None, cause: None }
    }

    /// The server has answered that it ended the request at a time limit of its own. The request may have been applied, or
    /// may still be. Its connection is kept.
    pub fn interrupted(message: impl Into<String>) -> Self {
        StoreError { cause: Some(Cause::Interrupted), ..Self::unknown(ErrorKind::Timeout, message) }
    }

    /// The request was not applied and never will be, for example because a permission is missing. Its connection is kept,
    /// unless `kind` is `Unavailable`.
    pub fn refused(kind: ErrorKind, message: impl Into<String>) -> Self {
        StoreError { effect: Effect::None, ..Self::unknown(kind, message) }
    }

    /// The store is healthy, but has refused the request for now: a rate limit, or a lock of another session. The request was
    /// not applied, and its connection is kept. The client sends nothing for `retry_after`, up to 10 s, unless a
    /// lease reaches the last third of its TTL.
    pub fn throttled(message: impl Into<String>, retry_after: Option<Duration>) -> Self {
        let cause = Some(Cause::Throttled { retry_after });
        StoreError { cause, ..Self::refused(ErrorKind::Unavailable, message) }
    }

    /// A login failed because the server has no connection left. Requests then share the connections that are open, and
    /// waiters keep none.
    pub fn connection_limit(message: impl Into<String>) -> Self {
        StoreError { cause: Some(Cause::ConnectionLimit), ..Self::refused(ErrorKind::Unavailable, message) }
    }

    pub(crate) fn unserved(why: Unserved) -> Self {
        let cause = matches!(why, Unserved::Overloaded).then_some(Cause::Overloaded);
        StoreError { cause, ..Self::refused(why.kind(), why.to_string()) }
    }

    pub(crate) fn is_throttled(&self) -> bool {
        matches!(self.cause, Some(Cause::Throttled { .. }))
    }

    pub(crate) fn retry_after(&self) -> Option<Duration> {
        let Some(Cause::Throttled { retry_after }) = self.cause else { return None };
        retry_after
    }

    pub(crate) fn is_connection_limit(&self) -> bool {
        self.cause == Some(Cause::ConnectionLimit)
    }

    pub(crate) fn ends_connection(&self) -> bool {
        !matches!(self.cause, Some(Cause::Throttled { .. } | Cause::Interrupted))
            && (!self.is_refusal() || self.kind == ErrorKind::Unavailable)
    }

    /// Whether a working store has declined the request, perhaps for the sake of only one of its records.
    pub(crate) fn may_concern_one_record(&self) -> bool {
        self.is_refusal()
            && !self.ends_connection()
            && !matches!(self.kind, ErrorKind::Timeout | ErrorKind::Closed)
            && self.cause != Some(Cause::Rejected)
            && self.retry_after().is_none()
    }

    /// Whether a permission is missing, or the client is rejected and has yet to find that out.
    pub(crate) fn is_denial(&self) -> bool {
        self.kind == ErrorKind::PermissionDenied && self.is_refusal() && self.cause.is_none()
    }

    /// This refusal as one that any request would get, such as that of a proxy without a route. It is an outage for a client
    /// that has connected, and keeps its kind for one that has not.
    #[must_use]
    pub fn rejected(self) -> Self {
        StoreError { cause: Some(Cause::Rejected), ..self }
    }

    /// This error as the failure of a login.
    pub(crate) fn of_login(self) -> Self {
        match self.kind {
            ErrorKind::PermissionDenied | ErrorKind::ConfigInvalid => self.unsent().rejected(),
            _ => self.unsent(),
        }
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
        let error = match self.cause {
            Some(Cause::ConnectionLimit) => error.with_connection_limit(),
            Some(Cause::Overloaded) => error.with_overload(),
            Some(Cause::Rejected) => error.with_refused_connection(),
            Some(Cause::Throttled { .. } | Cause::Interrupted) | None => error,
        };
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
