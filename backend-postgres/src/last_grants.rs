//! The latest grants. A row keeps its token after the release.

use leasehold_core::backend::{LastGrant, LastGrants};
use leasehold_core::{BackendError, LeaseName, Token, async_trait};

use crate::backend::PostgresBackend;
use crate::error::Does;
use crate::lease::record::get;

#[async_trait]
impl LastGrants for PostgresBackend {
    async fn last_grants(&self, prefix: &str) -> Result<Vec<LastGrant>, BackendError> {
        const OP: &str = "list";
        let query = || self.store.statements.last_grants.query().bind(prefix.to_owned());
        let rows = self.store.call(OP, Does::Read, query).await?;
        // `list` reports the rows that cannot be read.
        let grants = rows.iter().filter_map(|row| {
            let name = LeaseName::new(get::<String>(OP, row, "name").ok()?).ok()?;
            let token = u64::try_from(get::<i64>(OP, row, "token").ok()?).ok()?;
            Some(LastGrant::new(name, Token::new(token).ok()?))
        });
        Ok(grants.collect())
    }
}
