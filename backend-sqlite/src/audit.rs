//! The audit trail: the table `leasehold_history`, which its first writer creates.

use leasehold_core::{AUDIT_RECORDS_MAX, AuditLog, BackendError, LeaseName, async_trait};
use sqlx::Row as _;

use crate::backend::SqliteBackend;
use crate::core::Want;

const EXISTS: &str = "SELECT 1 FROM sqlite_schema WHERE name = 'leasehold_history'";
const CREATE: &str = "CREATE TABLE IF NOT EXISTS leasehold_history
    (id INTEGER PRIMARY KEY, name TEXT NOT NULL, record TEXT NOT NULL)";
const APPEND: &str = "INSERT INTO leasehold_history (name, record) VALUES (?1, ?2)";
const TRIM: &str = "DELETE FROM leasehold_history WHERE id <= (SELECT max(id) FROM leasehold_history) - ?1";
const RECORDS: &str =
    "SELECT record FROM leasehold_history WHERE substr(name, 1, length(?1)) = ?1 ORDER BY id";

#[async_trait]
impl AuditLog for SqliteBackend {
    async fn create(&self) -> Result<(), BackendError> {
        const OP: &str = "create_history";
        let store = &self.store;
        let file = store.file(OP).await?;
        store
            .persist(OP, &file.writer, store.give_up(None), Want::Changes, |_| sqlx::query(CREATE))
            .await
            .map(drop)
    }

    async fn append(&self, name: &LeaseName, record: &str) -> Result<(), BackendError> {
        const OP: &str = "append_history";
        let store = &self.store;
        let (file, give_up) = (store.file(OP).await?, store.give_up(None));
        // No transaction: a process that is frozen between the two must not keep the file locked.
        let trim = |_| sqlx::query(TRIM).bind(AUDIT_RECORDS_MAX - 1);
        store.persist(OP, &file.writer, give_up, Want::Changes, trim).await?;
        let (name, record) = (name.to_string(), record.to_owned());
        let append = move |_| sqlx::query(APPEND).bind(name.clone()).bind(record.clone());
        store.persist(OP, &file.writer, give_up, Want::Changes, append).await.map(drop)
    }

    async fn records(&self, prefix: &str) -> Result<Vec<String>, BackendError> {
        const OP: &str = "history";
        let store = &self.store;
        let (file, give_up) = (store.file(OP).await?, store.give_up(None));
        if store
            .persist(OP, &file.reader, give_up, Want::Rows, |_| sqlx::query(EXISTS))
            .await?
            .rows
            .is_empty()
        {
            return Ok(Vec::new());
        }
        let prefix = prefix.to_owned();
        let query = move |_| sqlx::query(RECORDS).bind(prefix.clone());
        let rows = store.persist(OP, &file.reader, give_up, Want::Rows, query).await?.rows;
        // The reader counts an empty record as unreadable.
        Ok(rows.iter().map(|row| row.try_get(0).unwrap_or_default()).collect())
    }
}
