//! Errors of backends: one concrete type for all stores.
//!
//! Contention and loss are values; an error means that the question was not answered. What matters
//! most to a holder is whether the store may have changed all the same: [`Effect`] says so, and has
//! no default (I5).

use std::error::Error as StdError;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::{BootTime, LeaseName};

/// Implements `Debug` for an error as its `Display` message. Users see `Debug` output from `unwrap`, `expect`
/// and a `main` that returns `Result<(), Box<dyn Error>>`.
#[doc(hidden)]
#[macro_export]
macro_rules! debug_as_display {
    ($($error:ty),+ $(,)?) => {
        $(impl ::std::fmt::Debug for $error {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                ::std::fmt::Display::fmt(self, f)
            }
        })+
    };
}

/// The category of a backend error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The store is unreachable or temporarily refuses service (down, loading, busy, full).
    Unavailable,
    /// No response arrived within the operation timeout.
    Timeout,
    /// The store does not support the request, which was rejected before any I/O.
    Unsupported,
    /// The URL, settings or schema are invalid. Retrying does not help until they are fixed.
    ConfigInvalid,
    /// The store rejects the credentials, or they lack a permission.
    PermissionDenied,
    /// The store issued, or would have to issue, a token that is not larger than one seen before.
    TokenRegression,
    /// Another program, or a newer version of leasehold, wrote the record under this name.
    Corrupt,
    /// The backend or its client was closed.
    Closed,
    /// Anything else.
    Other,
}

/// Whether the store may have changed despite the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// The operation was provably not applied.
    None,
    /// The operation may have been applied, or may be applied later. Retry or release with the same owner.
    Unknown,
}

/// The error type of all backends. Cheap to clone.
///
/// `Display` prints one human-readable line without secrets (I12). The error's source is for programmatic
/// use, and a backend must keep credentials out of it too.
#[derive(Clone)]
pub struct BackendError(Box<Inner>);

#[derive(Clone)]
struct Inner {
    kind: ErrorKind,
    effect: Effect,
    op: &'static str,
    backend: &'static str,
    name: Option<LeaseName>,
    message: String,
    is_contention: bool,
    is_overload: bool,
    is_connection_limit: bool,
    is_refused_connection: bool,
    is_replica: bool,
    recovers_in: Option<Duration>,
    failing_since: BootTime,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

impl BackendError {
    /// A copy that may be kept, and dropped under a lock: the source is a backend's own type.
    #[must_use]
    pub fn without_source(&self) -> Self {
        let mut copy = self.clone();
        copy.0.source = None;
        copy
    }

    pub(crate) fn with_failing_since(mut self, since: BootTime) -> Self {
        self.0.failing_since = since;
        self
    }

    /// When the outage began, as far as this request shows; zero if the client has not timed it.
    pub(crate) fn failing_since(&self) -> BootTime {
        self.0.failing_since
    }

    /// The same error with `context` before its message.
    #[must_use]
    pub fn with_context(mut self, context: impl fmt::Display) -> Self {
        self.0.message = format!("{context}: {}", self.0.message);
        self
    }

    /// Creates an error for operation `op` (`acquire`, `renew`, `connect`, …) of `backend`, the name in its
    /// profile.
    ///
    /// `message` says what happened and what to do, without secrets. When you pass [`Effect::None`], explain
    /// in a comment why the store cannot have changed.
    pub fn new(
        kind: ErrorKind,
        effect: Effect,
        backend: &'static str,
        op: &'static str,
        message: impl Into<String>,
    ) -> Self {
        BackendError(Box::new(Inner {
            kind,
            effect,
            op,
            backend,
            name: None,
            message: message.into(),
            is_contention: false,
            is_overload: false,
            is_connection_limit: false,
            is_refused_connection: false,
            is_replica: false,
            recovers_in: None,
            failing_since: BootTime::ZERO,
            source: None,
        }))
    }

    /// An error with [`Effect::None`]. Explain in a comment why the store cannot have changed.
    pub fn refusal(
        kind: ErrorKind,
        backend: &'static str,
        op: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Self::new(kind, Effect::None, backend, op, message)
    }

    /// This error, for a call that has waited behind the failed one.
    pub(crate) fn for_unsent_call(&self) -> Self {
        let mut error = self.without_source();
        // why: that call has sent nothing.
        error.0.effect = Effect::None;
        error
    }

    /// This error with the name that the user gave, in place of that of a permit or an internal record. A record that has to be
    /// repaired or permitted keeps its name, unless the store denies the client everything.
    pub(crate) fn for_lock(self, name: &LeaseName) -> Self {
        let is_of_record = matches!(self.0.kind, ErrorKind::Corrupt | ErrorKind::PermissionDenied);
        if (is_of_record && !self.is_outage()) || self.0.name.is_none() { self } else { self.with_name(name) }
    }

    /// This error as that of the operation `op`, of which the failed one was a step.
    pub(crate) fn in_op(mut self, op: &'static str) -> Self {
        self.0.op = op;
        self
    }

    /// Adds the name of the affected lease.
    #[must_use]
    pub fn with_name(mut self, name: &LeaseName) -> Self {
        self.0.name = Some(name.clone());
        self
    }

    /// Sets the effect to unknown, for when an earlier step of the same call may have changed the store.
    #[must_use]
    pub fn with_unknown_effect(mut self) -> Self {
        self.0.effect = Effect::Unknown;
        self
    }

