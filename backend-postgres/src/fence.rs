//! The resource's side: values, and transactions of the user's own, that refuse a late writer.
//!
//! The highest token seen under a name is a row of the table `fence`, apart from the leases: a transaction of the
//! user's that holds it, however long, delays other writers of the same resource, and no renewal.
//!
//! * [`Fence::check`] checks and raises the mark inside the user's own transaction: mark and write are committed
//!   together or not at all.
//! * [`Fence::trigger_sql`] prints a trigger that makes a table do so by itself, for writers that know nothing of
//!   leasehold but the token that they write.
//! * `FencedStore` keeps small values.

use leasehold_backend_common::fence::Change;
use leasehold_backend_common::fenced_store;
use leasehold_core::backend::{RecordKind, Removal};
use leasehold_core::{BackendError, ErrorKind, Fenced, FencedValue, LeaseName, Semaphore, Stale, Token};
use sqlx::postgres::PgRow;
use sqlx::{Connection as _, Executor as _, PgConnection, Postgres, Row as _, Transaction};

use crate::backend::PostgresBackend;
use crate::conn::login::Purpose;
use crate::conn::session::Session;
use crate::error::{Does, ERRORS, corrupt, strange};
use crate::lease::record::get;
use crate::statements::{Literal, PgQuery, Statement, in_schema};
use crate::{Mode, Namespace, SCHEME};

const ADVANCE: &str = include_str!("sql/fence_advance.sql");
const PUT: &str = include_str!("sql/fence_put.sql");
const HIGHEST: &str = include_str!("sql/fence_highest.sql");
const TRIGGER: &str = include_str!("sql/fence_trigger.sql");
/// What a trigger's refusal is told by.
const STALE_CODE: &str = "LH001";

/// Why a token was not accepted.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum FenceError {
    /// A larger token was already seen. Roll the transaction back.
    #[error(transparent)]
    Stale(#[from] Stale),
    /// The table of high-water marks is missing: run the output of [`schema_sql`](crate::schema_sql), or
    /// connect once with `schema=auto`.
    #[error("the table fence of leasehold is missing in this database: run `leasehold init` once")]
    NotPrepared,
    /// The high-water mark of this name is not a valid token: another program wrote it.
    #[error(
        "the high-water mark of this name in the table fence was not written by leasehold: nothing was \
         accepted"
    )]
    Corrupt,
    /// A newer leasehold has changed the tables, to this version. Roll the transaction back.
    #[error(
        "the fence tables have version {0}, which this leasehold does not know: upgrade it. Nothing was accepted"
    )]
    NewerVersion(i64),
    /// The query failed. Roll the transaction back.
    #[error("the fence check failed: {0}")]
    Sqlx(#[from] sqlx::Error),
    /// [`Fence::check_on`] got a connection outside a transaction.
    #[error(
        "a fence check outside a transaction protects no write: call `begin` first. Nothing was accepted"
    )]
    NoTransaction,
}

leasehold_core::debug_as_display!(FenceError);
leasehold_core::other_errors!(FenceError);

/// The fence of one namespace, for use in your own transactions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Fence {
    advance: Statement,
    put: Statement,
    highest: Statement,
    namespace: Namespace,
}

impl Fence {
    /// The fence whose high-water marks are in the schema `namespace`.
    pub fn new(namespace: &Namespace) -> Self {
        Fence {
            advance: Statement::new(ADVANCE, namespace),
            put: Statement::new(PUT, namespace),
            highest: Statement::new(HIGHEST, namespace),
            namespace: namespace.clone(),
        }
    }

