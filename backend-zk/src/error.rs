//! ZooKeeper's errors and what they mean: one table.

pub(crate) use leasehold_backend_common::Does;
use leasehold_backend_common::Errors;
use leasehold_core::{BackendError, Effect, ErrorKind};
use zookeeper_client::Error;

use crate::SCHEME;

pub(crate) const ERRORS: Errors = Errors::new(SCHEME);

/// Why a call has no result.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The node, or its parent, is not there.
    NoNode,
    /// The node is there already.
    NodeExists,
    /// The node is of another version.
    BadVersion,
    /// The node has children.
    NotEmpty,
    /// The session is over; the call may have been carried out before.
    SessionOver,
    /// Anything else.
    Error(BackendError),
}

impl Failure {
    /// The error, where nothing else has a meaning of its own.
    pub(crate) fn into_error(self, op: &'static str) -> BackendError {
        // why: the servers check a request as a whole before they carry it out.
        let refused = |message| BackendError::new(ErrorKind::Unavailable, Effect::None, SCHEME, op, message);
        match self {
            Failure::NoNode => refused("a node of the store was deleted concurrently; nothing was changed"),
            Failure::NodeExists | Failure::BadVersion | Failure::NotEmpty => {
                refused("another client changed the node concurrently; nothing was changed")
            }
            Failure::SessionOver => session_over(op).with_unknown_effect(),
            Failure::Error(error) => error,
        }
    }

    /// Whether the call may have been carried out all the same.
    pub(crate) fn is_unknown(&self) -> bool {
        match self {
            Failure::SessionOver => true,
            Failure::Error(error) => error.effect() == Effect::Unknown,
            _ => false,
        }
    }
}

