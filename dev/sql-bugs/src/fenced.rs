//! Fenced values. Each write is one statement, which locks the name's high-water mark.

use leasehold_core::{
    BackendError, Fenced, FencedStore, FencedValue, LeaseName, Stale, Token, async_trait, refuse_fenced,
};
use sqlx::Row as _;
use sqlx::postgres::PgRow;

use crate::backend::{NAME, number};
use crate::error::Error;
use crate::pool::Query;
use crate::{Bug, SqlBackend};

const ADVANCE: &str = "
    INSERT INTO marks AS m VALUES ($1, $2, $3)
        ON CONFLICT (namespace, name) DO UPDATE SET mark = greatest(m.mark, $3)
    RETURNING mark";

const PUT: &str = "
    WITH raised AS (
        INSERT INTO marks AS m VALUES ($1, $2, $3)
            ON CONFLICT (namespace, name) DO UPDATE SET mark = greatest(m.mark, $3)
        RETURNING mark, generation),
    stored AS (
        INSERT INTO fenced_values SELECT $1, $2, $4, $5, $3, generation FROM raised WHERE mark = $3
            ON CONFLICT (namespace, name, key) DO UPDATE SET value = $5, token = $3, generation = excluded.generation)
    SELECT mark FROM raised";

const PUT_UNCHECKED: &str = "
    INSERT INTO fenced_values SELECT $1, $2, $4, $5, $3, generation FROM marks WHERE namespace = $1 AND name = $2
        ON CONFLICT (namespace, name, key) DO UPDATE SET value = $5, token = $3, generation = excluded.generation
    RETURNING token";

const PURGE: &str = "
    WITH raised AS (
        INSERT INTO marks AS m VALUES ($1, $2, $3, 1)
            ON CONFLICT (namespace, name) DO UPDATE
           SET mark = greatest(m.mark, $3), generation = m.generation + (m.mark <= $3)::int
        RETURNING mark, generation),
    gone AS (
        DELETE FROM fenced_values WHERE namespace = $1 AND name = $2 AND generation < (SELECT generation FROM raised))
    SELECT mark FROM raised";

const DROP_MARK: &str = "DELETE FROM marks WHERE namespace = $1 AND name = $2 AND mark = $3";

const GET: &str = "
    SELECT value, token FROM fenced_values JOIN marks USING (namespace, name, generation)
     WHERE namespace = $1 AND name = $2 AND key = $3";

const KEYS: &str = "
    SELECT key FROM fenced_values JOIN marks USING (namespace, name, generation)
     WHERE namespace = $1 AND name = $2 AND substr(key, 1, length($3::bytea)) = $3
     ORDER BY key";

fn token(value: i64) -> Result<Token, Error> {
    Token::try_from(value).map_err(|_| Error::Corrupt("token"))
}

impl SqlBackend {
    fn stored_token(&self, token: Token) -> i64 {
        if self.has(Bug::FenceRoundsTokens) { token.as_i64() as f64 as i64 } else { token.as_i64() }
    }

    /// A statement whose `$2` is the name and whose `$3` is the token.
    fn fenced_query(&self, sql: &'static str, name: &LeaseName, token: Token) -> Query {
        self.query(sql).bind(name.as_str().to_owned()).bind(self.stored_token(token))
    }

    /// Runs a statement that returns the high-water mark after it.
    async fn fence(&self, op: &'static str, query: Query, presented: Token) -> Result<Fenced, BackendError> {
        let call = async {
            let mark = number(&self.calls.fetch(query).await?)?;
            if mark == self.stored_token(presented) {
                return Ok(Fenced::Accepted);
            }
            Ok(Fenced::Stale(Stale { presented, highest: token(mark)? }))
        };
        self.writing(op, call).await
    }
}

#[async_trait]
impl FencedStore for SqlBackend {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.fence("advance", self.fenced_query(ADVANCE, name, token), token).await
    }

    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        refuse_fenced(NAME, key, value)?;
        let mut sql = PUT;
        if self.has(Bug::PutReadsThenWrites) {
            if let stale @ Fenced::Stale(_) = self.advance(name, token).await? {
                return Ok(stale);
            }
            sql = PUT_UNCHECKED;
        }
        let query = self.fenced_query(sql, name, token).bind(key.as_bytes().to_vec()).bind(value.to_vec());
        self.fence("put", query, token).await
    }

    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        let query = self.query(GET).bind(name.as_str().to_owned()).bind(key.as_bytes().to_vec());
        let value = |row: &PgRow| Ok(FencedValue { value: row.try_get(0)?, token: token(row.try_get(1)?)? });
        self.reading("get", async { self.calls.fetch(query).await?.first().map(value).transpose() }).await
    }

    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        let query = self.query(KEYS).bind(name.as_str().to_owned()).bind(prefix.as_bytes().to_vec());
        let key = |row: &PgRow| String::from_utf8(row.try_get(0)?).map_err(|_| Error::Corrupt("key"));
        self.reading("list", async { self.calls.fetch(query).await?.iter().map(key).collect() }).await
    }

    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        let fenced = self.fence("purge", self.fenced_query(PURGE, name, token), token).await?;
        if self.has(Bug::PurgeDropsMark) {
            self.writing("purge", self.calls.fetch(self.fenced_query(DROP_MARK, name, token))).await?;
        }
        Ok(fenced)
    }
}