    /// Checks `token` for `name` inside the caller's transaction, and records it as the high-water mark.
    ///
    /// Call it first in the transaction: the mark stays locked until the transaction ends, so no other client
    /// writes under this name meanwhile. Roll back if it fails.
    ///
    /// So that a frozen holder cannot block its successor, the server ends the transaction once it has been idle for
    /// 30 s. A session's own `idle_in_transaction_session_timeout` of up to an hour applies instead.
    ///
    /// ```no_run
    /// # use leasehold_core::{LeaseName, Token};
    /// # use sqlx::{Connection, PgConnection};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let fence = leasehold_postgres::Fence::default();
    /// # let (name, token): (LeaseName, Token) = ("reports/nightly".parse()?, Token::new(8)?);
    /// let mut db = PgConnection::connect("postgres://app@localhost/app").await?;
    /// let mut tx = db.begin().await?;
    /// fence.check(&mut tx, &name, token).await?; // the token of the lease you hold
    /// sqlx::query("INSERT INTO report VALUES ('monday')").execute(&mut *tx).await?;
    /// tx.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`FenceError`]; the mark is unchanged then.
    ///
    /// # Cancel safety
    /// The mark is part of the transaction and is rolled back with it.
    pub async fn check(
        &self,
        transaction: &mut Transaction<'_, Postgres>,
        name: &LeaseName,
        token: Token,
    ) -> Result<(), FenceError> {
        self.check_on(transaction, name, token).await
    }

    /// As [`Fence::check`], for code that has the transaction's connection.
    ///
    /// # Errors
    /// As [`Fence::check`]; [`FenceError::NoTransaction`] unless sqlx's `begin` has started a transaction on it.
    ///
    /// # Cancel safety
    /// As [`Fence::check`].
    pub async fn check_on(
        &self,
        connection: &mut PgConnection,
        name: &LeaseName,
        token: Token,
    ) -> Result<(), FenceError> {
        if !connection.is_in_transaction() {
            return Err(FenceError::NoTransaction);
        }
        let query = self.advance.query().bind(name.as_str().to_owned()).bind(token.as_i64());
        self.accepted(connection, name, token, query).await
    }

    /// Like [`Fence::check`], and also stores a value that `FencedStore` reads, such as the record of a step
    /// ([`StepLog::entry`](leasehold_core::StepLog::entry)) in the same transaction as the step's effect. One
    /// statement.
    ///
    /// # Errors
    /// [`FenceError`]; nothing was written then.
    ///
    /// # Cancel safety
    /// The mark and the value are part of the transaction and are rolled back with it.
    pub async fn put(
        &self,
        transaction: &mut Transaction<'_, Postgres>,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<(), FenceError> {
        let query = self.put.query().bind(name.as_str().to_owned()).bind(token.as_i64());
        let query = query.bind(key.to_owned()).bind(value.to_vec());
        self.accepted(transaction, name, token, query).await
    }

    /// Carries out a statement that answers a row where the token was accepted.
    async fn accepted(
        &self,
        transaction: &mut PgConnection,
        name: &LeaseName,
        token: Token,
        query: PgQuery,
    ) -> Result<(), FenceError> {
        let missing = |e: sqlx::Error| match code(&e).as_deref() {
            Some("42P01" | "3F000") => FenceError::NotPrepared,
            _ => FenceError::Sqlx(e),
        };
        // Not prepared by name: the transaction may be one behind a pooler.
        if !transaction.fetch_all(query.persistent(false)).await.map_err(missing)?.is_empty() {
            return Ok(());
        }
        let query = self.highest.query().bind(name.as_str().to_owned()).persistent(false);
        let rows = transaction.fetch_all(query).await?;
        refuse_newer(&rows)?;
        let highest = rows.first().and_then(|row| row.try_get::<i64, _>(0).ok());
        match highest.and_then(|n| Token::try_from(n).ok()) {
            Some(highest) => {
                leasehold_core::metrics::fencing_rejected(SCHEME);
                Err(Stale { presented: token, highest }.into())
            }
            None => Err(FenceError::Corrupt),
        }
    }

