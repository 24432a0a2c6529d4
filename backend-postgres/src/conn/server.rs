//! What the server is: looked at when a connection is made, before anything is asked on it.

use leasehold_core::{BackendError, ErrorKind};
use sqlx::Row as _;
use sqlx::postgres::PgRow;

use crate::Pooler;
use crate::conn::abandoned::Process;
use crate::error::{Does, ERRORS, behind_pooler, native};

/// Oldest server: idle sessions can be given an end since then.
const VERSION_MIN: i32 = 140_000;

/// What `session.sql` tells.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Server {
    version: i32,
    in_recovery: bool,
    read_only: bool,
    encoding: String,
    /// What this session was given when it began; something else where a pooler hands out sessions of its own.
    session: String,
    /// The server's process for it.
    pub(crate) process: Process,
    pub(crate) server_us: u64,
}

impl Server {
    pub(crate) fn read(op: &'static str, row: &PgRow) -> Result<Self, BackendError> {
        let read = || {
            Ok(Server {
                version: row.try_get("version")?,
                in_recovery: row.try_get("in_recovery")?,
                read_only: row.try_get("read_only")?,
                encoding: row.try_get("encoding")?,
                session: row.try_get("session")?,
                process: Process {
                    pid: row.try_get("pid")?,
                    login_us: row.try_get("server_us")?,
                    server_started_us: row.try_get("started_us")?,
                },
                server_us: u64::try_from(row.try_get::<i64, _>("server_us")?).unwrap_or(0),
            })
        };
        read().map_err(|e| native(op, Does::Read, e))
    }

    /// Refuses a server that cannot keep leases. `session` is what this session was given.
    pub(crate) fn judge(&self, op: &'static str, pooler: Pooler, session: &str) -> Result<(), BackendError> {
        let wrong = |message: String| Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, message));
        if self.version < VERSION_MIN {
            let (major, oldest) = (self.version / 10_000, VERSION_MIN / 10_000);
            return wrong(format!(
                "the server is PostgreSQL {major}, and leasehold needs {oldest} or later: update it"
            ));
        }
        if self.encoding != "UTF8" {
            let encoding = &self.encoding;
            return wrong(format!(
                "the database encoding is {encoding}, which cannot hold every lease name: create a \
                 database with ENCODING 'UTF8' for the leases"
            ));
        }
        if pooler == Pooler::None && self.session != session {
            return wrong(behind_pooler());
        }
        if self.in_recovery {
            let message = "this server is a standby, or still recovering, and is read-only: connect to the primary \
                 (list all hosts in the store URL to find it automatically)";
            return Err(ERRORS.refused(op, ErrorKind::Unavailable, message));
        }
        if self.read_only {
            return wrong(
                "transactions of this role are read-only (default_transaction_read_only): ALTER ROLE … SET default_transaction_read_only = off"
                    .to_owned(),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Server {
        Server { version: 150_018, encoding: "UTF8".to_owned(), session: "s".to_owned(), ..Server::default() }
    }

    #[test]
    fn servers_that_cannot_keep_leases_are_refused() {
        use ErrorKind::{ConfigInvalid, Unavailable};
        assert!(good().judge("connect", Pooler::None, "s").is_ok());
        for (server, kind, word) in [
            (Server { version: 130_012, ..good() }, ConfigInvalid, "14"),
            (Server { encoding: "LATIN1".to_owned(), ..good() }, ConfigInvalid, "LATIN1"),
            (Server { session: "other".to_owned(), ..good() }, ConfigInvalid, "pooler=transaction"),
            (Server { in_recovery: true, ..good() }, Unavailable, "primary"),
            (Server { read_only: true, ..good() }, ConfigInvalid, "read-only"),
        ] {
            let error = server.judge("connect", Pooler::None, "s").expect_err(word);
            assert!(error.kind() == kind && error.message().contains(word), "{error}");
        }
        let pooled = Server { session: String::new(), ..good() };
        assert!(pooled.judge("connect", Pooler::Transaction, "s").is_ok());
    }
}
