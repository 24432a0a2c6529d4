//! A new store with a CLI of its own: leases in one PostgreSQL table, from a read and a compare-and-swap.
//!
//! ```sh
//! psql "$URL" -c 'CREATE TABLE records (key bytea PRIMARY KEY, version text NOT NULL, body bytea NOT NULL)'
//! cargo run -p leasehold-cli --example record_cli -- --store table://me@localhost:5432/app conformance
//! cargo run -p leasehold-cli --example record_cli -- --store table://me@localhost:5432/app run nightly -- date
//! ```

use std::process::ExitCode;
use std::sync::Arc;

use leasehold::{Durability, Registry, RegistryError, UrlError};
use leasehold_record::{
    Body, Options, Reading, RecordBackend, RecordStore, StoreError, Written, async_trait,
};
use sqlx::postgres::{PgConnectOptions, PgConnection};
use sqlx::{ConnectOptions, query, query_as, query_scalar};

struct Table(PgConnection);

#[async_trait]
impl RecordStore for Table {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        let sql = "SELECT (extract(epoch FROM now()) * 1000000)::bigint, version, body
                   FROM (SELECT 1) one LEFT JOIN records ON key = $1";
        let (now_us, version, body): (i64, Option<String>, Option<Vec<u8>>) =
            query_as(sql).bind(key.as_bytes()).fetch_one(&mut self.0).await?;
        Ok(Reading::new(version.zip(body), now_us.try_into()?))
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let write = match expected {
            Some(version) => {
                query("UPDATE records SET version = $3, body = $4 WHERE version = $1 AND key = $2")
                    .bind(version)
            }
            None => {
                query("INSERT INTO records (key, version, body) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING")
            }
        };
        let done = write.bind(key.as_bytes()).bind(&body.id).bind(&body.bytes).execute(&mut self.0).await?;
        Ok(if done.rows_affected() == 1 { Written::Done(body.id.clone()) } else { Written::Conflict })
    }

    // Optional: `list`, `force-release` and migration need it.
    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        let sql = "SELECT convert_from(key, 'UTF8') FROM records WHERE key >= $1 ORDER BY key LIMIT $2";
        Ok(query_scalar(sql).bind(from.as_bytes()).bind(limit as i64).fetch_all(&mut self.0).await?)
    }

    // Optional: `gc` needs it.
    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        let delete = query("DELETE FROM records WHERE key = $1 AND version = $2");
        Ok(delete.bind(key.as_bytes()).bind(expected).execute(&mut self.0).await?.rows_affected() == 1)
    }
}

fn main() -> Result<ExitCode, RegistryError> {
    let registry = Registry::builder().register("table", async |url, context| {
        let (Some((host, port)), Some((user, None)), []) = (url.server(), url.user_info()?, url.params())
        else {
            return Err(UrlError::Shape("write table://user@host:port/database, and set PGPASSWORD").into());
        };
        let database = url.path().trim_start_matches('/');
        let server = PgConnectOptions::new().host(&host).port(port).username(&user).database(database);
        let mut options = Options::new("table");
        (options.can_list, options.durability) = (true, Durability::Disk);
        let connect = move || {
            let server = server.clone();
            async move { Ok(Table(server.connect().await?)) }
        };
        Ok(Arc::new(RecordBackend::connect(options, context, connect).await?) as _)
    });
    Ok(leasehold_cli::main(registry.build()?))
}