    /// Adds the underlying cause, which is available to programs and never printed. A TCP refusal among its sources
    /// marks a [refused connection](BackendError::with_refused_connection).
    #[must_use]
    pub fn with_source(mut self, source: impl StdError + Send + Sync + 'static) -> Self {
        let mut causes = std::iter::successors(Some(&source as &dyn StdError), |cause| (*cause).source());
        self.0.is_refused_connection |= causes.any(|cause| {
            cause.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::ConnectionRefused)
        });
        self.0.source = Some(Arc::new(source));
        self
    }

    /// Marks a retryable error as a lost race: the store works, and other clients have kept overtaking the call. A caller that
    /// may wait retries it, and it does not count towards [`Settings::outage_limit`](crate::Settings::outage_limit).
    #[must_use]
    pub fn with_contention(mut self) -> Self {
        self.0.is_contention = true;
        self
    }

    /// Whether the call has [lost a race](BackendError::with_contention).
    pub fn is_contention(&self) -> bool {
        self.0.is_contention
    }

    /// Marks a call as refused by the client itself, behind too many others. A caller that does not wait does not repeat it, which
    /// would add to the load.
    #[must_use]
    pub fn with_overload(mut self) -> Self {
        self.0.is_overload = true;
        self
    }

    /// Whether the [client is overloaded](BackendError::with_overload).
    pub fn is_overload(&self) -> bool {
        self.0.is_overload
    }

    /// Marks the error as caused by the server's connection limit.
    #[must_use]
    pub fn with_connection_limit(mut self) -> Self {
        self.0.is_connection_limit = true;
        self
    }

    /// Whether the backend knows that the server is up and has no free connection, so that waiting helps.
    pub fn is_connection_limit(&self) -> bool {
        self.0.is_connection_limit
    }

    /// Marks the error as a refusal of the connection rather than of the request: nothing listens at the address, or
    /// the credentials, a certificate or the server's role were rejected.
    #[must_use]
    pub fn with_refused_connection(mut self) -> Self {
        self.0.is_refused_connection = true;
        self
    }

    /// Whether the [connection was refused](BackendError::with_refused_connection).
    pub fn is_refused_connection(&self) -> bool {
        self.0.is_refused_connection
    }

    /// Marks the error as a first connection that has reached a replica. The address is wrong, unless a failover is under way.
    #[must_use]
    pub fn with_replica(mut self) -> Self {
        self.0.is_replica = true;
        self
    }

    /// Whether a first connection has [reached a replica](BackendError::with_replica).
    pub fn is_replica(&self) -> bool {
        self.0.is_replica
    }

    pub(crate) fn with_recovery(mut self, left: Duration) -> Self {
        self.0.recovers_in = Some(left);
        self
    }

    /// What was left of the recovery delay, if that is why nothing was granted: the server has restarted or failed over, and may
    /// have forgotten leases that are still held. The kind is then [`ErrorKind::Unavailable`].
    pub fn recovers_in(&self) -> Option<Duration> {
        self.0.recovers_in
    }

    /// Whether a client that has connected before should wait and retry. Its configuration has worked, so a refused
    /// connection is temporary whatever its kind, as during a password rotation.
    pub fn is_outage(&self) -> bool {
        self.is_retryable() || (self.0.is_refused_connection && self.0.kind != ErrorKind::Closed)
    }

    /// The category of the error.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Whether the store may have changed.
    pub fn effect(&self) -> Effect {
        self.0.effect
    }

    /// The operation that failed.
    pub fn op(&self) -> &'static str {
        self.0.op
    }

    /// The backend's name, as in its profile.
    pub fn backend(&self) -> &'static str {
        self.0.backend
    }

    /// The name of the affected lease, if any.
    pub fn name(&self) -> Option<&LeaseName> {
        self.0.name.as_ref()
    }

    /// What happened and what to do, without the backend, operation and lease name.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Whether a retry with the same owner may succeed. Every operation is idempotent per owner, so this
    /// depends only on the kind.
    pub fn is_retryable(&self) -> bool {
        matches!(self.0.kind, ErrorKind::Unavailable | ErrorKind::Timeout)
            || (self.0.kind == ErrorKind::Other && self.0.effect == Effect::Unknown)
    }
}

impl fmt::Display for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner { effect, op, backend, name, message, .. } = &*self.0;
        write!(f, "{backend}: {op}")?;
        if let Some(name) = name {
            write!(f, " of {name:?}")?;
        }
        write!(f, ": {message}")?;
        match effect {
            Effect::None => Ok(()),
            Effect::Unknown => f.write_str(" (outcome unknown: it may have been applied)"),
        }
    }
}

/// `{:?}`, which `main`, `unwrap` and `expect` use, prints the `Display` message. `{:#?}` prints the fields.
impl fmt::Debug for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !f.alternate() {
            return fmt::Display::fmt(self, f);
        }
        f.debug_struct("BackendError")
            .field("kind", &self.0.kind)
            .field("effect", &self.0.effect)
            .field("backend", &self.0.backend)
            .field("op", &self.0.op)
            .field("name", &self.0.name)
            .field("message", &self.0.message)
            .finish_non_exhaustive()
    }
}

impl StdError for BackendError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_deref().map(|e| e as &(dyn StdError + 'static))
    }
}