    /// The SQL that makes `table` reject stale tokens itself. Every insert or update must write the token of
    /// the lease `name` to the column `column` (of type bigint). It fails, with the error that
    /// [`Fence::stale`] parses, if the token is smaller than one seen before. An `UPDATE` that does not set
    /// the column fails too. Deletes are not checked. A table may have one fence per column.
    /// A writer's transaction gets the idle timeout of [`Fence::check`].
    ///
    /// Writers need no privileges on leasehold's tables: the trigger's function runs with the privileges of
    /// the role that ran these statements. Run them only for tables whose owner may have those privileges.
    ///
    /// `table` may have a schema before it (`app.report`); names are quoted, so that their case counts.
    pub fn trigger_sql(&self, table: &str, column: &str, name: &LeaseName) -> String {
        let quoted = |text: &str| format!("\"{}\"", text.replace('"', "\"\""));
        let literal = |text: &str| format!("'{}'", text.replace('\'', "''"));
        let table: Vec<String> = table.split('.').map(quoted).collect();
        let table = table.join(".");
        let hex = |text: &str| text.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
        // FNV-1a: a trigger's name has 63 bytes, and has to stay the same in every release.
        let id =
            column.bytes().fold(0x811c_9dc5_u32, |id, byte| (id ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        // In one pass, so that a user's text is never taken for a placeholder.
        let template = in_schema(TRIGGER, &self.namespace);
        let parts = template.split(['{', '}']).map(|part| match part {
            "table" => table.clone(),
            "table_hex" => hex(&table),
            "name" => literal(name.as_str()),
            "column" => literal(column),
            "column_hex" => hex(column),
            "quoted_column" => quoted(column),
            "id" => format!("{id:08x}"),
            text => text.to_owned(),
        });
        parts.collect()
    }

    /// Reads the error of a trigger that refused `presented`; none for any other error.
    pub fn stale(error: &sqlx::Error, presented: Token) -> Option<Stale> {
        let sqlx::Error::Database(error) = error else { return None };
        if error.code()? != STALE_CODE {
            return None;
        }
        let detail = error.try_downcast_ref::<sqlx::postgres::PgDatabaseError>()?.detail()?;
        Some(Stale { presented, highest: detail.parse().ok()? })
    }
}

impl Default for Fence {
    fn default() -> Self {
        Fence::new(&Namespace::default())
    }
}

fn code(error: &sqlx::Error) -> Option<String> {
    match error {
        sqlx::Error::Database(error) => error.code().map(|code| code.into_owned()),
        _ => None,
    }
}

/// Fails if the answer to [`HIGHEST`] names a newer version.
fn refuse_newer(rows: &[PgRow]) -> Result<(), FenceError> {
    let newer = rows.first().and_then(|row| row.try_get("newer_version").ok());
    newer.map_or(Ok(()), |version| Err(FenceError::NewerVersion(version)))
}

fenced_store!(PostgresBackend, SCHEME, get_or_put_fenced, has_two_idle);

impl PostgresBackend {
    async fn fenced(&self, name: &LeaseName, token: Token, change: Change) -> Result<Fenced, BackendError> {
        let (store, op) = (&self.store, change.op());
        let (advance, put) = (&store.statements.fence_advance, &store.statements.fence_put);
        let rows = match &change {
            Change::Advance => {
                let query = || advance.query().bind(name.as_str().to_owned()).bind(token.as_i64());
                store.call(op, Does::Write, query).await
            }
            Change::Put { key, value } => {
                Self::refuse_key(op, key)?;
                let query = || {
                    let query = put.query().bind(name.as_str().to_owned()).bind(token.as_i64());
                    query.bind(key.clone()).bind(value.clone())
                };
                store.call(op, Does::Write, query).await
            }
            Change::Purge => {
                let arguments = [Literal::Name(name), Literal::Token(token)];
                let purge = store.statements.fence_purge.with(&arguments);
                let text = format!("{}; {purge}", advance.with(&arguments));
                let run = async |session: &mut Session| session.run_to_commit(op, &text).await;
                store.with_session(store.new_call(op), Does::Write, Purpose::Calls, run).await
            }
        };
        // A row means that the token was accepted; without one, the mark tells why not.
        if !rows.map_err(|e| e.with_name(name))?.is_empty() {
            return Ok(Fenced::Accepted);
        }
        let rows = self
            .fenced_rows(op, name, || store.statements.fence_highest.query().bind(name.as_str().to_owned()));
        let rows = rows.await?;
        refuse_newer(&rows).map_err(|e| ERRORS.refused(op, ErrorKind::ConfigInvalid, e.to_string()))?;
        let highest: i64 = get(op, rows.first().ok_or_else(|| strange(op, Does::Read))?, "highest")?;
        let highest = Token::try_from(highest).map_err(|_| {
            corrupt(op, "the high-water mark of this name is not a valid token").with_name(name)
        })?;
        Ok(Fenced::Stale(Stale { presented: token, highest }))
    }

    async fn fenced_rows(
        &self,
        op: &'static str,
        name: &LeaseName,
        query: impl Fn() -> PgQuery + Send + Sync,
    ) -> Result<Vec<PgRow>, BackendError> {
        self.store.call(op, Does::Read, query).await.map_err(|e| e.with_name(name))
    }

    /// Refuses a key that PostgreSQL has no room for.
    fn refuse_key(op: &'static str, key: &str) -> Result<(), BackendError> {
        if !key.contains('\0') {
            return Ok(());
        }
        let message = "a key may not contain a NUL character on PostgreSQL; nothing was written";
        Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, message))
    }

