//! Native errors and what they mean for a lease.
//!
//! A server that answers an error (severity ERROR) has rolled its statement back: [`Effect::None`]. What ends the
//! session (FATAL), a cancelled statement, and whatever is lost on the way are [`Effect::Unknown`] for a statement that
//! writes, and settled by asking again with the same owner. No text of a URL is ever repeated; what the server said is,
//! since it names the missing right or the table, but not of a login, nor where the password is in it (I12).

use leasehold_backend_common::net::{Schemes, tls_trouble};
use leasehold_backend_common::{Errors, one_line};
use leasehold_core::{BackendError, Effect, ErrorKind, Token, TokenError};
use sqlx::postgres::{PgDatabaseError, PgSeverity};

pub(crate) use leasehold_backend_common::Does;

use crate::SCHEME;

/// The errors that mean the same on every store.
pub(crate) const ERRORS: Errors = Errors::new(SCHEME);
/// How a URL begins; whether a connection is encrypted is a parameter.
const SCHEMES: Schemes =
    Schemes { plain: "postgres:// with sslmode=disable", tls: "postgres:// with sslmode=verify-full" };
/// How much of a server's own words is repeated, in characters.
const SAID_MAX: usize = 240;

/// What the server said, where it was the server.
fn said(error: &sqlx::Error) -> Option<&PgDatabaseError> {
    match error {
        sqlx::Error::Database(error) => error.try_downcast_ref::<PgDatabaseError>(),
        _ => None,
    }
}

/// What an error says of the connection that it came on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Spoiled {
    /// It is whole.
    No,
    /// It is whole, and its last statement was cancelled: only a lease that would end with it keeps it.
    Cancelled,
    /// It is of no more use.
    ThisOne,
    /// It broke, and those to the same server with it.
    All,
}

/// What an error says of the connection that it came on.
pub(crate) fn spoils(error: &sqlx::Error) -> Spoiled {
    match (said(error), error) {
        (Some(said), _) if is_fatal(said) => Spoiled::All,
        // It was a primary once, and so were the others.
        (Some(said), _) if said.code() == "25006" => Spoiled::All,
        // By a time limit, or by somebody.
        (Some(said), _) if said.code() == "57014" => Spoiled::Cancelled,
        // The tables were altered.
        (Some(said), _) if said.code() == "0A000" => Spoiled::ThisOne,
        (Some(_), _) => Spoiled::No,
        (None, sqlx::Error::Io(_)) => Spoiled::All,
        (None, _) => Spoiled::ThisOne,
    }
}

/// Whether nothing was done because somebody else was faster, so that doing it again at once makes sense.
pub(crate) fn is_retried(error: &sqlx::Error) -> bool {
    said(error).is_some_and(|error| match error.code() {
        "40001" | "40P01" => true,
        // The number of a new name's lock is another name's: numbers began anew, and the next one is another.
        "23505" => error.constraint() == Some("locks_id_key"),
        _ => false,
    })
}

/// Whether nothing was done because somebody's lock stood in the way for longer than it was waited for.
pub(crate) fn is_locked(error: &sqlx::Error) -> bool {
    said(error).is_some_and(|error| error.code() == "55P03")
}

/// Whether a column refused a token that there is none for.
pub(crate) fn is_exhausted(error: &BackendError) -> bool {
    error.kind() == ErrorKind::TokenRegression
}

const LOCKED: &str = "the name's row, or its table, is locked by another transaction; nothing was changed. Look for \
     a long transaction on the tables of leasehold (pg_locks, pg_stat_activity)";

/// Whether a statement was rolled back because it waited too long for a lock.
pub(crate) fn is_lock_timeout(error: &BackendError) -> bool {
    error.message() == LOCKED
}

const DISK_FULL: &str = "the server's disk is full; nothing was changed. Free some space";

/// Whether a statement was rolled back because a table could not grow.
pub(crate) fn is_disk_full(error: &BackendError) -> bool {
    error.effect() == Effect::None && error.message() == DISK_FULL
}

const READ_ONLY: &str = "this server is read-only now and may be a standby; nothing was changed. The client reconnects to find the primary";

/// Whether a write was refused by a server that is read-only.
pub(crate) fn is_read_only(error: &BackendError) -> bool {
    error.message() == READ_ONLY
}

const FULL: &str = "the server has no connection left (max_connections, or the CONNECTION LIMIT of this role or database); nothing was changed. Raise the limit, or find the clients in pg_stat_activity";

/// What to do about objects of others in our schema.
pub(crate) const FOREIGN: &str = "Nothing was changed. Choose another namespace, or leave that parameter out";

