//! Records as rows. Each statement commits by itself, so a frozen client holds no lock.
//!
//! Values are hexadecimal literals, because preparing a statement would take a round trip of its own.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use futures_util::TryStreamExt;
use leasehold_backend_common::examine::clock_offset;
use leasehold_backend_common::room::Guest;
use leasehold_core::backend::Incarnation;
use leasehold_core::{ErrorKind, Finding};
use leasehold_record::{Body, Reading, RecordStore, Replacement, StoreError, Swap, Written, async_trait};
use sqlx::mysql::MySqlRow;
use sqlx::{AssertSqlSafe, Connection, Either, FromRow, MySqlConnection};

use crate::batch::{self, APPLIED};
use crate::config::MysqlConfig;
use crate::error::{CONFLICTS, NO_SUCH_TABLE, number, of_statement, read_only};
use crate::examine::NO_RECOVERY_DELAY;
use crate::identity::{Identity, MARK, NOW_US};
use crate::room::{SHOW_LOAD, is_crowded, load};
use crate::schema::{Namespace, fits, literal, schema_sql};
use crate::show::{text, variables};

/// The server's time, whether it is read-only, whether it has changed since the login, and a record unless none was found.
type Row = (i64, i64, i64, Option<Vec<u8>>, Option<Vec<u8>>, Option<Vec<u8>>);

pub(crate) struct Table {
    connection: MySqlConnection,
    namespace: Namespace,
    name: String,
    packet_bytes_max: usize,
    is_crowded: bool,
    may_be_unencrypted: bool,
    pub(crate) has_binlog: bool,
    /// `None` without the recovery delay.
    pub(crate) identity: Option<Identity>,
    wants_recovery_delay: bool,
    /// The binlog is known to include the table, so a commit becomes visible only after its flush.
    is_logged: bool,
}

/// More than a statement's packet needs besides its values.
const PACKET_OVERHEAD: usize = 64;
/// More than the text of a statement needs for one record, besides its key and its body.
const TEXT_PER_RECORD: usize = 320;
/// Beyond this, encoding and parsing literals takes longer than the round trip that they save.
const TEXT_MAX: usize = 256 << 10;
/// A larger body goes through a user variable. MariaDB logs a statement's text beside its rows, which would double the binlog.
const INLINE_MAX: usize = 4 << 10;

fn is_conflict(error: &sqlx::Error) -> bool {
    number(error).is_some_and(|number| CONFLICTS.contains(&number))
}

/// One reading per key, from the rows of [`Table::select_sql`].
fn readings(rows: Vec<Row>, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
    let now_us = match rows.first() {
        Some(&(now_us, 0, 0, ..)) => u64::try_from(now_us)?,
        // This ends the connection, and the next login identifies the server.
        Some(&(_, 0, ..)) => {
            let message = "the server or its durability has changed since this connection's login: try again";
            return Err(StoreError::refused(ErrorKind::Unavailable, message));
        }
        Some(_) => return Err(read_only()),
        None => return Err(StoreError::unknown(ErrorKind::Other, "the server did not return its time")),
    };
    let found: HashMap<_, _> = rows
        .into_iter()
        .filter_map(|(_, _, _, name, version, body)| {
            Some((name?, (String::from_utf8_lossy(&version?).into_owned(), body?)))
        })
        .collect();
    Ok(keys.iter().map(|key| Reading::new(found.get(key.as_bytes()).cloned(), now_us)).collect())
}

/// As [`readings`], for a read that follows a write. There are none if it has failed, or the server is no longer the primary.
fn readings_after(rows: Option<&Vec<MySqlRow>>, keys: &[String]) -> Vec<Reading> {
    let rows = rows.and_then(|rows| rows.iter().map(Row::from_row).collect::<Result<_, _>>().ok());
    rows.and_then(|rows| readings(rows, keys).ok()).unwrap_or_default()
}

