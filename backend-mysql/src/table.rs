//! Records as rows. Each request is one statement that commits by itself, so a frozen client holds no lock.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use leasehold_backend_common::examine::clock_offset;
use leasehold_core::{ErrorKind, Finding};
use leasehold_record::{Body, Reading, RecordStore, StoreError, Written, async_trait};
use sqlx::{AssertSqlSafe, Connection, MySqlConnection};

use crate::config::MysqlConfig;
use crate::error::{CONFLICTS, NO_SUCH_TABLE, number, of_statement, read_only};
use crate::schema::{Namespace, schema_sql};

/// The server's time, whether it is read-only, and a record unless none was found.
type Row = (i64, i64, Option<Vec<u8>>, Option<Vec<u8>>, Option<Vec<u8>>);

pub(crate) struct Table {
    connection: MySqlConnection,
    namespace: Namespace,
    name: String,
    creates_table: bool,
}

impl Table {
    pub(crate) fn new(connection: MySqlConnection, config: &MysqlConfig) -> Self {
        let (namespace, creates_table) = (config.namespace.clone(), config.creates_table);
        Table { connection, name: namespace.table(), namespace, creates_table }
    }

    async fn select(&mut self, keys: &[String]) -> Result<Vec<Row>, sqlx::Error> {
        // Keys are repeated up to a power of two, so that a connection prepares few statements.
        let count = keys.len().next_power_of_two();
        // Every read checks `read_only`, because a failover or a proxy can turn the primary into a replica.
        let sql = format!(
            "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)), \
             CAST(CONCAT(@@global.read_only, @@global.innodb_read_only) NOT IN ('00', 'OFF0', 'OFFOFF') AS SIGNED), \
             r.name, r.version, r.body FROM (SELECT 1) one LEFT JOIN `{}` r ON r.name IN (?{})",
            self.name,
            ", ?".repeat(count - 1)
        );
        let query = sqlx::query_as(AssertSqlSafe(sql));
        let query = keys.iter().cycle().take(count).fold(query, |query, key| query.bind(key.as_bytes()));
        query.fetch_all(&mut self.connection).await
    }

    /// Runs a statement, and returns whether it changed a row.
    async fn change(&mut self, sql: String, values: &[&[u8]]) -> Result<bool, StoreError> {
        let query = values.iter().fold(sqlx::query(AssertSqlSafe(sql)), |query, value| query.bind(*value));
        match query.execute(&mut self.connection).await {
            Ok(done) => Ok(done.rows_affected() > 0),
            Err(error) if number(&error).is_some_and(|number| CONFLICTS.contains(&number)) => Ok(false),
            Err(error) => Err(of_statement(error)),
        }
    }
}

#[async_trait]
impl RecordStore for Table {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        Ok(self.read_many(&[key.to_owned()]).await?.remove(0))
    }

    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        let rows = match self.select(keys).await {
            Err(error) if self.creates_table && number(&error) == Some(NO_SUCH_TABLE) => {
                self.prepare().await?;
                self.select(keys).await
            }
            rows => rows,
        };
        let rows = rows.map_err(of_statement)?;
        let now_us = match rows.first() {
            Some(&(now_us, 0, ..)) => u64::try_from(now_us)?,
            Some(_) => return Err(read_only()),
            None => return Err(StoreError::unknown(ErrorKind::Other, "the server did not return its time")),
        };
        let found: HashMap<_, _> = rows
            .into_iter()
            .filter_map(|(_, _, name, version, body)| {
                Some((name?, (String::from_utf8_lossy(&version?).into_owned(), body?)))
            })
            .collect();
        Ok(keys.iter().map(|key| Reading::new(found.get(key.as_bytes()).cloned(), now_us)).collect())
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        let mut values = vec![body.id.as_bytes(), &body.bytes, key.as_bytes()];
        values.extend(expected.map(str::as_bytes));
        let sql = match expected {
            Some(_) => {
                format!("UPDATE `{}` SET version = ?, body = ? WHERE name = ? AND version = ?", self.name)
            }
            None => format!("INSERT INTO `{}` (version, body, name) VALUES (?, ?, ?)", self.name),
        };
        Ok(if self.change(sql, &values).await? { Written::Done(body.id.clone()) } else { Written::Conflict })
    }

    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        let sql = format!("SELECT name FROM `{}` WHERE name >= ? ORDER BY name LIMIT {limit}", self.name);
        let query = sqlx::query_scalar::<_, Vec<u8>>(AssertSqlSafe(sql)).bind(from.as_bytes());
        let names = query.fetch_all(&mut self.connection).await.map_err(of_statement)?;
        let foreign = |_| {
            StoreError::refused(ErrorKind::Corrupt, "the table has a name that is not UTF-8: delete that row")
        };
        names.into_iter().map(|name| String::from_utf8(name).map_err(foreign)).collect()
    }

    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        let sql = format!("DELETE FROM `{}` WHERE name = ? AND version = ?", self.name);
        self.change(sql, &[key.as_bytes(), expected.as_bytes()]).await
    }

    async fn prepare(&mut self) -> Result<(), StoreError> {
        // `IF NOT EXISTS` needs the privilege to create even if the table exists.
        match self.select(&[String::new()]).await {
            Err(error) if number(&error) == Some(NO_SUCH_TABLE) => {
                let create = sqlx::raw_sql(AssertSqlSafe(schema_sql(&self.namespace)));
                create.execute(&mut self.connection).await.map(drop).map_err(of_statement)
            }
            found => found.map(drop).map_err(of_statement),
        }
    }

    async fn examine(&mut self) -> Result<Vec<Finding>, StoreError> {
        let asked = SystemTime::now();
        let store = Duration::from_micros(self.read("").await?.now_us);
        let offset = clock_offset(store, asked, SystemTime::now());
        let mut findings = crate::examine::settings(&mut self.connection, &self.name).await?;
        findings.extend(offset);
        Ok(findings)
    }

    async fn close(self: Box<Self>) {
        // Without it the server logs an aborted connection.
        let _ = self.connection.close().await;
    }
}
