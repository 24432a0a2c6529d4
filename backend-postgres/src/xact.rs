//! A lease that lasts for one of your own transactions: no watchdog, no renewals, no extra connection.
//!
//! The name is locked by a transaction-level advisory lock, which PostgreSQL releases when the transaction
//! ends, however it ends. It excludes, and is excluded by, leases of the same name in
//! either [`Mode`](crate::Mode). It also works through a
//! pooler in transaction mode. The transaction's writes are committed while the name is held, or not at all,
//! so no fence is needed in the same database. For other resources there is a token, which is larger than
//! those of all transactions committed earlier.
//!
//! The name has no TTL. Set `idle_in_transaction_session_timeout`, as below, so that a frozen client does not keep it. That
//! timeout also frees the name of a client that works elsewhere for so long, and nothing tells that client.
//!
//! A failover can lose a lease whose holder still works. For 30 s after one, attempts therefore fail with
//! [`XactError::Recovering`], unless the standby was synchronous or no client has ever taken a lease in the schema.
//!
//! ```no_run
//! # use sqlx::{Connection, PgConnection};
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use leasehold_postgres::xact::{Xact, XactAttempt};
//!
//! let xact = Xact::default();
//! let mut db = PgConnection::connect("postgres://app@localhost/app").await?;
//! let mut tx = db.begin().await?;
//! sqlx::query("SET LOCAL idle_in_transaction_session_timeout = '5s'").execute(&mut *tx).await?;
//! if let XactAttempt::Granted(token) = xact.try_acquire(&mut tx, &"reports/nightly".parse()?).await? {
//!     sqlx::query("INSERT INTO report (fence) VALUES ($1)").bind(token.as_i64()).execute(&mut *tx).await?;
//!     tx.commit().await?; // the name is free again
//! }
//! # Ok(())
//! # }
//! ```

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use leasehold_core::backend::Promotion;
use leasehold_core::{BootTime, LeaseName, Token};
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Executor as _, Postgres, Row as _, Transaction};

use crate::Namespace;
use crate::conn::survey::{Survey, survey_sql};
use crate::fragments::expand;
use crate::statements::{Literal, Statement};

/// Leases for the length of a transaction, in one namespace. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Xact {
    acquire: Statement,
    name: Statement,
    /// None if the recovery delay is off.
    survey: Option<Arc<str>>,
    /// The last promoted server process, and since when it is known to be the primary.
    promoted: Arc<Mutex<Option<(String, Instant)>>>,
}

/// The result of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum XactAttempt {
    /// The name is this transaction's until it ends.
    Granted(Token),
    /// Another client holds the name, or held it and may not know yet that it lost it. End the transaction soon: if that
    /// client was granted the name during the attempt, its renewals wait for the transaction.
    Held,
}

/// Why an attempt failed. Roll the transaction back.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum XactError {
    /// The tables or their token floor are missing: run the output of [`schema_sql`](crate::schema_sql), or
    /// connect once with `schema=auto`.
    #[error("the tables of leasehold are missing in this database, or incomplete: run `leasehold init` once")]
    NotPrepared,
    /// The row of the name was not written by leasehold, or by a newer version.
    #[error("the row of this name was not written by leasehold, or by a newer version: nothing was granted")]
    Corrupt,
    /// The server has failed over, or restarted without `fsync`. Try again after this long.
    #[error(
        "the server has restarted or failed over, and may have forgotten leases that are still held; nothing is granted for another {}s",
        .0.as_millis().div_ceil(1000)
    )]
    Recovering(Duration),
    /// The query failed. After a serialisation failure (40001), retry in a new transaction.
    #[error("the request for the lease failed: {0}")]
    Sqlx(#[from] sqlx::Error),
}

leasehold_core::debug_as_display!(XactError);
leasehold_core::other_errors!(XactError);

