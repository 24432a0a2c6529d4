//! What a migration asks of a file.

use leasehold_core::backend::{Member as _, Movable, NameStream, paged_names};
use leasehold_core::{BackendError, Page, Token, async_trait};
use sqlx::Row as _;

use crate::backend::SqliteBackend;
use crate::error::native;

/// The marks' tables are made by the first who needs them.
const HAS_MARKS: &str = "SELECT 1 FROM sqlite_schema WHERE name = 'leasehold_fence'";
const MARKED: &str = "SELECT name FROM leasehold_fence WHERE name > ?1 ORDER BY name LIMIT ?2";

#[async_trait]
impl Movable for SqliteBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        Ok(self.highest_token().await?.map_or(0, Token::epoch))
    }

    fn fenced_names(&self) -> NameStream<'_> {
        paged_names(|after| self.marked_after(after))
    }
}

impl SqliteBackend {
    pub(super) async fn marked_after(&self, after: String) -> Result<Vec<String>, BackendError> {
        const OP: &str = "fenced_names";
        let store = &self.store;
        let file = store.file(OP).await?;
        let has_marks = store.query(OP, &file.reader, |_| sqlx::query(HAS_MARKS));
        if has_marks.await?.is_empty() {
            return Ok(Vec::new());
        }
        let page = move |_| sqlx::query(MARKED).bind(after.clone()).bind(Page::LIMIT_MAX as i64);
        let rows = store.query(OP, &file.reader, page).await?;
        // One key for each row, or a full page would pass for the last one.
        rows.iter().map(|row| row.try_get(0).map_err(|e| native(OP, e))).collect()
    }
}