/// Whether a login was refused for want of a connection slot.
pub(crate) fn is_full(error: &BackendError) -> bool {
    error.message() == FULL
}

fn is_fatal(error: &PgDatabaseError) -> bool {
    matches!(error.severity(), PgSeverity::Fatal | PgSeverity::Panic)
}

/// An error of one statement, in the words of leasehold.
pub(crate) fn native(op: &'static str, does: Does, error: sqlx::Error) -> BackendError {
    let (kind, effect, message) = match said(&error) {
        Some(said) => {
            let (kind, message) = judge(said);
            // why: a statement that answers an error was rolled back, unless the session ended with it, or somebody
            // cancelled it, perhaps while its commit was under way. A session that was ended because it was idle has
            // not begun with it. The last two codes say that the outcome is unknown.
            let is_rolled_back = match said.code() {
                "57P05" => true,
                "57014" | "08P01" | "08007" | "40003" => false,
                _ => !is_fatal(said),
            };
            (kind, if is_rolled_back { Effect::None } else { does.unanswered() }, message)
        }
        None => match &error {
            // The login has shown that the server speaks it.
            sqlx::Error::Protocol(_) => (
                ErrorKind::Unavailable,
                does.unanswered(),
                "the response does not follow the PostgreSQL protocol; the client reconnects".to_owned(),
            ),
            sqlx::Error::ColumnDecode { .. } | sqlx::Error::ColumnNotFound(_) | sqlx::Error::Decode(_) => {
                (ErrorKind::Corrupt, does.unanswered(), STRANGE_TABLES.to_owned())
            }
            _ => (
                ErrorKind::Unavailable,
                does.unanswered(),
                "the connection was lost before the response arrived; the client reconnects".to_owned(),
            ),
        },
    };
    BackendError::new(kind, effect, SCHEME, op, message).with_source(error)
}

const STRANGE_TABLES: &str = "the tables of leasehold are not as expected: something altered their columns. Inspect them, or run \
     `leasehold init` with another namespace";

/// The classes and codes that the same statement meets again: bad data, a bad statement, a fixed limit of the server, a
/// refusal by a fence's trigger, and a caller's transaction that has failed.
const PERMANENT: [&str; 5] = ["22", "42", "54", "LH", "25P02"];

/// What a server's error means: kind, and what to do.
fn judge(error: &PgDatabaseError) -> (ErrorKind, String) {
    use ErrorKind::{ConfigInvalid, Corrupt, Other, PermissionDenied, Unavailable};
    let detail = one_line(error.message(), SAID_MAX);
    let code = error.code();
    let told = |kind, message: &str| (kind, message.to_owned());
    match code {
        "42501" => (
            PermissionDenied,
            format!(
                "this role lacks a privilege: {detail}. Nothing was changed; grant it (`leasehold init \
                 --print --role ROLE` prints the required grants)"
            ),
        ),
        "42P01" | "3F000" | "42703" | "42883" => (
            ConfigInvalid,
            format!(
                "the tables of leasehold are missing, or are not as expected ({detail}): run `leasehold init`, or look for what altered them"
            ),
        ),
        "23502" if error.column() == Some("token") => {
            (ErrorKind::TokenRegression, TokenError::NativeExhausted.to_string())
        }
        _ if code.starts_with("23") => told(
            Corrupt,
            "the tables of leasehold reject a valid row: something altered them. Nothing was changed",
        ),
        "25006" => told(Unavailable, READ_ONLY),
        "55P03" => told(Unavailable, LOCKED),
        "57014" => told(
            ErrorKind::Timeout,
            "the server cancelled the statement: it timed out, or another session cancelled it",
        ),
        "40001" | "40P01" => {
            told(Unavailable, "the transaction kept conflicting with concurrent updates; nothing was changed")
        }
        "53100" => told(Unavailable, DISK_FULL),
        "53200" => told(Unavailable, "the server is out of memory; nothing was changed"),
        "53300" => told(Unavailable, FULL),
        // Raised by schema.sql.
        "LH004" => (ConfigInvalid, format!("{detail}. {FOREIGN}")),
        "LH005" => {
            (ConfigInvalid, format!("{detail}. {}", one_line(error.hint().unwrap_or_default(), SAID_MAX)))
        }
        "LH006" => (Unavailable, detail),
        "57P01" | "57P02" => {
            told(Unavailable, "the server, or an operator, ended the connection; the client reconnects")
        }
        "57P03" => {
            told(Unavailable, "the server is starting, stopping or recovering; retry when it has finished")
        }
        "25P03" => told(
            Unavailable,
            "the server ended a transaction because this client was silent for too long; retry",
        ),
        "57P05" => {
            told(Unavailable, "the server ended the connection because it was idle; the client reconnects")
        }
        "22021" | "22P05" => {
            told(ConfigInvalid, "the database cannot hold this text: it needs ENCODING 'UTF8'")
        }
        // What a pooler in transaction mode makes of statements that are prepared by name.
        "26000" | "42P05" => (ConfigInvalid, behind_pooler()),
        "0A000" => told(
            Unavailable,
            "the tables of leasehold were altered concurrently; nothing was changed. The client reconnects",
        ),
        // Connection exceptions. PgBouncer reports all its own errors as 08P01: a server that is down, a full queue.
        _ if code.starts_with("08") => {
            (Unavailable, format!("the connection to the server failed ({code}: {detail}); retry"))
        }
        _ => {
            let is_permanent = PERMANENT.iter().any(|class| code.starts_with(class));
            (if is_permanent { Other } else { Unavailable }, format!("the server answers {code}: {detail}"))
        }
    }
}