    fn has_two_idle(&self) -> bool {
        self.store.pool().idle() >= 2
    }

    async fn get_fenced(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        const OP: &str = "get";
        if Self::refuse_key(OP, key).is_err() {
            return Ok(None);
        }
        let statement = &self.store.statements.fence_get;
        let query = || statement.query().bind(name.as_str().to_owned()).bind(key.to_owned());
        let (store, arguments) = (&self.store, [Literal::Name(name), Literal::Text(key)]);
        let rows = match store.run_unprepared(store.new_call(OP), Does::Read, statement, &arguments).await {
            Some(rows) => rows.map_err(|e| e.with_name(name))?,
            None => self.fenced_rows(OP, name, query).await?,
        };
        rows.first().map(|row| value_of(OP, name, row)).transpose()
    }

    async fn get_or_put_fenced(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
    ) -> Result<Option<FencedValue>, BackendError> {
        const OP: &str = "put";
        let (store, statement) = (&self.store, &self.store.statements.fence_get_or_put);
        // The lease of an advisory client is in another table.
        if store.config.mode == Mode::Rows {
            Self::refuse_key(OP, key)?;
            // The attempt that follows a first limit would take two more round trips to create its permit's row.
            let semaphore =
                RecordKind::lock_of(name, Removal::WhenIdle).and_then(|lock| Semaphore::named(&lock));
            let permit = semaphore.map_or_else(|| name.clone(), |semaphore| semaphore.permit(0));
            let query = || {
                let query = statement.query().bind(name.as_str().to_owned()).bind(key.to_owned());
                query.bind(value.to_vec()).bind(vec![permit.as_str().to_owned()])
            };
            let arguments =
                [Literal::Name(name), Literal::Text(key), Literal::Bytes(value), Literal::Names(&permit)];
            let rows =
                match store.run_unprepared(store.new_call(OP), Does::Write, statement, &arguments).await {
                    Some(rows) => rows,
                    None => store.call(OP, Does::Write, query).await,
                };
            if let Some(row) = rows.map_err(|e| e.with_name(name))?.first() {
                return value_of(OP, name, row).map(Some);
            }
        }
        // The statement does not see the value of a client that it had to wait for.
        self.get_fenced(name, key).await
    }

    async fn list_fenced(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        const OP: &str = "list";
        if Self::refuse_key(OP, prefix).is_err() {
            return Ok(Vec::new());
        }
        let statement = &self.store.statements.fence_list;
        let query = || statement.query().bind(name.as_str().to_owned()).bind(prefix.to_owned());
        self.fenced_rows(OP, name, query).await?.iter().map(|row| get(OP, row, "key")).collect()
    }
}

fn value_of(op: &'static str, name: &LeaseName, row: &PgRow) -> Result<FencedValue, BackendError> {
    let token: i64 = get(op, row, "token")?;
    let token =
        Token::try_from(token).map_err(|_| corrupt(op, "the token of a value is invalid").with_name(name))?;
    Ok(FencedValue { value: get(op, row, "value")?, token })
}