impl Xact {
    /// Leases whose names are in the schema `namespace`.
    pub fn new(namespace: &Namespace) -> Self {
        Xact {
            acquire: Statement::new(&expand("xact", include_str!("sql/xact.sql")), namespace),
            name: Statement::new(include_str!("sql/lock_name.sql"), namespace),
            survey: Some(survey_sql(namespace).into()),
            promoted: Arc::default(),
        }
    }

    /// Grants names at once after a failover, as `recovery_delay=0` does. That is safe if only transactions take them.
    #[must_use]
    pub fn without_recovery_delay(self) -> Self {
        Xact { survey: None, ..self }
    }

    /// Fails during the recovery delay of the server that has answered `survey`.
    fn refuse_recovering(&self, survey: &PgRow) -> Result<(), XactError> {
        // As local, so that a new server is used at once.
        let mut server = Survey::read(survey)?.incarnation(true, BootTime::ZERO..BootTime::ZERO);
        if let Promotion::Ago(at_least) = &mut server.promotion {
            // The server's own bound starts anew with each checkpoint.
            let mut promoted = self.promoted.lock().unwrap_or_else(PoisonError::into_inner);
            promoted.take_if(|(process, _)| *process != server.process);
            let now = Instant::now();
            let (_, since) = promoted.get_or_insert_with(|| (server.process.clone(), now));
            *since = now.checked_sub(*at_least).map_or(*since, |shown| shown.min(*since));
            *at_least = (now - *since).max(*at_least);
        }
        server.recovers_in().map_or(Ok(()), |left| Err(XactError::Recovering(left)))
    }

    /// Makes one attempt inside `transaction`, without waiting for a holder. If the name is acquired inside a
    /// savepoint (a nested transaction), rolling that back releases it too.
    ///
    /// The first transaction that ever uses a name creates its row: until it ends, other attempts on that
    /// name wait for it.
    ///
    /// # Errors
    /// [`XactError`].
    ///
    /// # Cancel safety
    /// The lock is released when the transaction ends.
    pub async fn try_acquire(
        &self,
        transaction: &mut Transaction<'_, Postgres>,
        name: &LeaseName,
    ) -> Result<XactAttempt, XactError> {
        let missing = |error: sqlx::Error| match error.as_database_error().and_then(|e| e.code()).as_deref() {
            Some("42P01" | "3F000") => XactError::NotPrepared,
            _ => XactError::Sqlx(error),
        };
        for is_first in [true, false] {
            // As text: the survey then costs no round trip, and a pooler has no statement to keep.
            let survey = self.survey.as_ref().filter(|_| is_first);
            let text = survey.map_or_else(String::new, |survey| format!("{survey}; "));
            let text = text + &self.acquire.with(&[Literal::Name(name)]);
            let mut rows = (**transaction).fetch_all(AssertSqlSafe(text)).await.map_err(missing)?;
            let is_permit_taken: bool = rows.pop().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
            let row = rows.pop().ok_or(sqlx::Error::RowNotFound)?;
            rows.first().map_or(Ok(()), |survey| self.refuse_recovering(survey))?;
            if is_permit_taken {
                return Ok(XactAttempt::Held);
            }
            if let Some(token) = row.try_get::<Option<i64>, _>("granted")? {
                return Token::try_from(token).map(XactAttempt::Granted).map_err(|_| XactError::Corrupt);
            }
            if !row.try_get::<bool, _>("prepared")? {
                return Err(XactError::NotPrepared);
            }
            if row.try_get::<i16, _>("format")? != 1 {
                return Err(XactError::Corrupt);
            }
            if row.try_get::<bool, _>("present")? || !is_first {
                return Ok(XactAttempt::Held);
            }
            let query = self.name.query().bind(name.as_str().to_owned()).persistent(false);
            (**transaction).execute(query).await?;
        }
        Ok(XactAttempt::Held)
    }
}

impl Default for Xact {
    fn default() -> Self {
        Xact::new(&Namespace::default())
    }
}
