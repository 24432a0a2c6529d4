//! What the errors of the server and the driver mean.

use leasehold_backend_common::net::{Schemes, tls_trouble};
use leasehold_backend_common::one_line;
use leasehold_core::ErrorKind;
use leasehold_record::StoreError;
use sqlx::mysql::MySqlDatabaseError;

pub(crate) const NO_SUCH_TABLE: u16 = 1146;
/// A changed row, a duplicate key and a deadlock. The server has rolled the statement back.
pub(crate) const CONFLICTS: [u16; 3] = [1020, 1062, 1213];

const SCHEMES: Schemes = Schemes { plain: "mysql://", tls: "mysql://" };

pub(crate) fn number(error: &sqlx::Error) -> Option<u16> {
    Some(error.as_database_error()?.try_downcast_ref::<MySqlDatabaseError>()?.number())
}

/// A failover may end this state, so it is retryable.
pub(crate) fn read_only() -> StoreError {
    let message = "the server is read-only, as a replica is: connect to the primary";
    StoreError::refused(ErrorKind::Unavailable, message)
}

pub(crate) fn of_statement(error: sqlx::Error) -> StoreError {
    let Some(number) = number(&error) else { return error.into() };
    let said = one_line(error.as_database_error().map_or("", |error| error.message()), 200);
    let refused = |kind, advice| StoreError::refused(kind, format!("{said}: {advice}"));
    match number {
        1044 | 1142 | 1143 => refused(
            ErrorKind::PermissionDenied,
            "have an administrator run the statements that `leasehold init --print --role USER` prints",
        ),
        NO_SUCH_TABLE => refused(
            ErrorKind::ConfigInvalid,
            "run `leasehold init`, or the statements of `leasehold init --print`",
        ),
        // An unknown column, one without a default, or one that is too short.
        1054 | 1364 | 1406 => {
            refused(ErrorKind::Corrupt, "the table was not created by leasehold; choose another namespace")
        }
        1820 => refused(ErrorKind::PermissionDenied, "the account's password has expired; set a new one"),
        1290 | 1792 | 1836 => read_only(),
        // ProxySQL pins the session at its `SET`. Avoiding that would only send the reads to a replica.
        9006 => refused(
            ErrorKind::ConfigInvalid,
            "leases need the primary for reads too; add a ProxySQL query rule that sends all statements of this user to \
             the writer's hostgroup",
        ),
        1205 => StoreError::throttled(
            format!("{said}: another session has locked the table or one of its rows"),
            None,
        ),
        1226 => StoreError::throttled(format!("{said}: raise the account's limit"), None),
        _ => StoreError::unknown(ErrorKind::Unavailable, format!("{said} (error {number})")),
    }
}

/// The server's response to a login is never shown, because it could repeat the password (I12).
pub(crate) fn of_login(error: sqlx::Error) -> StoreError {
    let (kind, message) = match (number(&error), &error) {
        (Some(1045 | 1698), _) => (
            ErrorKind::PermissionDenied,
            "the server rejected the login: check the user, the password, and whether the account requires TLS",
        ),
        (Some(3118 | 3955 | 4151), _) => {
            (ErrorKind::PermissionDenied, "the account is locked: have an administrator unlock it")
        }
        (Some(1820 | 1862), _) => {
            (ErrorKind::PermissionDenied, "the account's password has expired: set a new one")
        }
        (Some(1130), _) => {
            (ErrorKind::PermissionDenied, "the server has no account for this host: create one")
        }
        (Some(1044), _) => (
            ErrorKind::PermissionDenied,
            "the user may not use the database, or it does not exist: see `leasehold init --print --role USER`",
        ),
        (Some(1049), _) => {
            (ErrorKind::ConfigInvalid, "the database does not exist: create it, or correct the URL")
        }
        (Some(3159), _) => (ErrorKind::ConfigInvalid, "the server requires TLS: remove sslmode=disable"),
        (Some(1040 | 1203 | 1226), _) => {
            return StoreError::connection_limit(
                "the server or the account has reached its limit of connections",
            );
        }
        (Some(number), _) => {
            return StoreError::refused(
                ErrorKind::Unavailable,
                format!("the login failed with error {number}"),
            );
        }
        (_, sqlx::Error::Configuration(_)) => (
            ErrorKind::ConfigInvalid,
            "the account's authentication plugin needs TLS, unless the server has the password cached: remove sslmode=disable \
             or useSSL=false, and enable TLS on the server",
        ),
        (_, sqlx::Error::Tls(cause)) if cause.to_string().contains("does not support TLS") => (
            ErrorKind::ConfigInvalid,
            "the server does not support TLS: enable it there, or give sslmode=disable and no certificates",
        ),
        // The TLS library reports a rejected certificate as invalid data.
        (_, sqlx::Error::Io(io)) if io.kind() != std::io::ErrorKind::InvalidData => return error.into(),
        (_, sqlx::Error::Io(_) | sqlx::Error::Tls(_)) => {
            let message = format!(
                "TLS failed ({error}): give the server's CA in tls_ca and use the name in its certificate, or choose \
                 another sslmode"
            );
            // The shared advice names schemes, whereas sslmode selects TLS here.
            let is_permanent = matches!(error, sqlx::Error::Tls(_))
                || tls_trouble(&error, SCHEMES).is_some_and(|(kind, _)| kind != ErrorKind::Unavailable);
            let kind = if is_permanent { ErrorKind::ConfigInvalid } else { ErrorKind::Unavailable };
            return StoreError::refused(kind, message);
        }
        _ => (
            ErrorKind::ConfigInvalid,
            "the login was not understood: check that this is a MySQL server, and that the account uses \
             mysql_native_password or caching_sha2_password",
        ),
    };
    StoreError::refused(kind, message)
}

#[cfg(test)]
mod tests {
    use leasehold_backend_common::rustls::{AlertDescription, CertificateError, Error};

    use super::*;

    #[test]
    fn only_listed_tls_errors_are_permanent() {
        for (cause, kind) in [
            (Error::InvalidCertificate(CertificateError::UnknownIssuer), "ConfigInvalid"),
            (Error::AlertReceived(AlertDescription::ProtocolVersion), "ConfigInvalid"),
            (Error::AlertReceived(AlertDescription::CertificateRequired), "ConfigInvalid"),
            (Error::AlertReceived(AlertDescription::InternalError), "Unavailable"),
        ] {
            let error = of_login(std::io::Error::new(std::io::ErrorKind::InvalidData, cause).into());
            assert!(format!("{error:?}").starts_with(kind), "{error:?}");
        }
    }
}