impl Table {
    pub(crate) fn new(
        connection: MySqlConnection,
        config: &MysqlConfig,
        packet_bytes_max: usize,
        is_crowded: bool,
    ) -> Self {
        let (namespace, may_be_unencrypted) = (config.namespace.clone(), config.may_log_in_unencrypted());
        Table {
            connection,
            name: namespace.table(),
            namespace,
            packet_bytes_max,
            is_crowded,
            may_be_unencrypted,
            has_binlog: false,
            identity: None,
            wants_recovery_delay: config.recovery_delay,
            is_logged: false,
        }
    }

    /// Refuses a table with other columns or keys. A missing one is created if `creates`.
    pub(crate) async fn check(&mut self, creates: bool) -> Result<(), StoreError> {
        let show = self.namespace.show_columns();
        let mut shown = sqlx::raw_sql(AssertSqlSafe(show.as_str())).fetch_all(&mut self.connection).await;
        // `IF NOT EXISTS` needs the privilege to create even if the table exists.
        if creates && shown.as_ref().is_err_and(|error| number(error) == Some(NO_SUCH_TABLE)) {
            let create = schema_sql(&self.namespace) + &show;
            shown = sqlx::raw_sql(AssertSqlSafe(create)).fetch_all(&mut self.connection).await;
        }
        self.check_columns(&shown.map_err(of_statement)?)
    }

    /// As [`Table::check`], given the rows of `SHOW COLUMNS`.
    pub(crate) fn check_columns(&self, shown: &[MySqlRow]) -> Result<(), StoreError> {
        let mut columns = Vec::new();
        for row in shown {
            columns.push([text(row, 0)?, text(row, 1)?, text(row, 3)?]);
        }
        if fits(&columns) {
            return Ok(());
        }
        let message = format!(
            "the table {} lacks the columns or the primary key that `leasehold init --print` shows: restore them, or \
             choose another namespace",
            self.name
        );
        Err(StoreError::refused(ErrorKind::Corrupt, message))
    }

    /// Whether the table is missing, and this account could create it.
    pub(crate) async fn is_absent(&mut self) -> Result<bool, StoreError> {
        let show = self.namespace.show_columns();
        let shown = sqlx::raw_sql(AssertSqlSafe(show)).execute(&mut self.connection).await;
        if !shown.as_ref().is_err_and(|error| number(error) == Some(NO_SUCH_TABLE)) {
            return shown.map(|_| false).map_err(of_statement);
        }
        // Preparing a statement checks its privileges without running it.
        let trial = format!("PREPARE trial FROM 'CREATE TABLE `{}` (name INT PRIMARY KEY)'", self.name);
        sqlx::raw_sql(AssertSqlSafe(trial))
            .execute(&mut self.connection)
            .await
            .map(|_| true)
            .map_err(of_statement)
    }

    /// A filter can exclude the database from the binlog, and only a privileged account can list the filters. But only a
    /// logged write commits in two phases, and any session can count its own.
    async fn is_logged(&mut self) -> Result<bool, StoreError> {
        if self.has_binlog && !self.is_logged {
            let shown = variables(&mut self.connection, "SHOW SESSION STATUS LIKE 'Handler_prepare'").await?;
            self.is_logged = shown.values().any(|count| count.parse::<u64>().is_ok_and(|count| count > 0));
        }
        Ok(self.is_logged)
    }

    async fn rows<T: for<'r> FromRow<'r, MySqlRow>>(&mut self, sql: String) -> Result<Vec<T>, StoreError> {
        let rows = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(&mut self.connection).await;
        rows.and_then(|rows| rows.iter().map(T::from_row).collect()).map_err(of_statement)
    }

