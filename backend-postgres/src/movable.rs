//! What a migration asks of a namespace. The floor is that of both modes, so that both are sealed by it.

use leasehold_core::migrate::Movable;
use leasehold_core::quorum::Member as _;
use leasehold_core::{BackendError, LeaseName, Token, async_trait};

use crate::backend::PostgresBackend;
use crate::error::Does;
use crate::record::get;
use crate::session::Purpose;

#[async_trait]
impl Movable for PostgresBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        Ok(self.highest_token().await?.map_or(0, Token::epoch))
    }

    async fn fenced_names(&self) -> Result<Vec<LeaseName>, BackendError> {
        const OP: &str = "fenced_names";
        let store = &self.store;
        let query = || store.statements.fence_names.query();
        let rows = store.run(OP, Does::Read, Purpose::Calls, store.give_up(), query).await?;
        // What is no lease name is nobody's mark.
        Ok(rows.iter().filter_map(|row| LeaseName::new(get::<String>(OP, row, "name").ok()?).ok()).collect())
    }
}
