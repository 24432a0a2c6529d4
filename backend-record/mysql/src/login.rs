//! Opening a connection: the login, the session's settings, and the refusal of replicas and of clusters with several writers.

use std::collections::HashMap;

use futures_util::TryStreamExt;
use leasehold_backend_common::Pace;
use leasehold_backend_common::call::Call;
use leasehold_backend_common::room::Guest;
use leasehold_core::ErrorKind;
use leasehold_record::{StoreError, note};
use sqlx::mysql::{MySqlConnectOptions, MySqlRow, MySqlSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, Either, MySqlConnection};

use crate::config::{MysqlConfig, SslMode};
use crate::error::{number, of_login, of_statement, read_only};
use crate::identity::{Identity, identity_sql};
use crate::replica::{IS_REPLICA, is_replica, writable_replica};
use crate::room::is_crowded;
use crate::show::{by_name, value_if_offered, variables};
use crate::table::Table;

/// Whatever the server's defaults are, each statement commits by itself and sees only committed rows. It stops waiting
/// for a lock before the client gives up, or abandoned statements would use up the server's connections.
fn session(config: &MysqlConfig) -> String {
    let seconds = config.op_timeout.as_secs().saturating_sub(1).max(1);
    format!(
        "SET autocommit = 1, sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', sql_select_limit = 1000000, \
         innodb_lock_wait_timeout = {seconds}, lock_wait_timeout = {seconds}; \
         SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ; \
         SHOW GLOBAL VARIABLES WHERE Variable_name IN ('read_only', 'innodb_read_only', 'max_allowed_packet', \
         'wsrep_on', 'group_replication_group_name', 'group_replication_single_primary_mode', \
         'group_replication_consistency', 'max_connections', 'log_bin', 'sync_binlog', \
         'innodb_flush_log_at_trx_commit', 'server_uuid', 'server_id', 'hostname', 'port'); \
         SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_connected', 'Slave_running', 'Slaves_connected', \
         'group_replication_primary_member', 'Gr_total_messages_sent_count')"
    )
}

/// The number of statements in [`session`].
const SESSION_STATEMENTS: usize = 4;
const WAIT_FOR_BACKLOG: &str = "SET SESSION group_replication_consistency = 'BEFORE_ON_PRIMARY_FAILOVER'";

pub(crate) async fn log_in(config: &MysqlConfig, pace: &Pace) -> Result<Table, StoreError> {
    Ok(log_in_asking(config, pace, None).await?.0)
}

/// As [`log_in`], and sends `question` in the round trip of the settings. It has no rows if the server refuses it, or if they
/// may be outdated.
pub(crate) async fn log_in_asking(
    config: &MysqlConfig,
    pace: &Pace,
    question: Option<&str>,
) -> Result<(Table, Vec<MySqlRow>), StoreError> {
    let options = options(config);
    let late = || {
        let message =
            "the server did not accept a connection in time: check the address, or raise connect_timeout";
        StoreError::refused(ErrorKind::Timeout, message)
    };
    let opening = Call::within(pace, config.connect_timeout).handshake(options.connect());
    let mut connection = opening.await.ok_or_else(late)?.map_err(of_login)?;
    let limit = config.connect_timeout.max(config.op_timeout);
    let asked = pace.context().now();
    let setting_up = Call::within(pace, limit).handshake(set_up(&mut connection, config, question));
    let mut results = setting_up.await.ok_or_else(late)??.into_iter();
    let read = asked..pace.context().now();
    let shown = by_name(&results.by_ref().take(SESSION_STATEMENTS).flatten().collect::<Vec<_>>())?;
    let (marked, mut noted, mut answer) =
        (results.next().unwrap_or_default(), results.next(), results.next().unwrap_or_default());
    if has_several_writers(&shown) {
        let message = "the server belongs to a cluster with several primaries (Galera, or multi-primary Group Replication), \
                       whose reads can be stale: use a server with a single primary, or another store";
        return Err(StoreError::refused(ErrorKind::Unsupported, message));
    }
    // An administrator's account could create the table on a replica.
    if is_read_only(&shown) {
        return Err(read_only());
    }
    if may_read_before_backlog(&shown) {
        (noted, answer) = (None, Vec::new());
        let setting = variables(&mut connection, WAIT_FOR_BACKLOG);
        Call::within(pace, limit).handshake(setting).await.ok_or_else(late)??;
    }
    let identity =
        marked.first().map(|row| Identity::new(config, &shown, row, noted.as_deref(), read)).transpose()?;
    // A server that already is the store may replicate other databases.
    if identity.as_ref().is_some_and(|identity| !note::names(&identity.incarnation)) {
        let is_replica = match is_replica(&shown) {
            Some(is_replica) => is_replica,
            // Without the delay nobody writes the note, so each login would take this round trip.
            None if !config.recovery_delay => false,
            None => {
                let asking =
                    Call::within(pace, limit).handshake(value_if_offered(&mut connection, IS_REPLICA));
                asking.await.ok_or_else(late)??.is_some_and(|answer| answer == "1")
            }
        };
        if is_replica {
            return Err(writable_replica());
        }
    }
    let packet_bytes_max =
        shown.get("max_allowed_packet").and_then(|value| value.parse().ok()).unwrap_or(usize::MAX);
    let mut table = Table::new(connection, config, packet_bytes_max, is_crowded(&shown, Guest::New));
    table.has_binlog = shown.get("log_bin").is_some_and(|value| value == "ON");
    table.identity = identity.filter(|_| config.recovery_delay);
    Ok((table, answer))
}

