//! Who waits for a name.

use std::sync::Arc;

use leasehold_core::backend::ListWaiters;
use leasehold_core::{BackendError, LeaseName, Mode, WaiterView, async_trait};
use sqlx::Row as _;
use sqlx::sqlite::SqliteRow;

use crate::backend::SqliteBackend;

const OP: &str = "inspect";
const WAITERS: &str = include_str!("../sql/waiters.sql");

#[async_trait]
impl ListWaiters for SqliteBackend {
    async fn waiters(&self, name: &LeaseName) -> Result<Option<Vec<WaiterView>>, BackendError> {
        let (store, file) = (&self.store, self.store.file(OP).await?);
        let (wanted, now_ms) = (Arc::<str>::from(name), store.unix_ms());
        let query = move |_| {
            sqlx::query(WAITERS).bind(Arc::clone(&wanted)).bind(now_ms).bind(WaiterView::LISTED_MAX as i64)
        };
        let rows = store.query(OP, &file.reader, query).await.map_err(|e| e.with_name(name))?;
        let view = |row: &SqliteRow| {
            let mode = if row.try_get(0).unwrap_or(false) { Mode::Shared } else { Mode::Exclusive };
            WaiterView::from_note(mode, row.try_get(1).unwrap_or_default(), &store.context)
        };
        Ok(Some(rows.iter().map(view).collect()))
    }
}
