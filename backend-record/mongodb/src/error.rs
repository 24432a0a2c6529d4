//! What the errors of the server and the driver mean.
//!
//! A driver's error is never shown or kept as a source, because it includes the server's whole response (I12).

use std::error::Error as _;
use std::io;
use std::time::Duration;

use leasehold_backend_common::net::{Schemes, tls_trouble};
use leasehold_backend_common::one_line;
use leasehold_core::ErrorKind;
use leasehold_record::StoreError;
use mongodb::bson::{Bson, Document};
use mongodb::error::{CommandError, Error, ErrorKind as Failure, RETRYABLE_ERROR, SYSTEM_OVERLOADED_ERROR};
use mongodb::options::ServerAddress;

use crate::config::MongodbConfig;

pub(crate) const BAD_VALUE: i32 = 2;
const NO_SUCH_USER: i32 = 11;
const UNAUTHORIZED: i32 = 13;
const LOGIN_FAILED: i32 = 18;
pub(crate) const NO_SUCH_COLLECTION: i32 = 26;
const TIME_LIMIT_EXPIRED: i32 = 50;
const NO_SUCH_MECHANISM: i32 = 334;
const WRITES_BLOCKED: i32 = 371;
const RATE_LIMIT_EXCEEDED: i32 = 462;
/// Any error of the proxy in front of Atlas's shared clusters.
const ATLAS: i32 = 8000;
pub(crate) const DUPLICATE_KEY: i32 = 11000;

/// The drivers' first pause after an overload, unless the server names one.
pub(crate) const THROTTLED_PAUSE: Duration = Duration::from_millis(100);

const OVERLOADED: &str = "the server is overloaded, or its rate limit is reached";
const TOO_SLOW: &str =
    "check for a backup's lock, a slow disk, or a replica set without a majority, or raise op_timeout";

const SCHEMES: Schemes = Schemes { plain: "mongodb:// and has tls=false", tls: "mongodb+srv://" };

/// The server's own error. The driver wraps that of a login.
fn answer(error: &Error) -> Option<&CommandError> {
    match &*error.kind {
        Failure::Command(command) => Some(command),
        Failure::Authentication { .. } => answer(error.source()?.downcast_ref::<Box<Error>>()?),
        _ => None,
    }
}

pub(crate) fn code(error: &Error) -> Option<i32> {
    match &*error.kind {
        Failure::Command(command) => Some(command.code),
        _ => None,
    }
}

/// Whether the user may not run the command.
pub(crate) fn is_denial(error: &Error) -> bool {
    matches!(&*error.kind, Failure::Command(command) if denies(command.code, &command.message))
}

fn denies(code: i32, said: &str) -> bool {
    code == UNAUTHORIZED || (code == ATLAS && said.contains("not allowed"))
}

/// Whether the server has rejected the credentials, and has not merely failed to check them. The driver's own verdicts have
/// no code.
fn is_rejected_login(error: &Error) -> bool {
    matches!(*error.kind, Failure::Authentication { .. })
        && answer(error).is_none_or(|answer| match answer.code {
            BAD_VALUE | NO_SUCH_USER | UNAUTHORIZED | LOGIN_FAILED | NO_SUCH_MECHANISM => true,
            ATLAS => answer.message.to_lowercase().contains("auth"),
            _ => false,
        })
}

/// Whether a request was not run, because its socket could not log in or has been logged out.
pub(crate) fn is_stale_login(error: &Error, config: &MongodbConfig) -> bool {
    let is_logged_out = matches!(&*error.kind, Failure::Command(command)
        if command.code == UNAUTHORIZED && command.message.ends_with("requires authentication"));
    is_rejected_login(error) || (is_logged_out && config.has_login())
}

/// The pause after a command that an overloaded server did not start. The driver gives failed sockets the same labels.
pub(crate) fn throttled_for(error: &Error) -> Option<Duration> {
    let is_shed = error.contains_label(SYSTEM_OVERLOADED_ERROR) && error.contains_label(RETRYABLE_ERROR);
    answer(error).filter(|_| is_shed).map(|_| error.base_backoff().unwrap_or(THROTTLED_PAUSE))
}

pub(crate) fn is_search_timeout(error: &Error) -> bool {
    matches!(*error.kind, Failure::ServerSelection { .. })
}

/// The server ends a read if another client's first write creates the collection meanwhile. Older servers use the second code.
pub(crate) fn is_new_collection(error: &Error) -> bool {
    matches!(code(error), Some(175 | 743_870))
}

/// A failover may end this state, so it is retryable.
pub(crate) fn not_primary() -> StoreError {
    let message = "the server is not the primary of its replica set: remove directConnection, or connect to the primary";
    StoreError::refused(ErrorKind::Unavailable, message)
}

