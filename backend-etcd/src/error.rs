//! etcd's errors and what they mean: one table.

use leasehold_backend_common::net::tls_trouble;
use leasehold_backend_common::{Errors, one_line};
use leasehold_core::{BackendError, Effect, ErrorKind};

use crate::SCHEME;
use crate::config::URLS;

/// Told when the database takes no writes.
const FULL: &str = "etcd's database is full (NOSPACE alarm) and takes no writes. Compact and defragment it, then disarm the alarm";
const DIVERGED: &str = "etcd's members have different data (CORRUPT alarm), and it takes no reads or writes. Replace the member that the alarm names, then disarm the alarm";

const TOO_MANY_OPS: &str =
    "the server allows too few operations in a transaction: leave --max-txn-ops at 128 or raise it";

/// Whether a transaction was refused for the number of its operations.
pub(crate) fn is_too_many_ops(error: &BackendError) -> bool {
    error.message() == TOO_MANY_OPS
}

/// Whether the database takes no writes: from nobody, then.
pub(crate) fn is_full(error: &BackendError) -> bool {
    error.message() == FULL
}

/// What all stores say in the same words.
pub(crate) const ERRORS: Errors = Errors::new(SCHEME);

/// Longest piece of the server's own words in a message.
const SAID_MAX: usize = 160;

/// Whether a call may change the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Does {
    /// Nothing that anybody would notice: asked as often as needed, of whichever member.
    Read,
    /// A write that compares what it replaces, so that a second copy of it does nothing.
    Guarded,
    /// A write that is sent once.
    Write,
}

impl Does {
    /// As all stores tell reads and writes apart.
    pub(crate) fn common(self) -> leasehold_backend_common::Does {
        match self {
            Does::Read => leasehold_backend_common::Does::Read,
            Does::Guarded | Does::Write => leasehold_backend_common::Does::Write,
        }
    }

    /// What is known of a call without an answer.
    pub(crate) fn unanswered(self) -> Effect {
        self.common().unanswered()
    }

    /// Whether it does no harm to ask again while a first copy may still be under way.
    pub(crate) fn may_repeat(self) -> bool {
        self != Does::Write
    }
}

/// Why a call has no result.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The etcd lease that it named is gone; nothing was done.
    LeaseGone,
    /// Anything else.
    Error(BackendError),
}

