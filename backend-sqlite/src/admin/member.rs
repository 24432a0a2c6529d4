//! What a quorum asks of a file that was lost and made anew.

use leasehold_core::backend::Member;
use leasehold_core::{BackendError, LeaseName, Token, async_trait};
use sqlx::Row as _;

use crate::backend::SqliteBackend;
use crate::error::native;

const RAISE_FLOOR_WHILE: &str = include_str!("../sql/raise_floor_while.sql");
/// Zero where there is none.
const HIGHEST: &str = "SELECT max(coalesce((SELECT value FROM leasehold_meta WHERE key = 'floor' AND typeof(value) = 'integer'), 0), coalesce((SELECT max(token) FROM leasehold_leases WHERE typeof(token) = 'integer'), 0))";

#[async_trait]
impl Member for SqliteBackend {
    async fn highest_token(&self) -> Result<Option<Token>, BackendError> {
        const OP: &str = "highest_token";
        let store = &self.store;
        let file = store.file(OP).await?;
        let rows = store.query(OP, &file.reader, |_| sqlx::query(HIGHEST)).await?;
        let highest = rows.first().map(|row| row.try_get::<i64, _>(0).map_err(|e| native(OP, e)));
        Ok(highest.transpose()?.and_then(|token| Token::new(u64::try_from(token).ok()?).ok()))
    }

    async fn raise_floor_while(
        &self,
        name: &LeaseName,
        token: Token,
        floor: Token,
    ) -> Result<bool, BackendError> {
        const OP: &str = "raise_floor";
        let store = &self.store;
        let (file, name) = (store.file(OP).await?, name.as_str().to_owned());
        let raise = move |_| {
            sqlx::query(RAISE_FLOOR_WHILE).bind(floor.as_i64()).bind(name.clone()).bind(token.as_i64())
        };
        let raised = store.query(OP, &file.writer, raise).await?;
        Ok(!raised.is_empty())
    }
}
