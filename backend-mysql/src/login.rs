//! Opening a connection: the login, the session's settings, and the refusal of clusters with several writers.

use std::collections::HashMap;

use leasehold_core::{BackendContext, ErrorKind};
use leasehold_record::StoreError;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};
use sqlx::{ConnectOptions, MySqlConnection, Row};

use crate::config::{MysqlConfig, SslMode};
use crate::error::{of_login, of_statement};

/// Whatever the server's defaults are, each statement commits by itself and sees only committed rows.
const SESSION: &str = "SET autocommit = 1, sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', sql_select_limit = 1000000; \
    SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ; \
    SHOW GLOBAL VARIABLES WHERE Variable_name IN \
    ('wsrep_on', 'group_replication_group_name', 'group_replication_single_primary_mode')";

pub(crate) async fn log_in(
    config: &MysqlConfig,
    timer: &BackendContext,
) -> Result<MySqlConnection, StoreError> {
    let options = options(config);
    let connected = timer.timeout(config.connect_timeout, options.connect()).await;
    let late = || StoreError::refused(ErrorKind::Timeout, "the server did not accept a connection in time");
    let mut connection = connected.ok_or_else(late)?.map_err(of_login)?;
    if has_several_writers(&variables(&mut connection, SESSION).await?) {
        let message = "the server belongs to a cluster with several primaries (Galera, or multi-primary Group Replication), \
                       whose reads can be stale: use a server with a single primary, or another store";
        return Err(StoreError::refused(ErrorKind::Unsupported, message));
    }
    Ok(connection)
}

/// The names and values that `sql`, which ends with a `SHOW VARIABLES`, returns.
pub(crate) async fn variables(
    connection: &mut MySqlConnection,
    sql: &'static str,
) -> Result<HashMap<String, String>, StoreError> {
    let rows = sqlx::raw_sql(sql).fetch_all(connection).await.map_err(of_statement)?;
    let text = |row: &sqlx::mysql::MySqlRow, at: usize| {
        row.try_get_unchecked::<Option<String>, _>(at).map(Option::unwrap_or_default)
    };
    rows.iter().map(|row| Ok((text(row, 0)?, text(row, 1)?))).collect()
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
    if let Some(password) = &config.password {
        options = options.password(password.current().expose());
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
            let map =
                variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            assert_eq!(has_several_writers(&map), is_refused, "{variables:?}");
        }
    }
}