/// [`Failure::into_error`] for a result.
pub(crate) trait OrError<T> {
    fn or_error(self, op: &'static str) -> Result<T, BackendError>;
}

impl<T> OrError<T> for Result<T, Failure> {
    fn or_error(self, op: &'static str) -> Result<T, BackendError> {
        self.map_err(|failure| failure.into_error(op))
    }
}

impl From<BackendError> for Failure {
    fn from(error: BackendError) -> Self {
        Failure::Error(error)
    }
}

/// What an error of the client means.
pub(crate) fn native(op: &'static str, does: Does, error: Error) -> Failure {
    use ErrorKind::{ConfigInvalid, Corrupt, PermissionDenied, Unavailable};
    // why: refused by the servers as a whole, before anything was written.
    let refused = Effect::None;
    let (kind, effect, message) = match &error {
        Error::NoNode => return Failure::NoNode,
        Error::NodeExists => return Failure::NodeExists,
        Error::BadVersion => return Failure::BadVersion,
        Error::NotEmpty => return Failure::NotEmpty,
        Error::SessionExpired | Error::ClientClosed => return Failure::SessionOver,
        Error::NoAuth | Error::InvalidAcl => (
            PermissionDenied,
            refused,
            "this login may not do that below the store's root: it needs create, read, write and delete \
             there (cdrw), or a node was created by another login",
        ),
        // why: a session that is refused carries nothing out.
        Error::AuthFailed => (
            PermissionDenied,
            refused,
            "the servers require authentication: write zk://USER:PASSWORD@HOST for the digest scheme. SASL (Kerberos, DIGEST-MD5) is not supported",
        ),
        // why: there was no connection to send it on.
        Error::NoHosts => (
            Unavailable,
            refused,
            "no endpoint could be reached: is ZooKeeper running, and is its address right?",
        ),
        Error::NotReadOnly => (Unavailable, refused, "the server has lost its majority and takes no writes"),
        Error::Throttled => {
            (Unavailable, refused, "the server is overloaded and takes no more requests for now")
        }
        Error::QuotaExceeded => {
            (Unavailable, refused, "a quota of the store's root is used up: raise it, or delete unused nodes")
        }
        Error::SessionMoved => (Unavailable, refused, "the session moved to another server meanwhile"),
        Error::NoChildrenForEphemerals => (
            Corrupt,
            refused,
            "a node of the store that needs children is ephemeral: another program created it",
        ),
        Error::Unimplemented => (
            ConfigInvalid,
            refused,
            "the servers are older than 3.6, the oldest version that leasehold supports",
        ),
        // why: refused by the client before it was sent.
        Error::BadArguments(_) => (
            ConfigInvalid,
            refused,
            "the ZooKeeper client rejects an endpoint or the root: check the hosts, ports and path of the \
             URL",
        ),
        Error::ConnectionLoss | Error::Timeout | Error::Custom(_) => (
            Unavailable,
            does.unanswered(),
            "the connection was lost before the response arrived; the client reconnects",
        ),
        // All that was under way is told so when a frame came that nobody asked for.
        Error::UnexpectedError(_) | Error::UnmarshalError { .. } => (
            Unavailable,
            does.unanswered(),
            "the response is malformed, and the client reconnects: is this a ZooKeeper server?",
        ),
        // A server also reports a failure after a write as a marshalling error.
        _ => (Unavailable, does.unanswered(), "the request failed unexpectedly: see the servers' logs"),
    };
    Failure::Error(BackendError::new(kind, effect, SCHEME, op, message).with_source(error))
}

/// The servers refuse the user and password that were given.
pub(crate) fn login_refused(op: &'static str) -> BackendError {
    let message = "the servers refuse digest authentication. They may require SASL (Kerberos, DIGEST-MD5), which is not supported: allow the digest scheme in enforce.auth.schemes";
    ERRORS.refused(op, ErrorKind::PermissionDenied, message)
}

/// The session that a call needs is over.
pub(crate) fn session_over(op: &'static str) -> BackendError {
    // why: its caller says otherwise where something was sent.
    let message = "the ZooKeeper session ended during the call, and its ephemeral nodes are gone; a retry uses a new \
         session";
    BackendError::new(ErrorKind::Unavailable, Effect::None, SCHEME, op, message)
}

/// An answer that the client cannot read.
pub(crate) fn unreadable(op: &'static str, does: Does) -> BackendError {
    let message = "the response is invalid: is this a ZooKeeper server of version 3.6 or later?";
    BackendError::new(ErrorKind::Other, does.unanswered(), SCHEME, op, message)
}

/// An error, which names the right that this login lacks where that is why.
pub(crate) fn lacking(error: BackendError, op: &'static str, right: &str) -> BackendError {
    if error.kind() == ErrorKind::PermissionDenied { lacks(op, right) } else { error }
}

/// This login lacks these rights.
pub(crate) fn lacks(op: &'static str, rights: &str) -> BackendError {
    let message = format!(
        "this login may not {rights}: it needs create, read, write and delete on all nodes of the store \
         (cdrw). Grant the missing permissions, or use the login that created the nodes. New nodes inherit \
         the root's ACL; its digest entries only if their creator has the admin permission on the root \
         (cdrwa)"
    );
    ERRORS.refused(op, ErrorKind::PermissionDenied, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_have_kind_and_effect() {
        use ErrorKind::{PermissionDenied, Timeout, Unavailable};
        for (error, kind, effect) in [
            (Error::NoAuth, PermissionDenied, Effect::None),
            (Error::AuthFailed, PermissionDenied, Effect::None),
            (Error::NoHosts, Unavailable, Effect::None),
            (Error::ConnectionLoss, Unavailable, Effect::Unknown),
            (Error::Timeout, Unavailable, Effect::Unknown),
            // Told when the connection was given up: the call may have been carried out.
            (Error::SessionExpired, Unavailable, Effect::Unknown),
            (Error::UnexpectedError("x".to_owned()), Unavailable, Effect::Unknown),
            (Error::RuntimeInconsistent, Unavailable, Effect::Unknown),
            (Error::MarshallingError, Unavailable, Effect::Unknown),
            (Error::UnexpectedErrorCode(-122), Unavailable, Effect::Unknown),
            (Error::NoNode, Unavailable, Effect::None),
        ] {
            let words = error.to_string();
            let error = native("acquire", Does::Write, error).into_error("acquire");
            assert_eq!((error.kind(), error.effect()), (kind, effect), "{words}");
        }
        let read = native("inspect", Does::Read, Error::ConnectionLoss).into_error("inspect");
        assert_eq!(read.effect(), Effect::None);
        let broken = Error::UnmarshalError { entity: "answer", reason: &"too short" };
        let read = native("inspect", Does::Read, broken).into_error("inspect");
        assert!(read.is_retryable() && read.effect() == Effect::None, "one frame ends no wait: {read}");
        assert_eq!(ERRORS.timed_out("renew", Does::Write, std::time::Duration::ZERO).kind(), Timeout);
    }
}
