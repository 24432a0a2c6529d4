//! Tables: made on first use, upgraded when an earlier release made them, mended where one is missing, and refused when
//! they are newer than this version.
//!
//! A table or function that has one of our names but was not created by leasehold is never used or altered
//! (`sql/foreign.sql`).
//!
//! The catalogue, which everybody may read, tells what is there and which rights are missing; the version is a row of
//! `meta`. Any number of programs may start on one new database at once: each takes a lock of the whole transaction,
//! and finds the work done.

use std::sync::Arc;

use leasehold_backend_common::call::Call;
use leasehold_core::backend::Absence;
use leasehold_core::{BackendError, ErrorKind};

use crate::conn::login::Purpose;
use crate::conn::session::Session;
use crate::core::Store;
use crate::error::{Does, ERRORS, FOREIGN, bad_floor, strange};
use crate::lease::record::get;
use crate::statements::in_schema;
use crate::{Namespace, PostgresBackend, SchemaMode};

/// The version that this code writes and reads. The statements of the fence name it too.
const CURRENT: i64 = 1;
/// Our tables, in the order in which they are made.
const TABLES: [&str; 5] = ["meta", "leases", "locks", "fence", "fence_values"];
/// The lock under which tables are made; any number that nobody else uses.
const LOCK: i64 = 0x6c65_6173_6568_6f6c;

const SCHEMA: &str = include_str!("sql/schema.sql");
const ADD_QUEUE: &str = include_str!("sql/add_queue.sql");
const RIGHTS: &str = include_str!("sql/rights.sql");

/// The SQL that creates everything leasehold needs in `namespace`, for an operator to run. It is idempotent.
///
/// It also upgrades tables of an earlier release. It fails instead of making renewals wait behind a lock, and instead of
/// changing tables that are published for logical replication, unless `leasehold_schema.subscribers_ready` is `on`.
///
/// ```
/// use leasehold_postgres::{Namespace, rights_sql, schema_sql};
/// let namespace = Namespace::new("jobs")?;
/// assert!(schema_sql(&namespace).contains(r#"CREATE TABLE IF NOT EXISTS "jobs".leases"#));
/// assert!(rights_sql(&namespace, "worker").contains(r#"ON SCHEMA "jobs" TO "worker""#));
/// # Ok::<(), leasehold_postgres::ConfigError>(())
/// ```
pub fn schema_sql(namespace: &Namespace) -> String {
    in_schema(&SCHEMA.replace("{add_queue}", ADD_QUEUE), namespace)
}

/// The SQL that grants `role` the minimum privileges on the objects that [`schema_sql`] creates.
pub fn rights_sql(namespace: &Namespace, role: &str) -> String {
    let quoted = format!("\"{}\"", role.replace('"', "\"\""));
    in_schema(RIGHTS, namespace).replace("leasehold_role", &quoted)
}

/// Makes sure that the tables are there, of this version, and that this role may use them.
///
/// # Errors
/// [`ErrorKind::ConfigInvalid`] when they are missing or old and must not be made, or newer than this code;
/// [`ErrorKind::PermissionDenied`] when a right is missing, which the message names.
pub(crate) async fn ensure(call: Call<'_>, store: &Arc<Store>, purpose: Purpose) -> Result<(), BackendError> {
    usable(call, store, purpose).await.map(drop)
}

/// As [`ensure`], and adds the audit table, which leases can do without, if this role owns the others.
pub(crate) async fn prepare(op: &'static str, store: &Arc<Store>) -> Result<(), BackendError> {
    let found = usable(store.new_call(op), store, Purpose::Calls).await?;
    let may_create = found.is_owner && store.config.schema != SchemaMode::Refuse && found.foreign.is_empty();
    if may_create && may_write_history(op, store).await?.is_none() {
        create(store.new_call(op), store, Purpose::Calls, "the table of the audit trail is missing").await?;
    }
    Ok(())
}

/// Whether this role may write the table `history`; none if it is missing.
pub(crate) async fn may_write_history(
    op: &'static str,
    store: &Arc<Store>,
) -> Result<Option<bool>, BackendError> {
    let query = || store.statements.history_found.query();
    let rows = store.call(op, Does::Read, query).await?;
    rows.first().map(|row| get(op, row, "writable")).transpose()
}

/// Whether this role may delete from the table `fence`, as the clean-up does.
pub(crate) async fn may_delete_fences(op: &'static str, store: &Arc<Store>) -> Result<bool, BackendError> {
    let rows = store.call(op, Does::Read, || store.statements.fence_deletable.query()).await?;
    get(op, rows.first().ok_or_else(|| strange(op, Does::Read))?, "deletable")
}

