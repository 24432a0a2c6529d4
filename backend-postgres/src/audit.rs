//! The audit trail: the table `history`. Leases need neither the table nor rights on it.

use leasehold_core::{AUDIT_RECORDS_MAX, AuditLog, BackendError, ErrorKind, LeaseName, async_trait};

use crate::backend::PostgresBackend;
use crate::conn::login::Purpose;
use crate::error::{Does, ERRORS};
use crate::lease::record::get;
use crate::schema;

#[async_trait]
impl AuditLog for PostgresBackend {
    async fn create(&self) -> Result<(), BackendError> {
        const OP: &str = "create_history";
        schema::refuse_foreign_history(OP, &self.store).await?;
        match schema::may_write_history(OP, &self.store).await? {
            Some(true) => Ok(()),
            Some(false) => {
                let message = "this role needs SELECT, INSERT and DELETE on the table history";
                Err(ERRORS.refused(OP, ErrorKind::PermissionDenied, message))
            }
            None => {
                let what = "the tables of the audit trail are missing (`leasehold init --print` shows them)";
                schema::create(self.store.new_call(OP), &self.store, Purpose::Calls, what).await
            }
        }
    }

    async fn append(&self, name: &LeaseName, record: &str) -> Result<(), BackendError> {
        let store = &self.store;
        let query = || {
            let query = store.statements.history_append.query().bind(name.to_string());
            query.bind(record.to_owned()).bind(i64::from(AUDIT_RECORDS_MAX))
        };
        store.call("append_history", Does::Write, query).await.map(drop)
    }

    async fn records(&self, prefix: &str) -> Result<Vec<String>, BackendError> {
        const OP: &str = "history";
        if schema::may_write_history(OP, &self.store).await?.is_none() {
            return Ok(Vec::new());
        }
        let store = &self.store;
        let query = || store.statements.history_records.query().bind(prefix.to_owned());
        let rows = store.call(OP, Does::Read, query).await?;
        rows.iter().map(|row| get(OP, row, "record")).collect()
    }
}
