//! Why a call failed, and how that is reported.

use leasehold_core::{BackendError, Effect, ErrorKind, TokenError};

use crate::backend::NAME;

/// PostgreSQL's `too_many_connections`.
const SERVER_IS_FULL: &str = "53300";

#[derive(Debug)]
pub(crate) enum Error {
    Closed,
    Connect(sqlx::Error),
    Statement(sqlx::Error),
    Timeout,
    NoToken(TokenError),
    /// Names the column whose value is invalid.
    Corrupt(&'static str),
}

impl Error {
    /// `if_sent` is the effect of the call if its statements may have reached the server.
    pub(crate) fn report(self, op: &'static str, if_sent: Effect) -> BackendError {
        let new = |kind, effect, message: String| BackendError::new(kind, effect, NAME, op, message);
        match self {
            // why: a call gets its connection before it sends anything.
            Error::Closed => new(ErrorKind::Closed, Effect::None, "the backend is closed".to_owned()),
            Error::Connect(error) => {
                let code = error.as_database_error().and_then(|error| error.code());
                // why: as above.
                let report = new(ErrorKind::Unavailable, Effect::None, format!("cannot connect: {error}"));
                if code.as_deref() == Some(SERVER_IS_FULL) { report.with_connection_limit() } else { report }
            }
            Error::Statement(error) => new(ErrorKind::Unavailable, if_sent, error.to_string()),
            Error::Timeout => new(ErrorKind::Timeout, if_sent, "the server did not respond".to_owned()),
            // why: found before the write.
            Error::NoToken(error) => new(ErrorKind::TokenRegression, Effect::None, error.to_string()),
            // why: found before the write.
            Error::Corrupt(column) => new(ErrorKind::Corrupt, Effect::None, format!("invalid {column}")),
        }
    }
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        Error::Statement(error)
    }
}

impl From<TokenError> for Error {
    fn from(error: TokenError) -> Self {
        Error::NoToken(error)
    }
}