impl Failure {
    /// The error, where a missing lease has no meaning of its own.
    pub(crate) fn into_error(self, op: &'static str) -> BackendError {
        match self {
            Failure::LeaseGone => {
                // why: etcd refuses the whole transaction.
                let message = "the etcd lease attached to the key expired during the call; nothing was done";
                BackendError::new(ErrorKind::Unavailable, Effect::None, SCHEME, op, message)
            }
            Failure::Error(error) => error,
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

/// The store has gone back behind what was read of it, so the token of a grant may have been granted before.
pub(crate) fn restored(op: &'static str) -> BackendError {
    let message = "the store was restored from a backup during the call, so the grant was withdrawn. Retry";
    ERRORS.refused(op, ErrorKind::Unavailable, message).with_unknown_effect()
}

/// What an error of the client means.
pub(crate) fn native(op: &'static str, does: Does, error: etcd_client::Error) -> Failure {
    use etcd_client::Error;
    let mut is_refused_connection = false;
    let (kind, effect, message) = match &error {
        Error::GRpcStatus(status) => {
            if status.message().contains("requested lease not found") {
                return Failure::LeaseGone;
            }
            let code = i32::from(status.code());
            let tls = tls_trouble(status, URLS).filter(|_| code == UNAVAILABLE);
            is_refused_connection =
                tls.is_some() || is_closed_port(status) || is_about_the_login(code, status.message());
            match tls {
                // why: a TLS error has this code only when the handshake fails, so nothing was sent.
                Some((kind, message)) => (kind, Effect::None, message),
                None => by_status(does, code, status.message()),
            }
        }
        Error::LeaseKeepAliveError(words) if words.contains("lease not found") => return Failure::LeaseGone,
        Error::TransportError(_)
        | Error::IoError(_)
        | Error::LeaseKeepAliveError(_)
        | Error::WatchError(_) => {
            let message =
                "the connection was lost before the response arrived; the client reconnects".to_owned();
            (ErrorKind::Unavailable, does.unanswered(), message)
        }
        Error::InvalidArgs(_) | Error::InvalidUri(_) | Error::EndpointError(_) => {
            // why: the client refused it before it was sent.
            let message = "an endpoint or a TLS setting of the store is invalid".to_owned();
            (ErrorKind::ConfigInvalid, Effect::None, message)
        }
        _ => (ErrorKind::Unavailable, does.unanswered(), "the etcd client failed".to_owned()),
    };
    let error = BackendError::new(kind, effect, SCHEME, op, message).with_source(error);
    Failure::Error(if is_refused_connection { error.with_refused_connection() } else { error })
}

/// The client's own error type hides the sources of a status.
fn is_closed_port(status: &(dyn std::error::Error + 'static)) -> bool {
    std::iter::successors(Some(status), |cause| (*cause).source())
        .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
        .any(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
}

/// etcd checks the login with each request, not once per connection.
fn is_about_the_login(code: i32, words: &str) -> bool {
    let about = ["authentication failed", "user name is empty", "authentication is not enabled"];
    code == UNAUTHENTICATED || about.iter().any(|known| words.contains(known))
}

const CANCELLED: i32 = 1;
const UNKNOWN: i32 = 2;
const INVALID_ARGUMENT: i32 = 3;
const DEADLINE_EXCEEDED: i32 = 4;
const PERMISSION_DENIED: i32 = 7;
const RESOURCE_EXHAUSTED: i32 = 8;
const FAILED_PRECONDITION: i32 = 9;
const OUT_OF_RANGE: i32 = 11;
const INTERNAL: i32 = 13;
const UNAVAILABLE: i32 = 14;
const UNAUTHENTICATED: i32 = 16;

/// What a member says that finds no majority.
const NO_LEADER: &str = "etcdserver: no leader";

/// Whether another member may know better: the connection is broken, or the member has no leader.
pub(crate) fn is_away(error: &etcd_client::Error) -> bool {
    match error {
        etcd_client::Error::GRpcStatus(status) => {
            let code = i32::from(status.code());
            matches!(code, CANCELLED | UNKNOWN | DEADLINE_EXCEEDED | INTERNAL | UNAVAILABLE)
        }
        etcd_client::Error::TransportError(_)
        | etcd_client::Error::IoError(_)
        | etcd_client::Error::LeaseKeepAliveError(_)
        | etcd_client::Error::WatchError(_) => true,
        _ => false,
    }
}

/// Whether the member is there, and has no leader: most of the others are not.
pub(crate) fn has_no_leader(error: &etcd_client::Error) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.message().contains(NO_LEADER))
}

/// Whether the cluster refused because an alarm is raised.
pub(crate) fn is_alarm(error: &BackendError) -> bool {
    [FULL, DIVERGED].contains(&error.message())
}

/// Whether the server does not know the login any more: it ran out, or users or roles were changed since.
pub(crate) fn is_stale_login(error: &etcd_client::Error) -> bool {
    let etcd_client::Error::GRpcStatus(status) = error else { return false };
    ["revision of auth store is old", "invalid auth token"]
        .iter()
        .any(|words| status.message().contains(words))
}

/// The codes of gRPC, as etcd uses them.
fn by_status(does: Does, code: i32, words: &str) -> (ErrorKind, Effect, String) {
    let said = one_line(words, SAID_MAX);
    // The client makes statuses of its own: of a stream that was reset ("enhance your calm", "inadequate security") by
    // whoever stands in between, for one. What was sent before may have been applied.
    let refused = if words.starts_with("etcdserver: ") {
        // why: refused by the server before it was proposed, or when it was applied, as a whole.
        Effect::None
    } else {
        does.unanswered()
    };
    match code {
        PERMISSION_DENIED if refused == Effect::None => (
            ErrorKind::PermissionDenied,
            refused,
            "the user may not do this under the store's prefix: grant its role readwrite on the whole prefix (etcdctl role grant-permission ROLE --prefix=true readwrite PREFIX/)"
                .to_owned(),
        ),
        INVALID_ARGUMENT if words.contains("authentication failed") => {
            (ErrorKind::PermissionDenied, refused, "user or password is wrong".to_owned())
        }
        INVALID_ARGUMENT if words.contains("user name is empty") => (
            ErrorKind::PermissionDenied,
            refused,
            "the server requires a login: write etcd://USER:PASSWORD@HOST".to_owned(),
        ),
        PERMISSION_DENIED => {
            (ErrorKind::PermissionDenied, refused, format!("a proxy in front of the servers refuses the request ({said})"))
        }
        UNAUTHENTICATED => (ErrorKind::PermissionDenied, refused, format!("the login is refused ({said})")),
        FAILED_PRECONDITION if words.contains("authentication is not enabled") => (
            ErrorKind::PermissionDenied,
            refused,
            "a login was given, and the server has authentication switched off: take it out of the store URL, or of ETCDCTL_USER".to_owned(),
        ),
        // A write that meets the quota only when it is applied takes effect, and still gets this error.
        RESOURCE_EXHAUSTED if words.contains("database space exceeded") => (
            ErrorKind::Unavailable,
            does.unanswered(),
            FULL.to_owned(),
        ),
        _ if words.contains("etcdserver: corrupt cluster") => (ErrorKind::Unavailable, does.unanswered(), DIVERGED.to_owned()),
        // etcd's own limit, and that of gRPC, which is 512 KiB above it.
        INVALID_ARGUMENT | RESOURCE_EXHAUSTED if words.contains("request is too large") || words.contains("larger than max") => (
            ErrorKind::ConfigInvalid,
            refused,
            "the request is larger than the server accepts: shorten the value or text, or raise etcd's --max-request-bytes".to_owned(),
        ),
        OUT_OF_RANGE if words.contains("message length too large") => (
            ErrorKind::Corrupt,
            does.unanswered(),
            "the reply exceeds 4 MiB, so another program keeps large values under the store's prefix: give leasehold a prefix of its own".to_owned(),
        ),
        RESOURCE_EXHAUSTED => (ErrorKind::Unavailable, refused, format!("the server is overloaded ({said})")),
        INVALID_ARGUMENT if words.contains("too many operations") => (ErrorKind::ConfigInvalid, refused, TOO_MANY_OPS.to_owned()),
        // etcd also has this code for what passes, such as a change of its users during the call.
        INVALID_ARGUMENT => (ErrorKind::Unavailable, refused, format!("the server refuses the request ({said})")),
        UNAVAILABLE if words.contains("tcp connect error") || words.contains("dns error") => {
            // why: there was no connection to send it on.
            (ErrorKind::Unavailable, Effect::None, "no endpoint could be reached: is etcd running, and is its address right?".to_owned())
        }
        UNAVAILABLE if words.contains(NO_LEADER) => (
            ErrorKind::Unavailable,
            does.unanswered(),
            "the cluster has no leader. If this persists, a majority of its members is not running: start \
             those that are down (etcdctl endpoint health --cluster)"
                .to_owned(),
        ),
        // What the client says of a connection that the other side closes instead of answering.
        CANCELLED | UNKNOWN if ["operation was canceled", "transport error"].contains(&words) => (
            ErrorKind::Unavailable,
            does.unanswered(),
            format!("the connection was closed before the response arrived ({said}). On the first call, this \
                 can mean that the server requires TLS or a client certificate (tls_cert and tls_key)"),
        ),
        UNAVAILABLE | CANCELLED => (ErrorKind::Unavailable, does.unanswered(), format!("the store did not answer ({said})")),
        DEADLINE_EXCEEDED => {
            (ErrorKind::Timeout, does.unanswered(), format!("the servers took too long ({said})"))
        }
        // Broken connections come as "unknown".
        _ => (ErrorKind::Unavailable, does.unanswered(), format!("the call failed ({said}); retry it")),
    }
}

/// The login may not do all that leases need; `missing` has `read KEY` and `write KEY`.
pub(crate) fn lacks_rights(op: &'static str, missing: &[String], prefix: &str) -> BackendError {
    let missing = missing.join(", ");
    let message = format!(
        "the user lacks permissions that leases need: {missing}. Grant its role all of them (etcdctl role \
         grant-permission ROLE --prefix=true readwrite {prefix}/)"
    );
    // why: asked for in a branch that is never taken.
    BackendError::new(ErrorKind::PermissionDenied, Effect::None, SCHEME, op, message)
}

/// The call's own time limit passed.
pub(crate) fn timed_out(op: &'static str, does: Does, after: std::time::Duration) -> BackendError {
    ERRORS.timed_out(op, does.common(), after)
}

/// The watchdog stopped while an answer was waited for.
pub(crate) fn stopped(op: &'static str, does: Does) -> BackendError {
    ERRORS.stopped(op, does.common())
}

/// The backend was closed while an answer was waited for.
pub(crate) fn cut_off(op: &'static str, does: Does) -> BackendError {
    ERRORS.cut_off(op, does.common())
}

/// An answer from another etcd cluster than the first one.
pub(crate) fn other_cluster(
    op: &'static str,
    does: Does,
    known: u64,
    other: u64,
    endpoint: Option<&str>,
) -> BackendError {
    let who = endpoint.map_or_else(|| "a server".to_owned(), |endpoint| format!("the server at {endpoint}"));
    let message = format!(
        "{who} belongs to the etcd cluster {other:x}, and the store is on {known:x}: two clusters would \
         grant one name twice. Give the endpoints of one cluster only; if the cluster was recreated, \
         reconnect"
    );
    BackendError::new(ErrorKind::ConfigInvalid, does.unanswered(), SCHEME, op, message)
}

/// The own wall clock lies too far ahead of the store's tokens, or where there are none, of its servers' clock.
pub(crate) fn clock_ahead(op: &'static str, days: u64) -> BackendError {
    // why: refused after a look, before anything was written.
    let message = format!(
        "this machine's clock is {days} days ahead of the last time that the store's clients recorded (for \
         a new store: of its servers' clock), and a wrong clock must not raise tokens that far; nothing \
         was granted. Set the clock. If it is right, and the servers' clock is wrong or the store was \
         unused for that long, run: leasehold epoch raise"
    );
    BackendError::new(ErrorKind::ConfigInvalid, Effect::None, SCHEME, op, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_have_kind_effect_and_advice() {
        use ErrorKind::{ConfigInvalid, PermissionDenied, Timeout, Unavailable};
        for (code, words, kind, effect, advice) in [
            (7, "h2 protocol error: http2 error", PermissionDenied, Effect::Unknown, "a proxy"),
            (8, "h2 protocol error: http2 error", Unavailable, Effect::Unknown, "overloaded"),
            (
                16,
                "grpc-status header missing, mapped from HTTP status code 401",
                PermissionDenied,
                Effect::Unknown,
                "login",
            ),
            (7, "etcdserver: permission denied", PermissionDenied, Effect::None, "readwrite"),
            (
                3,
                "etcdserver: authentication failed, invalid user ID or password",
                PermissionDenied,
                Effect::None,
                "password",
            ),
            (3, "etcdserver: user name is empty", PermissionDenied, Effect::None, "login"),
            (16, "etcdserver: invalid auth token", PermissionDenied, Effect::None, "login"),
            (9, "etcdserver: authentication is not enabled", PermissionDenied, Effect::None, "switched off"),
            (8, "etcdserver: mvcc: database space exceeded", Unavailable, Effect::Unknown, "NOSPACE"),
            (8, "etcdserver: too many requests", Unavailable, Effect::None, "overloaded"),
            (3, "etcdserver: too many operations in txn request", ConfigInvalid, Effect::None, "max-txn-ops"),
            (3, "etcdserver: revision of auth store is old", Unavailable, Effect::None, "auth store"),
            (3, "something new", Unavailable, Effect::Unknown, "something new"),
            (10, "something new", Unavailable, Effect::Unknown, "something new"),
            (14, "tcp connect error: Connection refused", Unavailable, Effect::None, "running"),
            (14, "dns error: failed to lookup address information", Unavailable, Effect::None, "address"),
            (14, "etcdserver: no leader", Unavailable, Effect::Unknown, "start those"),
            (14, "etcdserver: request timed out", Unavailable, Effect::Unknown, "timed out"),
            (4, "context deadline exceeded", Timeout, Effect::Unknown, "too long"),
            (2, "h2 protocol error: broken pipe", Unavailable, Effect::Unknown, "broken pipe"),
        ] {
            let (got, what, message) = by_status(Does::Write, code, words);
            assert_eq!((got, what), (kind, effect), "{words}");
            assert!(message.contains(advice), "{words}: {message}");
        }
        assert_eq!(by_status(Does::Read, 14, "etcdserver: no leader").1, Effect::None);
    }
}