pub(crate) fn no_primary() -> StoreError {
    let message = "the replica set has no primary that this client can reach: it may be electing one, or lack a majority";
    StoreError::refused(ErrorKind::Unavailable, message)
}

pub(crate) fn late_login() -> StoreError {
    let message =
        "the server did not accept a connection in time: check the address, or raise connect_timeout";
    StoreError::refused(ErrorKind::Timeout, message)
}

/// The failure of a member that the URL does not name.
pub(crate) fn of_member(address: &ServerAddress) -> StoreError {
    let message = format!(
        "the replica set names its member {}, which this client cannot reach: make that address reachable, or add \
         directConnection=true to use the URL's host alone",
        one_line(&address.to_string(), 200)
    );
    StoreError::refused(ErrorKind::Unavailable, message)
}

/// It ends the connection, so the next request has a new login.
pub(crate) fn outdated_link() -> StoreError {
    let message = "the deployment or the user's role has changed since the last login";
    StoreError::refused(ErrorKind::Unavailable, message)
}

pub(crate) fn malformed() -> StoreError {
    StoreError::unknown(ErrorKind::Other, "the response was not understood: check that the server is MongoDB")
}

/// `reply` is that of the write that should have created it.
pub(crate) fn no_database(reply: &Document) -> StoreError {
    let error = reply.get_array("writeErrors").into_iter().flatten().find_map(Bson::as_document);
    let said = error.and_then(|error| error.get_str("errmsg").ok()).unwrap_or("it is being dropped");
    let message = format!("the cluster has not created the database: {}", one_line(said, 200));
    StoreError::refused(ErrorKind::Unavailable, message)
}

pub(crate) fn of_request(error: &Error, config: &MongodbConfig) -> StoreError {
    if let Some(pause) = throttled_for(error) {
        return StoreError::throttled(OVERLOADED, Some(pause));
    }
    match &*error.kind {
        Failure::Command(command) if denies(command.code, &command.message) => denied(config),
        Failure::Command(_) if error.contains_label(SYSTEM_OVERLOADED_ERROR) => {
            StoreError::interrupted(OVERLOADED)
        }
        Failure::Command(command) => of_code(command.code, &command.message),
        // These precede the request.
        Failure::Authentication { .. }
        | Failure::ServerSelection { .. }
        | Failure::DnsResolve { .. }
        | Failure::IncompatibleServer { .. } => of_login(error, config),
        Failure::Io(io) => StoreError::unknown(
            ErrorKind::Unavailable,
            format!("the connection to the server failed ({})", io.kind()),
        ),
        Failure::ConnectionPoolCleared { .. } | Failure::Shutdown => {
            StoreError::unknown(ErrorKind::Unavailable, "the connection to the server was lost")
        }
        _ => malformed(),
    }
}

/// The server's message repeats the command, with its record.
fn denied(config: &MongodbConfig) -> StoreError {
    let (database, source) = (config.lease_database(), config.user_database());
    let role = "log in as a user with the role that `leasehold init --print --role USER` prints";
    // Such a user often has rights only where it is defined.
    let advice = if config.database.is_none() && !["admin", "$external", database].contains(&source) {
        format!("write /{source} after the URL's hosts to keep the leases in that database, or {role}")
    } else {
        role.to_owned()
    };
    let message = format!("the server denied the request in the database {database}: {advice}");
    StoreError::refused(ErrorKind::PermissionDenied, message)
}

/// An error in the response to a write. Other statements of that request may have been applied.
pub(crate) fn of_statement(error: &Document) -> StoreError {
    let code = error.get_i32("code").unwrap_or_default();
    // No later statement has run. The block applies to the whole set, so a new login would only add load.
    if code == WRITES_BLOCKED && error.get_i32("index").is_ok_and(|index| index == 0) {
        let message = "the server is read-only, because an administrator or a full disk has blocked writes";
        return StoreError::throttled(message, None);
    }
    of_code(code, error.get_str("errmsg").unwrap_or_default())
}

/// The write has been applied in the primary's memory, and may or may not survive.
pub(crate) fn of_write_concern(error: &Document) -> StoreError {
    let said = one_line(error.get_str("errmsg").unwrap_or_default(), 200);
    let message = format!("the server has not confirmed the write ({said}): {TOO_SLOW}");
    match error.get_i32("code") {
        Ok(TIME_LIMIT_EXPIRED) => StoreError::interrupted(message),
        _ => StoreError::unknown(ErrorKind::Unavailable, message),
    }
}