/// Returns the rows of each statement of [`session`], [`identity_sql`] and `question`. Only the session's must succeed.
async fn set_up(
    connection: &mut MySqlConnection,
    config: &MysqlConfig,
    question: Option<&str>,
) -> Result<Vec<Vec<MySqlRow>>, StoreError> {
    let sql = format!("{}; {}", session(config), identity_sql(config));
    let sql = question.map_or_else(|| sql.clone(), |question| format!("{sql}; {question}"));
    let mut results = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_many(connection);
    let (mut finished, mut rows) = (Vec::new(), Vec::new());
    loop {
        match results.try_next().await {
            Ok(Some(Either::Left(_))) => finished.push(std::mem::take(&mut rows)),
            Ok(Some(Either::Right(row))) => rows.push(row),
            Ok(None) => return Ok(finished),
            Err(error) if finished.len() >= SESSION_STATEMENTS && number(&error).is_some() => {
                return Ok(finished);
            }
            Err(error) => return Err(of_statement(error)),
        }
    }
}

fn is_read_only(variables: &HashMap<String, String>) -> bool {
    // TiDB shows a number.
    let is_on = |name: &str| variables.get(name).is_some_and(|value| !matches!(value.as_str(), "OFF" | "0"));
    is_on("read_only") || is_on("innodb_read_only")
}

/// Whether a group's new primary answers before it has applied the old one's commits, as it does by default before MySQL 8.4.
fn may_read_before_backlog(variables: &HashMap<String, String>) -> bool {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    !value("group_replication_group_name").is_empty() && value("group_replication_consistency") == "EVENTUAL"
}

fn has_several_writers(variables: &HashMap<String, String>) -> bool {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    let is_in_group = !value("group_replication_group_name").is_empty();
    value("wsrep_on") == "ON" || (is_in_group && value("group_replication_single_primary_mode") == "OFF")
}

fn options(config: &MysqlConfig) -> MySqlConnectOptions {
    let mut options = MySqlConnectOptions::new()
        .host(if config.host.is_empty() { "localhost" } else { &config.host })
        .port(config.port)
        .username(&config.user)
        .database(&config.database)
        .ssl_mode(match config.effective_ssl_mode() {
            SslMode::Disable => MySqlSslMode::Disabled,
            SslMode::Prefer => MySqlSslMode::Preferred,
            SslMode::Require => MySqlSslMode::Required,
            SslMode::VerifyFull => MySqlSslMode::VerifyIdentity,
        })
        // These would cost a round trip, and all columns are binary.
        .pipes_as_concat(false)
        .no_engine_substitution(false)
        .timezone(None)
        .set_names(false)
        .disable_statement_logging();
    if let Some(socket) = &config.socket {
        options = options.socket(socket);
    }
    // sqlx would hash an empty password, which an account without one rejects.
    if let Some(password) = config.password.as_ref().map(|password| password.current())
        && !password.expose().is_empty()
    {
        options = options.password(password.expose());
    }
    if let Some(ca) = &config.tls.ca {
        options = options.ssl_ca(ca);
    }
    if let (Some(cert), Some(key)) = (&config.tls.cert, &config.tls.key) {
        options = options.ssl_client_cert(cert).ssl_client_key(key);
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::show::shown;

    #[test]
    fn a_switch_is_read_as_a_word_or_a_number() {
        for name in ["read_only", "innodb_read_only"] {
            for (value, is_on) in [("OFF", false), ("0", false), ("ON", true), ("1", true), ("NO_LOCK", true)]
            {
                assert_eq!(is_read_only(&shown(&[(name, value)])), is_on, "{name} = {value}");
            }
        }
    }

    #[test]
    fn consistency_is_raised_only_in_a_group_and_never_lowered() {
        let (group, level) = ("group_replication_group_name", "group_replication_consistency");
        for (variables, is_raised) in [
            (&[(group, "g"), (level, "EVENTUAL")][..], true),
            (&[(group, "g"), (level, "AFTER")], false),
            (&[(group, "g")], false),
            (&[(level, "EVENTUAL")], false),
        ] {
            assert_eq!(may_read_before_backlog(&shown(variables)), is_raised, "{variables:?}");
        }
    }

    #[test]
    fn only_clusters_with_several_primaries_are_refused() {
        let (group, single) = ("group_replication_group_name", "group_replication_single_primary_mode");
        for (variables, is_refused) in [
            (&[("wsrep_on", "ON")][..], true),
            (&[("wsrep_on", "OFF")], false),
            (&[(group, "g"), (single, "OFF")], true),
            (&[(group, "g"), (single, "ON")], false),
            (&[(group, ""), (single, "OFF")], false),
        ] {
            assert_eq!(has_several_writers(&shown(variables)), is_refused, "{variables:?}");
        }
    }
}