const REFUSED: &str = "the server refuses the connection: see its log for the reason";
pub(crate) const NO_AUTHORITY: &str = "no certificate authority is trusted: give one in PEM with tls_ca. Without \
    it, a file in PGSSLROOTCERT or ~/.postgresql/root.crt must have a certificate";
pub(crate) const OTHER_AUTHORITY: &str = "the server's certificate is not signed by an authority in PGSSLROOTCERT or, if that is \
    unset, in ~/.postgresql/root.crt: give its authority with sslrootcert=FILE, or write sslrootcert=system";

/// What stood in the way of a connection. Nothing was asked on it yet.
pub(crate) fn connecting(op: &'static str, encrypted: bool, error: sqlx::Error) -> BackendError {
    let (kind, message) = match (&error, said(&error)) {
        (_, Some(said)) => judge_login(said),
        (sqlx::Error::Io(io), _) => io_trouble(io, encrypted),
        // Errors of the handshake come as I/O errors: these are about the files of this side.
        (sqlx::Error::Tls(tls) | sqlx::Error::Configuration(tls), _) => {
            let text = tls.to_string();
            let message = if text.contains("does not support TLS") {
                "the server offers no TLS: set ssl = on in its configuration, or use sslmode=disable on a \
                 trusted network"
            } else if text == NO_AUTHORITY || text == OTHER_AUTHORITY {
                text.as_str()
            } else if text.contains("UnsupportedCertVersion") {
                "the certificate of tls_cert or tls_ca is X.509 version 1, and version 3 is needed: sign it again with an extension, such as `openssl x509 -req -extfile` with basicConstraints=CA:FALSE"
            } else {
                "the TLS settings cannot be used: tls_ca and tls_cert need certificates in PEM, and tls_key the unencrypted key of tls_cert"
            };
            (ErrorKind::ConfigInvalid, message.to_owned())
        }
        // sqlx takes the end of the stream for an answer of zero.
        (sqlx::Error::Protocol(text), _) if text.contains("SSLRequest: 0x00") => {
            (ErrorKind::Unavailable, "the server closed the connection before it answered; retry".to_owned())
        }
        // An error message in place of the answer: the server could not start a process.
        (sqlx::Error::Protocol(text), _) if text.contains("SSLRequest: 0x45") => {
            (ErrorKind::Unavailable, REFUSED.to_owned())
        }
        (sqlx::Error::Protocol(_), _) => (
            ErrorKind::ConfigInvalid,
            "the server at this address does not speak PostgreSQL's protocol, or requires an unsupported \
             authentication method (password, MD5 and SCRAM are supported)"
                .to_owned(),
        ),
        _ => (ErrorKind::Unavailable, "no connection to the server could be established".to_owned()),
    };
    // why: nothing but the handshake was sent.
    let refused = BackendError::new(kind, Effect::None, SCHEME, op, message);
    if said(&error).is_some() { refused } else { refused.with_source(error) }
}

