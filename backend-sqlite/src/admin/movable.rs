//! What a migration asks of a file.

use leasehold_core::migrate::Movable;
use leasehold_core::quorum::Member as _;
use leasehold_core::{BackendError, LeaseName, Token, async_trait};
use sqlx::Row as _;

use crate::backend::SqliteBackend;

/// The marks' tables are made by the first who needs them.
const HAS_MARKS: &str = "SELECT 1 FROM sqlite_schema WHERE name = 'leasehold_fence'";
const MARKED: &str = "SELECT name FROM leasehold_fence";

#[async_trait]
impl Movable for SqliteBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        Ok(self.highest_token().await?.map_or(0, Token::epoch))
    }

    async fn fenced_names(&self) -> Result<Vec<LeaseName>, BackendError> {
        const OP: &str = "fenced_names";
        let store = &self.store;
        let file = store.file(OP).await?;
        let has_marks = store.persist(OP, &file.reader, store.give_up(None), |_| sqlx::query(HAS_MARKS));
        if has_marks.await?.is_empty() {
            return Ok(Vec::new());
        }
        let rows = store.persist(OP, &file.reader, store.give_up(None), |_| sqlx::query(MARKED)).await?;
        // What is no lease name is nobody's mark.
        Ok(rows.iter().filter_map(|row| LeaseName::new(row.try_get::<String, _>(0).ok()?).ok()).collect())
    }
}
