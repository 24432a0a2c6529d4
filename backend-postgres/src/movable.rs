//! What a migration asks of a namespace. The floor is that of both modes, so that both are sealed by it.

use leasehold_core::backend::{Member as _, Movable, NameStream, paged_names};
use leasehold_core::{BackendError, Page, Token, async_trait};

use crate::backend::PostgresBackend;
use crate::error::Does;
use crate::lease::record::get;

#[async_trait]
impl Movable for PostgresBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        Ok(self.highest_token().await?.map_or(0, Token::epoch))
    }

    fn fenced_names(&self) -> NameStream<'_> {
        paged_names(|after| self.marked_after(after))
    }
}

impl PostgresBackend {
    pub(crate) async fn marked_after(&self, after: String) -> Result<Vec<String>, BackendError> {
        const OP: &str = "fenced_names";
        let store = &self.store;
        let query = || store.statements.fence_names.query().bind(after.clone()).bind(Page::LIMIT_MAX as i64);
        let rows = store.call(OP, Does::Read, query).await?;
        rows.iter().map(|row| get(OP, row, "name")).collect()
    }
}