    fn select_sql(&self, keys: &[String]) -> String {
        // Behind a proxy, a connection can outlive its server. An acquire both begins and ends with a read.
        let has_changed = self
            .identity
            .as_ref()
            .map_or_else(|| "0".to_owned(), |it| format!("{MARK} <> {}", literal(&it.mark)));
        // Every read checks `read_only`, because a failover or a proxy can turn the primary into a replica.
        format!(
            "SELECT {NOW_US}, \
             CAST(CONCAT(@@global.read_only, @@global.innodb_read_only) NOT IN ('00', 'OFF0', 'OFFOFF') AS SIGNED), \
             CAST(one.has_changed AS SIGNED), r.name, r.version, r.body \
             FROM (SELECT {has_changed} AS has_changed) one LEFT JOIN `{}` r ON r.name IN ({})",
            self.name,
            keys.iter().map(literal).collect::<Vec<_>>().join(", ")
        )
    }

    /// `bytes` is the body's literal, or a placeholder.
    fn write_sql(&self, key: &str, expected: Option<&str>, body: &Body, bytes: &str) -> String {
        let (table, version, key) = (&self.name, literal(&body.id), literal(key));
        match expected.map(literal) {
            Some(expected) => format!(
                "UPDATE `{table}` SET version = {version}, body = {bytes} WHERE name = {key} AND version = {expected}"
            ),
            None => format!("INSERT INTO `{table}` (version, body, name) VALUES ({version}, {bytes}, {key})"),
        }
    }

    /// Runs a statement with its parameter, if it has one, and returns how many rows it changed.
    async fn change(&mut self, sql: String, parameter: Option<&[u8]>) -> Result<usize, StoreError> {
        // The server would close the connection, often before its error can be read.
        let bytes = PACKET_OVERHEAD + parameter.map_or(sql.len(), <[u8]>::len);
        if bytes > self.packet_bytes_max {
            let message = format!(
                "the record needs a packet of {bytes} bytes, and the server's max_allowed_packet is {}: raise it and \
                 reconnect, or store less under this name",
                self.packet_bytes_max
            );
            return Err(StoreError::refused(ErrorKind::ConfigInvalid, message));
        }
        let done = match parameter {
            Some(value) => {
                sqlx::query(AssertSqlSafe(sql))
                    .persistent(false)
                    .bind(value)
                    .execute(&mut self.connection)
                    .await
            }
            None => sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut self.connection).await,
        };
        match done {
            Ok(done) => Ok(usize::try_from(done.rows_affected())?),
            Err(error) if is_conflict(&error) => Ok(0),
            Err(error) => Err(of_statement(error)),
        }
    }

    /// Runs several statements, of which the one at `write_at` writes. Returns how many rows that changed and the rows of each later
    /// statement that succeeded, or `None` if it failed with a conflict.
    async fn change_then_select(
        &mut self,
        sql: String,
        write_at: usize,
    ) -> Result<Option<(u64, Vec<Vec<MySqlRow>>)>, StoreError> {
        let mut results = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_many(&mut self.connection);
        let mut changed = 0;
        for _ in 0..=write_at {
            changed = match results.try_next().await {
                Ok(Some(Either::Left(done))) => done.rows_affected(),
                Ok(_) => {
                    return Err(StoreError::unknown(ErrorKind::Other, "the server did not report the write"));
                }
                Err(error) if is_conflict(&error) => return Ok(None),
                Err(error) => return Err(of_statement(error)),
            };
        }
        let (mut finished, mut rows) = (Vec::new(), Vec::new());
        loop {
            match results.try_next().await {
                Ok(Some(Either::Right(row))) => rows.push(row),
                Ok(Some(Either::Left(_))) => finished.push(std::mem::take(&mut rows)),
                // A refusal of a read must not pass for one of the write.
                Err(error) if number(&error).is_none() => return Err(error.into()),
                Ok(None) | Err(_) => return Ok(Some((changed, finished))),
            }
        }
    }

    fn is_sendable(&self, sql: &str) -> bool {
        PACKET_OVERHEAD + sql.len() <= self.packet_bytes_max.min(TEXT_MAX)
    }

    /// Whether the literals of these records fit into one statement.
    fn fit<'a>(&self, records: impl Iterator<Item = (&'a str, &'a Body)>) -> bool {
        // A batch names each key four times.
        let bytes = records.map(|(key, body)| TEXT_PER_RECORD + 8 * key.len() + 2 * body.bytes.len());
        PACKET_OVERHEAD + bytes.sum::<usize>() <= self.packet_bytes_max.min(TEXT_MAX)
    }
}