/// Creates what leases need, and returns what is there then.
async fn usable(call: Call<'_>, store: &Arc<Store>, purpose: Purpose) -> Result<Found, BackendError> {
    let op = call.op();
    let mut found = Found::look(call, store, purpose).await?;
    if let Some(what) = found.judge(op)? {
        let is_absent = !TABLES.iter().any(|table| found.has(table));
        if is_absent && !store.context.may_create() && store.config.schema == SchemaMode::Auto {
            // As for a client that writes, a role that could not create them has the wrong store.
            let text = match found.schema {
                true => format!("SELECT has_schema_privilege('{}', 'CREATE') AS may", found.namespace),
                false => "SELECT has_database_privilege(current_database(), 'CREATE') AS may".to_owned(),
            };
            let ask = async |session: &mut Session| session.run_text(op, Does::Read, text).await;
            let rows = store.with_session(call, Does::Read, purpose, ask).await?;
            let may: bool = get(op, rows.first().ok_or_else(|| strange(op, Does::Read))?, "may")?;
            return Err(match may {
                true => {
                    let profile = PostgresBackend::profile_of(&store.config).clone();
                    let free_connections = store.free_connections(op).await?;
                    Absence { profile, has_audit_log: true, free_connections }.into()
                }
                false => may_not_create(op, &what, "it lacks the privilege CREATE"),
            });
        }
        create(call, store, purpose, &what).await?;
        found = Found::look(call, store, purpose).await?;
        if let Some(what) = found.judge(op)? {
            return Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, what));
        }
    }
    if !found.has_queue {
        upgrade(call, store, purpose).await?;
    }
    Ok(found)
}

/// Adds the column `queue` to the tables of 0.1.1.
async fn upgrade(call: Call<'_>, store: &Arc<Store>, purpose: Purpose) -> Result<(), BackendError> {
    let namespace = &store.config.namespace;
    let refuse = |kind, obstacle: &str| {
        let schema = namespace.as_str();
        let message = format!(
            "the tables of leasehold in schema {schema} are from an earlier release, and {obstacle}: run \
             `leasehold init` as their owner, or apply the output of `leasehold init --print`"
        );
        ERRORS.refused(call.op(), kind, message)
    };
    if store.config.schema == SchemaMode::Refuse {
        return Err(refuse(ErrorKind::ConfigInvalid, "a client with schema=refuse does not upgrade them"));
    }
    let block = format!("DO $queue$ {} $queue$;", in_schema(ADD_QUEUE, namespace));
    change(call, store, purpose, &block).await.map_err(|e| match e.kind() {
        ErrorKind::PermissionDenied => refuse(e.kind(), "this role may not upgrade them"),
        _ => e,
    })
}

/// Creates the tables that are missing; `what` says which, for an error.
pub(crate) async fn create(
    call: Call<'_>,
    store: &Arc<Store>,
    purpose: Purpose,
    what: &str,
) -> Result<(), BackendError> {
    let op = call.op();
    if store.config.schema == SchemaMode::Refuse {
        let message = format!("{what}, and schema=refuse forbids creating them: run `leasehold init`");
        return Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, message));
    }
    change(call, store, purpose, &schema_sql(&store.config.namespace)).await.map_err(|e| match e.kind() {
        ErrorKind::PermissionDenied => {
            // The rest of the inner message repeats the advice.
            let cause = e.message().split(". Nothing was changed").next().unwrap_or_default();
            may_not_create(op, what, cause)
        }
        _ => e,
    })
}

/// Runs DDL, one client at a time.
async fn change(call: Call<'_>, store: &Arc<Store>, purpose: Purpose, sql: &str) -> Result<(), BackendError> {
    let op = call.op();
    let text = format!("{}; SELECT pg_advisory_xact_lock({LOCK}); {sql} COMMIT", store.conn.begin);
    let run = async |session: &mut Session| session.run_text(op, Does::Write, text).await.map(drop);
    store.with_session(call, Does::Write, purpose, run).await
}

fn may_not_create(op: &'static str, what: &str, cause: &str) -> BackendError {
    let message = format!(
        "{what}, and this role may not create them ({cause}). Have a privileged role run the output of `leasehold init --print --role ROLE`"
    );
    ERRORS.refused(op, ErrorKind::PermissionDenied, message)
}

/// Refuses a table `history` that is not ours. Leases work beside one.
pub(crate) async fn refuse_foreign_history(op: &'static str, store: &Arc<Store>) -> Result<(), BackendError> {
    let found = Found::look(store.new_call(op), store, Purpose::Calls).await?;
    if found.foreign.is_empty() { Ok(()) } else { Err(found.refuse_foreign(op)) }
}

/// What is in the database.
#[derive(Clone, Debug, Default)]
struct Found {
    schema: bool,
    tables: Vec<String>,
    no_usage: bool,
    missing_rights: Vec<String>,
    /// Objects of others under our names.
    foreign: Vec<String>,
    has_queue: bool,
    /// Whether this role may alter the tables.
    is_owner: bool,
    /// Rows of `meta`, where they may be read.
    version: Option<i64>,
    floor: Option<i64>,
    namespace: String,
}

