//! Tables: made on first use, brought forward, mended where one is missing, and refused when they are newer than this
//! version.
//!
//! The catalogue, which everybody may read, tells what is there and which rights are missing; the version is a row of
//! `meta`. Any number of programs may start on one new database at once: each takes a lock of the whole transaction,
//! and finds the work done.

use std::sync::Arc;

use leasehold_core::{BackendError, BootTime, ErrorKind};

use crate::core::Store;
use crate::error::{Does, ERRORS, Spoiled, bad_floor, strange};
use crate::record::get;
use crate::session::{Failure, Purpose, Session};
use crate::statements::in_schema;
use crate::{Namespace, SchemaMode};

/// The version that this code writes and reads. The statements of the fence name it too.
const CURRENT: i64 = 1;
/// Our tables, in the order in which they are made.
const TABLES: [&str; 5] = ["meta", "leases", "locks", "fence", "fence_values"];
/// The lock under which tables are made; any number that nobody else uses.
const LOCK: i64 = 0x6c65_6173_6568_6f6c;

const SCHEMA: &str = include_str!("sql/schema.sql");
const RIGHTS: &str = include_str!("sql/rights.sql");

/// The statements that make everything leasehold needs in `namespace`, for an operator to run. They may be run again.
///
/// ```
/// use leasehold_postgres::{Namespace, rights_sql, schema_sql};
/// let namespace = Namespace::new("jobs")?;
/// assert!(schema_sql(&namespace).contains(r#"CREATE TABLE IF NOT EXISTS "jobs".leases"#));
/// assert!(rights_sql(&namespace, "worker").contains(r#"ON SCHEMA "jobs" TO "worker""#));
/// # Ok::<(), leasehold_postgres::ConfigError>(())
/// ```
pub fn schema_sql(namespace: &Namespace) -> String {
    in_schema(SCHEMA, namespace)
}

/// The statements that give `role` the least that it needs to use what [`schema_sql`] makes.
pub fn rights_sql(namespace: &Namespace, role: &str) -> String {
    let quoted = format!("\"{}\"", role.replace('"', "\"\""));
    in_schema(RIGHTS, namespace).replace("leasehold_role", &quoted)
}

/// Makes sure that the tables are there, of this version, and that this role may use them.
///
/// # Errors
/// [`ErrorKind::ConfigInvalid`] when they are missing or old and must not be made, or newer than this code;
/// [`ErrorKind::PermissionDenied`] when a right is missing, which the message names.
pub(crate) async fn ensure(
    op: &'static str,
    store: &Arc<Store>,
    give_up: BootTime,
) -> Result<(), BackendError> {
    let found = Found::look(op, store, give_up).await?;
    let Some(what) = found.judge(op)? else { return Ok(()) };
    create(op, store, give_up, &what).await?;
    match Found::look(op, store, give_up).await?.judge(op)? {
        None => Ok(()),
        Some(what) => Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, what)),
    }
}

/// Creates the tables that are missing; `what` says which, for an error.
pub(crate) async fn create(
    op: &'static str,
    store: &Arc<Store>,
    give_up: BootTime,
    what: &str,
) -> Result<(), BackendError> {
    if store.config.schema == SchemaMode::Refuse {
        let message = format!("{what}, and schema=refuse forbids to make them: run `leasehold init`");
        return Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, message));
    }
    let text = format!(
        "BEGIN; SELECT pg_advisory_xact_lock({LOCK}); {}; COMMIT",
        schema_sql(&store.config.namespace)
    );
    let made = store
        .with_session(op, Does::Write, Purpose::Calls, give_up, async |session: &mut Session| {
            session.run_text(op, Does::Write, text).await
        })
        .await;
    made.map_err(|e| match e.kind() {
        ErrorKind::PermissionDenied => {
            let message = format!("{what}, and this role may not make them ({}): run the output of `leasehold init --print --role ROLE`, as a role that may", e.message());
            ERRORS.refused(op, ErrorKind::PermissionDenied, message)
        }
        _ => e,
    })
}

/// What is in the database.
#[derive(Clone, Debug, Default)]
struct Found {
    schema: bool,
    tables: Vec<String>,
    no_usage: bool,
    missing_rights: Vec<String>,
    /// Rows of `meta`, where they may be read.
    version: Option<i64>,
    floor: Option<i64>,
    namespace: String,
}

impl Found {
    async fn look(op: &'static str, store: &Arc<Store>, give_up: BootTime) -> Result<Self, BackendError> {
        store
            .with_session(op, Does::Read, Purpose::Calls, give_up, async |session: &mut Session| {
                Self::look_on(op, store, session).await
            })
            .await
    }

    async fn look_on(op: &'static str, store: &Store, session: &mut Session) -> Result<Self, Failure> {
        let whole = |error: BackendError| Failure { error, spoiled: Spoiled::No, retried: false };
        let namespace = store.config.namespace.as_str().to_owned();
        let query = store.statements.found.query().bind(namespace.clone());
        let rows = session.run(op, Does::Read, query).await?;
        let row = rows.first().ok_or_else(|| whole(strange(op, Does::Read)))?;
        let read = || {
            Ok(Found {
                schema: get(op, row, "schema")?,
                tables: get(op, row, "tables")?,
                no_usage: get(op, row, "no_usage")?,
                missing_rights: get(op, row, "missing")?,
                version: None,
                floor: None,
                namespace,
            })
        };
        let mut found: Found = read().map_err(whole)?;
        found.tables.sort_unstable();
        found.tables.dedup();
        let may_read = !found.no_usage && !found.missing_rights.iter().any(|right| right == "SELECT on meta");
        if may_read && found.has("meta") {
            for row in session.run(op, Does::Read, store.statements.version.query()).await? {
                let pair = || Ok((get::<String>(op, &row, "key")?, get::<i64>(op, &row, "value")?));
                let (key, value) = pair().map_err(whole)?;
                match key.as_str() {
                    "schema" => found.version = Some(value),
                    "floor" => found.floor = Some(value),
                    _ => {}
                }
            }
        }
        Ok(found)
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
                "this role lacks rights on the tables of leasehold: {what}. Run the output of `leasehold init --print --role ROLE`, as their owner"
            );
            ERRORS.refused(op, ErrorKind::PermissionDenied, message)
        };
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
        if let Some(version) = self.version.filter(|version| *version > CURRENT) {
            let message = format!(
                "the tables of leasehold in schema {schema} are of version {version}, and this program knows versions up to {CURRENT}: nothing was changed. Update this program"
            );
            return Err(ERRORS.refused(op, ErrorKind::ConfigInvalid, message));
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