/// What the server has against a login. Its words are never repeated, nor parts of them: it may have been sent the password,
/// and tell it again.
fn judge_login(error: &PgDatabaseError) -> (ErrorKind, String) {
    use ErrorKind::{ConfigInvalid, PermissionDenied, Unavailable};
    const WRONG_PASSWORD: (ErrorKind, &str) = (
        PermissionDenied,
        "the server refuses role and password: check both (user and password in the store URL, or password_file)",
    );
    let (kind, message) = match error.code() {
        "28P01" => WRONG_PASSWORD,
        // PgBouncer has one code for all that it refuses.
        "08P01" if error.message().contains("authentication failed") => WRONG_PASSWORD,
        "28000" => (
            PermissionDenied,
            "the server rejects this role from this host, or there is no such role: check its pg_hba.conf, \
             sslmode and the client certificate",
        ),
        "42501" => {
            (PermissionDenied, "this role may not connect to the database: GRANT CONNECT ON DATABASE … TO …")
        }
        "3D000" => (
            ConfigInvalid,
            "the server has no such database: create it, or correct the path of the store URL (the default \
             database is named after the role)",
        ),
        "08P01" if error.message().contains("startup parameter") => return (ConfigInvalid, behind_pooler()),
        "08P01" if error.message().contains("max_client_conn") => {
            (Unavailable, "the pooler has no connection left: raise its max_client_conn")
        }
        "42704" | "42601" | "22023" | "55P02" => (
            ConfigInvalid,
            "the server refuses a setting of the session: check the parameter options and PGOPTIONS. PostgreSQL 14 or later is needed",
        ),
        "53300" | "57P01" | "57P02" | "57P03" => return judge(error),
        _ => (Unavailable, REFUSED),
    };
    (kind, message.to_owned())
}

fn io_trouble(error: &std::io::Error, encrypted: bool) -> (ErrorKind, String) {
    use std::io::ErrorKind as Io;
    if let Some(trouble) = tls_trouble(error, SCHEMES) {
        return trouble;
    }
    let message = match error.kind() {
        Io::ConnectionRefused => "the connection was refused: is the server running?".to_owned(),
        Io::NotFound => "a file is missing: the server's socket (is the server running?), or a PEM file of tls_ca, \
             tls_cert or tls_key".to_owned(),
        Io::PermissionDenied => {
            return (
                ErrorKind::PermissionDenied,
                "this user may not use the server's socket, or not read a PEM file".to_owned(),
            );
        }
        Io::TimedOut => "no connection to the server within connect_timeout: is it reachable? On a slow link, raise connect_timeout".to_owned(),
        Io::UnexpectedEof | Io::ConnectionReset | Io::BrokenPipe if encrypted => {
            "the server closed the connection during the handshake: it may ask for a client certificate (tls_cert, tls_key), or accept no more clients".to_owned()
        }
        Io::UnexpectedEof | Io::ConnectionReset | Io::BrokenPipe => {
            "the server closed the connection during the handshake: it may be starting, or accept no more clients".to_owned()
        }
        // A look-up that finds nothing has no kind of its own.
        _ if error.to_string().contains("lookup address") => "the store's host name resolves to no address: check its spelling and the name server".to_owned(),
        kind => format!("cannot connect to the server ({kind})"),
    };
    (ErrorKind::Unavailable, message)
}

/// No connection came about in time.
pub(crate) fn unconnected(op: &'static str) -> BackendError {
    let message = "connecting to the server timed out: is it reachable? On a slow link raise connect_timeout and op_timeout in the URL";
    ERRORS
        .refused(op, ErrorKind::Unavailable, message)
        .with_source(std::io::Error::from(std::io::ErrorKind::TimedOut))
}

/// An answer that no statement of ours gives.
pub(crate) fn strange(op: &'static str, does: Does) -> BackendError {
    ERRORS.unanswered(
        op,
        does,
        ErrorKind::Other,
        "the server's response does not match the statement that leasehold sent",
    )
}

/// The floor of all names is missing, or is none.
pub(crate) fn bad_floor(op: &'static str) -> BackendError {
    let message = "the row 'floor' of the table meta is missing or invalid: something altered it, and earlier tokens \
         may be larger than any that is known. Nothing was granted. Delete that row, run `leasehold init` \
         to recreate it above all tokens in the table, and raise the epoch with `leasehold epoch raise` as \
         many times as it was raised before";
    ERRORS.refused(op, ErrorKind::Corrupt, message)
}

/// A row that leasehold did not write.
pub(crate) fn corrupt(op: &'static str, what: &str) -> BackendError {
    let message = format!(
        "a row of the table leases was not written by leasehold, or by a newer version ({what}); it was left as it is and nothing was granted. Update leasehold, or delete the row"
    );
    ERRORS.refused(op, ErrorKind::Corrupt, message)
}

/// No larger epoch exists.
pub(crate) fn last_epoch(op: &'static str) -> BackendError {
    let message = format!("no larger epoch exists: {} is the last one", Token::EPOCH_MAX);
    ERRORS.refused(op, ErrorKind::TokenRegression, message)
}

/// What to do about a pooler that was not declared.
pub(crate) fn behind_pooler() -> String {
    "a pooler between this program and the server shares its sessions with other clients: set \
     pooler=session if it is in session mode, else pooler=transaction (leases in rows only), and remove \
     the parameter options and PGOPTIONS; or connect directly to the server"
        .to_owned()
}