fn of_code(code: i32, said: &str) -> StoreError {
    let foreign = |what| {
        StoreError::unknown(ErrorKind::Corrupt, format!("{what}: remove it, or choose another namespace"))
    };
    match code {
        // The server's message repeats the command, with its record.
        _ if denies(code, said) => {
            StoreError::unknown(ErrorKind::PermissionDenied, "the server denied a statement of the request")
        }
        // A router reports its shard's limit in this way, without labels.
        RATE_LIMIT_EXCEEDED => StoreError::interrupted(OVERLOADED),
        TIME_LIMIT_EXPIRED => {
            StoreError::interrupted(format!("the server did not finish the request in time: {TOO_SLOW}"))
        }
        121 => foreign("the collection has a validator that rejects leasehold's records"),
        DUPLICATE_KEY => {
            foreign("the collection has a unique index or a collation that leasehold's records violate")
        }
        13297 => StoreError::refused(
            ErrorKind::ConfigInvalid,
            "the server has a database whose name differs only in upper and lower case: write that name in the URL",
        ),
        // Only reads get the second one.
        10107 | 13435 => StoreError::unknown(ErrorKind::Unavailable, "the server is no longer the primary"),
        _ => StoreError::unknown(ErrorKind::Unavailable, format!("{} (error {code})", one_line(said, 200))),
    }
}

/// The server's response to a login is never shown, because it could repeat the password (I12).
pub(crate) fn of_login(error: &Error, config: &MongodbConfig) -> StoreError {
    if let Some(pause) = throttled_for(error) {
        return StoreError::throttled(OVERLOADED, Some(pause));
    }
    if let Some(answer) = answer(error).filter(|_| !is_rejected_login(error)) {
        let message = format!("the login failed with error {}", answer.code);
        return StoreError::refused(ErrorKind::Unavailable, message);
    }
    let (kind, message) = match &*error.kind {
        Failure::Io(io) => return of_socket(io, config),
        Failure::ServerSelection { .. } => return no_primary(),
        Failure::Authentication { .. } => (
            ErrorKind::PermissionDenied,
            "the server rejected the login: check the user, the password, and authSource, which names the database \
             that defines the user and is often admin",
        ),
        Failure::DnsResolve { .. } if config.srv_service.is_some() => (
            ErrorKind::Unavailable,
            "the host name has no usable SRV records here: check its spelling and the name server, or list the servers \
             after mongodb://",
        ),
        Failure::DnsResolve { .. } => (ErrorKind::Unavailable, NO_ADDRESS),
        Failure::InvalidTlsConfig { .. } => (
            ErrorKind::ConfigInvalid,
            "a TLS file is not usable: tls_ca needs PEM certificates, and tls_cert a certificate and its unencrypted key",
        ),
        Failure::InvalidArgument { .. } => (
            ErrorKind::ConfigInvalid,
            "the driver refuses the URL: check that its hosts, replicaSet, directConnection and loadBalanced agree",
        ),
        Failure::IncompatibleServer { message, .. } if message.contains("load balancing") => (
            ErrorKind::ConfigInvalid,
            "the server does not expect a load balancer: remove loadBalanced, or connect to the balancer in front of the \
             routers' loadBalancerPort",
        ),
        Failure::IncompatibleServer { .. } => (
            ErrorKind::Unsupported,
            "the driver does not support the server's version: use MongoDB 4.4 or later",
        ),
        _ => (
            ErrorKind::Unavailable,
            "the login failed: check that this is a MongoDB server, and the name in replicaSet",
        ),
    };
    StoreError::refused(kind, message)
}

const NO_ADDRESS: &str = "the store's host name has no address here: check its spelling and the name server";

fn of_socket(error: &io::Error, config: &MongodbConfig) -> StoreError {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, TimedOut, UnexpectedEof};

    if let Some((kind, message)) = tls_trouble(error, SCHEMES) {
        return StoreError::refused(kind, message);
    }
    let message = match error.kind() {
        TimedOut => return late_login(),
        ConnectionRefused => "the connection was refused: is the server running?",
        UnexpectedEof | ConnectionReset | BrokenPipe if config.is_encrypted() => {
            "the server closed the connection: it may not use TLS (then write tls=false), want a certificate in tls_cert, \
             or accept no more clients"
        }
        UnexpectedEof | ConnectionReset | BrokenPipe => {
            "the server closed the connection: it may require TLS (then add tls=true), or accept no more clients"
        }
        // The resolver's errors have no kind.
        _ if error.to_string().contains("failed to lookup address") => NO_ADDRESS,
        kind => {
            return StoreError::refused(
                ErrorKind::Unavailable,
                format!("cannot connect to the server ({kind})"),
            );
        }
    };
    StoreError::refused(ErrorKind::Unavailable, message)
}
