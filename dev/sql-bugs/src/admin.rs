//! Listing, forced release, floors and garbage collection.

use leasehold_core::{
    BackendError, ForceRelease, Inspection, LeaseAdmin, LeaseName, Page, Released, Token, async_trait,
};
use sqlx::Row as _;
use sqlx::postgres::PgRow;

use crate::backend::number;
use crate::error::Error;
use crate::rows::{Decision, Revoked, Row};
use crate::{Bug, SqlBackend};

const LIST: &str = "
    WITH t AS MATERIALIZED (SELECT now_us($2, $3) AS now_us, now_us() AS clock_us)
    SELECT t.*, n.floor, n.version AS namespace_version, l.*
      FROM t, namespaces n JOIN leases l ON l.namespace = n.id
     WHERE n.id = $1 AND l.expires_us > t.now_us AND l.name LIKE $4 AND l.name > $5
     ORDER BY l.name LIMIT $6";

const RAISE_FLOOR: &str =
    "UPDATE namespaces SET floor = greatest(floor, $2), version = version + 1 WHERE id = $1";
const SET_FLOOR: &str = "UPDATE namespaces SET floor = $2, version = version + 1 WHERE id = $1";

/// Locks the namespace before the rows, as a swap does. `$4` and `$5` switch the two bugs on.
const COLLECT: &str = "
    WITH n AS (SELECT id FROM namespaces WHERE id = $1 FOR UPDATE),
    gone AS (
        DELETE FROM leases l
         WHERE l.namespace = (SELECT id FROM n)
           AND (l.expires_us <= now_us($2, $3)
                OR ($4 AND l.owner IS NOT NULL AND l.acquired_ms * 1000 + l.expires_us - l.read_us <= now_us()))
        RETURNING token),
    raised AS (
        UPDATE namespaces
           SET floor = greatest(floor, (SELECT max(token) FROM gone WHERE NOT $5)), version = version + 1
         WHERE id = $1 AND EXISTS (SELECT FROM gone))
    SELECT count(*) FROM gone";

impl SqlBackend {
    fn decide_forced_release(&self, request: &ForceRelease, mut row: Row) -> Decision<Released> {
        let Some(record) = row.live().cloned() else { return (Released::AlreadyReleased, None) };
        if record.token != request.token {
            return (Released::NotHeld { by: record.view(row.now) }, None);
        }
        if let Some(owner) = record.owner {
            row.revoked = Some(Revoked { owner, by: request.by.clone(), reason: request.reason.clone() });
        }
        let write = record.end(request.keep_for, row.now);
        let check = self.check_unless(Bug::ForcedReleaseReadsThenWrites);
        (Released::Released, row.after(write).map(|row| (row, check)))
    }
}

#[async_trait]
impl LeaseAdmin for SqlBackend {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        let pattern = match self.has(Bug::PrefixIsLikePattern) {
            true => prefix.to_owned(),
            false => prefix.replace('\\', r"\\").replace('%', r"\%").replace('_', r"\_"),
        };
        let query = self
            .timed_query(LIST)
            .bind(pattern + "%")
            .bind(page.after.as_ref().map_or("", LeaseName::as_str).to_owned())
            .bind(page.limit.min(Page::LIMIT_MAX) as i64);
        let inspection = |row: &PgRow| {
            let name = LeaseName::new(row.try_get::<&str, _>("name")?).map_err(|_| Error::Corrupt("name"))?;
            Ok(Row::decode(name, row)?.inspection())
        };
        self.reading("list", async { self.calls.fetch(query).await?.iter().map(inspection).collect() }).await
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        let call = self.change(&request.name, |row| self.decide_forced_release(request, row));
        self.writing("force_release", call).await.map_err(|error| error.with_name(&request.name))
    }

    /// One floor serves all names.
    async fn raise_floor(&self, _: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        let sql = if self.has(Bug::FloorCanFall) { SET_FLOOR } else { RAISE_FLOOR };
        self.writing("raise_floor", self.calls.fetch(self.query(sql).bind(token.as_i64()))).await.map(drop)
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        let call = async {
            let mut connection = self.calls.get().await?;
            let floor = Token::from_parts(self.read_epoch(&mut connection).await? + 1, 0)?;
            connection.fetch(self.query(RAISE_FLOOR).bind(floor.as_i64())).await?;
            Ok(floor.epoch())
        };
        self.writing("raise_epoch", call).await
    }

    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        let query = self
            .timed_query(COLLECT)
            .bind(self.has(Bug::CollectionIgnoresRenewals))
            .bind(self.has(Bug::CollectionForgetsTokens));
        self.writing("collect_garbage", async { Ok(number(&self.calls.fetch(query).await?)? as u64) }).await
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        self.create_namespace("prepare").await
    }

    async fn probe(&self) -> Result<(), BackendError> {
        self.reading("probe", self.calls.fetch(sqlx::query("SELECT 1"))).await.map(drop)
    }
}
