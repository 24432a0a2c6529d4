//! What a migration needs.

use leasehold_core::backend::{Movable, NameStream, paged_names};
use leasehold_core::{BackendError, Page, Token, async_trait};
use sqlx::Row as _;

use crate::backend::number;
use crate::error::Error;
use crate::pool::Connection;
use crate::{Bug, SqlBackend};

const HIGHEST_TOKEN: &str = "SELECT greatest(floor, (SELECT max(token) FROM leases WHERE namespace = $1)) FROM namespaces WHERE id = $1";

const NAMES_WITH_MARKS: &str =
    "SELECT name FROM marks WHERE namespace = $1 AND name > $2 ORDER BY name LIMIT $3";
const NAMES_WITH_VALUES: &str =
    "SELECT DISTINCT name FROM fenced_values WHERE namespace = $1 AND name > $2 ORDER BY name LIMIT $3";

impl SqlBackend {
    pub(crate) async fn read_epoch(&self, connection: &mut Connection<'_>) -> Result<u64, Error> {
        Ok(number(&connection.fetch(self.query(HIGHEST_TOKEN)).await?)? as u64 >> Token::NATIVE_BITS)
    }

    async fn fenced_names_after(&self, after: String) -> Result<Vec<String>, Error> {
        if self.has(Bug::FencedNamesStopAtOnePage) && !after.is_empty() {
            return Ok(Vec::new());
        }
        let sql = if self.has(Bug::FencedNamesOmitMarks) { NAMES_WITH_VALUES } else { NAMES_WITH_MARKS };
        let rows = self.calls.fetch(self.query(sql).bind(after).bind(Page::LIMIT_MAX as i64)).await?;
        rows.iter().map(|row| Ok(row.try_get(0)?)).collect()
    }
}

#[async_trait]
impl Movable for SqlBackend {
    async fn epoch(&self) -> Result<u64, BackendError> {
        assert!(!self.has(Bug::MovablePanics), "epoch is not implemented");
        let epoch =
            self.reading("epoch", async { self.read_epoch(&mut self.calls.get().await?).await }).await?;
        Ok(if self.has(Bug::EpochIsCached) { *self.first_epoch.get_or_init(|| epoch) } else { epoch })
    }

    fn fenced_names(&self) -> NameStream<'_> {
        assert!(!self.has(Bug::MovablePanics), "fenced_names is not implemented");
        paged_names(move |after| self.reading("fenced_names", self.fenced_names_after(after)))
    }
}