impl Found {
    async fn look(call: Call<'_>, store: &Arc<Store>, purpose: Purpose) -> Result<Self, BackendError> {
        let op = call.op();
        let ask = async |session: &mut Session| match session.found.take().filter(|_| store.conn.is_new()) {
            Some(row) => Ok(vec![row]),
            None => session.run_text(op, Does::Read, store.statements.look_sql()).await,
        };
        let rows = store.with_session(call, Does::Read, purpose, ask).await?;
        let row = rows.first().ok_or_else(|| strange(op, Does::Read))?;
        Ok(Found {
            schema: get(op, row, "schema")?,
            tables: get(op, row, "tables")?,
            no_usage: get(op, row, "no_usage")?,
            missing_rights: get(op, row, "missing")?,
            foreign: get(op, row, "foreign_objects")?,
            has_queue: get(op, row, "has_queue")?,
            is_owner: get(op, row, "is_owner")?,
            version: get(op, row, "version")?,
            floor: get(op, row, "floor")?,
            namespace: store.config.namespace.as_str().to_owned(),
        })
    }

    fn refuse_foreign(&self, op: &'static str) -> BackendError {
        let (schema, objects) = (&self.namespace, self.foreign.join(", "));
        let message =
            format!("the schema {schema} has objects that leasehold did not create: {objects}. {FOREIGN}");
        ERRORS.refused(op, ErrorKind::ConfigInvalid, message)
    }

    fn has(&self, table: &str) -> bool {
        self.tables.iter().any(|found| found == table)
    }

    /// What is to be made, in words; none when all is as it should be.
    ///
    /// # Errors
    /// When nothing may be done about it.
    fn judge(&self, op: &'static str) -> Result<Option<String>, BackendError> {
        let schema = &self.namespace;
        let denied = |what: &str| {
            let message = format!(
                "this role lacks privileges on the tables of leasehold: {what}. Run the output of \
                 `leasehold init --print --role ROLE`, as their owner"
            );
            ERRORS.refused(op, ErrorKind::PermissionDenied, message)
        };
        let is_own_meta = !self.foreign.iter().any(|object| object == "meta");
        if let Some(version) = self.version.filter(|version| is_own_meta && *version > CURRENT) {
            let message = format!(
                "the tables of leasehold in schema {schema} are of version {version}, and this program knows versions up to {CURRENT}: nothing was changed. Update this program"
            );
            return Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, message));
        }
        if self.foreign.iter().any(|object| object != "history") {
            return Err(self.refuse_foreign(op));
        }
        if self.no_usage {
            return Err(denied(&format!("USAGE on schema {schema}")));
        }
        if !self.schema {
            return Ok(Some(format!("there is no schema {schema} in this database")));
        }
        let missing: Vec<&str> = TABLES.into_iter().filter(|table| !self.has(table)).collect();
        if missing.is_empty() && !self.missing_rights.is_empty() {
            return Err(denied(&format!("{} (in schema {schema})", self.missing_rights.join(", "))));
        }
        if self.floor.is_some_and(|floor| floor < 0) {
            return Err(bad_floor(op));
        }
        if !missing.is_empty() {
            let missing = missing.join(", ");
            return Ok(Some(format!("the schema {schema} lacks tables of leasehold ({missing})")));
        }
        if self.version.is_none_or(|version| version < CURRENT) {
            return Ok(Some(format!(
                "the tables of leasehold in schema {schema} are older than version {CURRENT}"
            )));
        }
        if self.floor.is_none() {
            return Ok(Some(format!("the table meta of schema {schema} has lost the row 'floor'")));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole() -> Found {
        Found {
            schema: true,
            tables: TABLES.map(str::to_owned).to_vec(),
            version: Some(CURRENT),
            floor: Some(0),
            namespace: "jobs".to_owned(),
            ..Found::default()
        }
    }

    #[test]
    fn what_is_missing_is_named() {
        assert!(whole().judge("connect").expect("whole").is_none());
        for (found, word) in [
            (Found { schema: false, ..whole() }, "no schema jobs"),
            (Found { tables: vec!["meta".to_owned()], ..whole() }, "leases, locks, fence, fence_values"),
            (Found { version: None, ..whole() }, "older"),
            (Found { floor: None, ..whole() }, "'floor'"),
        ] {
            let what = found.judge("connect").expect("can be made").expect("something is missing");
            assert!(what.contains(word), "{what}");
        }
        for (found, kind, word) in [
            (Found { no_usage: true, ..whole() }, ErrorKind::PermissionDenied, "USAGE on schema jobs"),
            (
                Found { missing_rights: vec!["UPDATE on leases".to_owned()], ..whole() },
                ErrorKind::PermissionDenied,
                "UPDATE on leases",
            ),
            (Found { version: Some(2), ..whole() }, ErrorKind::ConfigInvalid, "version 2"),
            (Found { floor: Some(-1), ..whole() }, ErrorKind::Corrupt, "'floor'"),
        ] {
            let error = found.judge("connect").expect_err(word);
            assert!(error.kind() == kind && error.message().contains(word), "{error}");
        }
    }
}
