//! The latest grants. A row keeps its token after the release.

use leasehold_core::backend::{LastGrant, LastGrants};
use leasehold_core::{BackendError, LeaseName, Token, async_trait};
use sqlx::Row as _;

use crate::backend::SqliteBackend;

const TOKENS: &str =
    "SELECT name, token FROM leasehold_leases WHERE name >= ?1 AND name < ?1 || CAST(x'FF' AS TEXT)";

#[async_trait]
impl LastGrants for SqliteBackend {
    async fn last_grants(&self, prefix: &str) -> Result<Vec<LastGrant>, BackendError> {
        const OP: &str = "list";
        let (file, prefix) = (self.store.file(OP).await?, prefix.to_owned());
        let rows =
            self.store.query(OP, &file.reader, move |_| sqlx::query(TOKENS).bind(prefix.clone())).await?;
        // `list` reports the rows that cannot be read.
        let grants = rows.iter().filter_map(|row| {
            let name = LeaseName::new(row.try_get::<String, _>("name").ok()?).ok()?;
            Some(LastGrant::new(name, Token::new(row.try_get("token").ok()?).ok()?))
        });
        Ok(grants.collect())
    }
}