#[async_trait]
impl RecordStore for Table {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        Ok(self.read_many(&[key.to_owned()]).await?.remove(0))
    }

    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Reading>, StoreError> {
        let sql = self.select_sql(keys);
        readings(self.rows(sql).await?, keys)
    }

    /// InnoDB shows a commit that bypasses the binlog before its flush. Only a commit that changes a row waits for the log, so
    /// this adds or removes a space after the record's JSON. The version stays, and no other client's write conflicts.
    async fn read_durably(&mut self, key: &str) -> Result<Reading, StoreError> {
        if self.is_logged().await? {
            return self.read(key).await;
        }
        let keys = [key.to_owned()];
        let sql = format!(
            "{}; UPDATE `{}` SET body = IF(RIGHT(body, 1) = ' ', RTRIM(body), CONCAT(body, ' ')) WHERE name = {}",
            self.select_sql(&keys),
            self.name,
            literal(key)
        );
        Ok(readings(self.rows(sql).await?, &keys)?.remove(0))
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        // A literal has twice the size of its value.
        let parameter = (!self.fit([(key, body)].into_iter())).then_some(&body.bytes[..]);
        let write = |bytes: &str| self.write_sql(key, expected, body, bytes);
        let sql = match parameter {
            Some(_) => write("?"),
            None if body.bytes.len() <= INLINE_MAX => write(&literal(&body.bytes)),
            None => format!("SET @body = {}; {}", literal(&body.bytes), write("@body")),
        };
        Ok(if self.change(sql, parameter).await? > 0 {
            Written::Done(body.id.clone())
        } else {
            Written::Conflict
        })
    }

    async fn write_then_read(
        &mut self,
        key: &str,
        expected: Option<&str>,
        body: &Body,
        then: &str,
    ) -> Result<(Written, Option<Reading>), StoreError> {
        let (written, mut readings) =
            self.write_then_read_many(key, expected, body, &[then.to_owned()]).await?;
        Ok((written, readings.pop()))
    }

    async fn write_then_read_many(
        &mut self,
        key: &str,
        expected: Option<&str>,
        body: &Body,
        then: &[String],
    ) -> Result<(Written, Vec<Reading>), StoreError> {
        // The write has committed before the read takes its snapshot.
        let write = self.write_sql(key, expected, body, &literal(&body.bytes));
        let sql = format!("{write}; {}", self.select_sql(then));
        if !self.is_sendable(&sql) {
            return Ok((self.write(key, expected, body).await?, Vec::new()));
        }
        Ok(match self.change_then_select(sql, 0).await? {
            Some((1.., selected)) => (Written::Done(body.id.clone()), readings_after(selected.first(), then)),
            _ => (Written::Conflict, Vec::new()),
        })
    }

    async fn write_many(
        &mut self,
        swaps: &[Swap],
        then: &[String],
    ) -> Result<(Vec<Result<Written, StoreError>>, Vec<Reading>), StoreError> {
        let replacements = swaps.iter().map(|it| Some((it.key.as_str(), it.expected.as_deref()?, &it.body)));
        let write = match replacements.collect::<Option<Vec<_>>>() {
            Some(records) => batch::replace_sql(&self.name, &records, true),
            None => {
                batch::create_sql(&self.name, swaps.iter().map(|it| (it.key.as_str(), &it.body)).collect())
            }
        };
        let mut sql = format!("SET {APPLIED} = 0; {write}; SELECT CAST({APPLIED} AS SIGNED)");
        if !then.is_empty() {
            sql = format!("{sql}; {}", self.select_sql(then));
        }
        let done = if self.is_sendable(&sql) { self.change_then_select(sql, 1).await? } else { None };
        let Some((changed, selected)) = done else {
            return Err(StoreError::refused(ErrorKind::Other, "these writes cannot share a statement"));
        };
        let noted = selected.first().and_then(|rows| <(i64,)>::from_row(rows.first()?).ok());
        let bodies: Vec<&Body> = swaps.iter().map(|it| &it.body).collect();
        let written = batch::results(&bodies, changed, noted.map(|(noted,)| noted))?;
        Ok((written.into_iter().map(Ok).collect(), readings_after(selected.get(1), then)))
    }

    async fn replace_many(&mut self, records: &[Replacement]) -> Result<usize, StoreError> {
        if let [Replacement { key, expected, body, .. }] = records {
            return Ok(usize::from(self.write(key, Some(expected), body).await? != Written::Conflict));
        }
        if !self.fit(records.iter().map(|record| (record.key.as_str(), &record.body))) {
            let (first, second) = records.split_at(records.len() / 2);
            return Ok(self.replace_many(first).await? + self.replace_many(second).await?);
        }
        let records: Vec<_> =
            records.iter().map(|it| (it.key.as_str(), it.expected.as_str(), &it.body)).collect();
        self.change(batch::replace_sql(&self.name, &records, false), None).await
    }

    async fn list(&mut self, from: &str, limit: usize) -> Result<Vec<String>, StoreError> {
        let (table, from) = (&self.name, literal(from));
        let sql = format!("SELECT name FROM `{table}` WHERE name >= {from} ORDER BY name LIMIT {limit}");
        let names: Vec<(Vec<u8>,)> = self.rows(sql).await?;
        let foreign = |_| {
            StoreError::refused(ErrorKind::Corrupt, "the table has a name that is not UTF-8: delete that row")
        };
        names.into_iter().map(|(name,)| String::from_utf8(name).map_err(foreign)).collect()
    }

    async fn delete(&mut self, key: &str, expected: &str) -> Result<bool, StoreError> {
        let (table, key, expected) = (&self.name, literal(key), literal(expected));
        let sql = format!("DELETE FROM `{table}` WHERE name = {key} AND version = {expected}");
        Ok(self.change(sql, None).await? > 0)
    }

    async fn prepare(&mut self) -> Result<(), StoreError> {
        self.check(true).await
    }

    async fn examine(&mut self) -> Result<Vec<Finding>, StoreError> {
        let asked = SystemTime::now();
        let store = Duration::from_micros(self.read("").await?.now_us);
        let offset = clock_offset(store, asked, SystemTime::now());
        let mut findings = crate::examine::settings(&mut self.connection, &self.name).await?;
        if self.may_be_unencrypted {
            findings.extend(crate::examine::login(&mut self.connection).await?);
        }
        if self.identity.is_none() {
            findings.push(NO_RECOVERY_DELAY.found(match self.wants_recovery_delay {
                true => "the server does not show when it started",
                false => "recovery_delay is 0",
            }));
        }
        findings.extend(offset);
        Ok(findings)
    }

    async fn free_connections(&mut self) -> Result<Option<u64>, StoreError> {
        let load = load(&variables(&mut self.connection, SHOW_LOAD).await?);
        Ok(load.map(|(used, most)| u64::try_from(most - used).unwrap_or(0)))
    }

    fn incarnation(&self) -> Option<&Incarnation> {
        self.identity.as_ref().map(|identity| &identity.incarnation)
    }

    fn is_crowded(&self) -> bool {
        self.is_crowded
    }

    async fn is_overcrowded(&mut self) -> Result<bool, StoreError> {
        let load = variables(&mut self.connection, SHOW_LOAD).await?;
        Ok(is_crowded(&load, Guest::Admitted))
    }

    async fn close(self: Box<Self>) {
        // Without it the server logs an aborted connection.
        let _ = self.connection.close().await;
    }
}
