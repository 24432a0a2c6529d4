//! What a quorum asks of a database whose tables were lost and made anew.

use leasehold_core::backend::Member;
use leasehold_core::{BackendError, LeaseName, Token, async_trait};

use crate::backend::PostgresBackend;
use crate::error::Does;
use crate::lease::record::get;
use crate::statements::Literal;

#[async_trait]
impl Member for PostgresBackend {
    async fn highest_token(&self) -> Result<Option<Token>, BackendError> {
        const OP: &str = "highest_token";
        let store = &self.store;
        let query = || store.statements.highest.query();
        let rows = store.call(OP, Does::Read, query).await?;
        let highest = rows.first().map(|row| get::<Option<i64>>(OP, row, "highest")).transpose()?.flatten();
        Ok(highest.and_then(|token| Token::new(u64::try_from(token).ok()?).ok()))
    }

    async fn raise_floor_while(
        &self,
        name: &LeaseName,
        token: Token,
        floor: Token,
    ) -> Result<bool, BackendError> {
        let arguments = [Literal::Token(floor), Literal::Name(name), Literal::Token(token)];
        let raise = self.store.statements.raise_floor_while.with(&arguments);
        Ok(!self.behind_barrier("raise_floor", &raise).await?.is_empty())
    }
}
