//! The server settings of a session, or of one transaction behind a pooler.

use crate::{Pooler, PostgresConfig};

/// A statement waits for a lock at most so much of its time, in percent: what is left is for its answer.
const LOCK_PERCENT: u128 = 75;
/// How often a statement looks whether its client is still there.
const CLIENT_LOOKED_AT_EVERY: &str = "500ms";

/// The settings of a session that is ours alone.
pub(crate) fn session_settings(config: &PostgresConfig) -> impl Iterator<Item = (&'static str, String)> {
    limits(config).into_iter().chain([
        ("idle_session_timeout", "0".to_owned()),
        ("default_transaction_isolation", "read committed".to_owned()),
    ])
}

/// The time limits of a statement.
fn limits(config: &PostgresConfig) -> [(&'static str, String); 2] {
    let limit_ms = config.op_timeout.as_millis().max(1);
    let lock_ms = (limit_ms * LOCK_PERCENT / 100).max(1);
    [("statement_timeout", format!("{limit_ms}ms")), ("lock_timeout", format!("{lock_ms}ms"))]
}

/// The settings that depend on the server, for the session or for one transaction. It answers no row.
///
/// With `synchronous_commit` at `off` or `local`, a crash or a failover forgets acknowledged grants. Any other value is
/// kept, but set all the same, so that a reload of the server's configuration cannot lower it. Servers on some
/// platforms refuse `client_connection_check_interval`.
fn server_settings(is_local: bool, condition: &str) -> String {
    format!(
        "SELECT WHERE CASE WHEN {condition} THEN concat(\
         set_config('synchronous_commit', CASE WHEN current_setting('synchronous_commit') IN ('off', 'local') \
         THEN 'on' ELSE current_setting('synchronous_commit') END, {is_local}), \
         CASE WHEN strpos(version(), 'linux') > 0 \
         THEN set_config('client_connection_check_interval', '{CLIENT_LOOKED_AT_EVERY}', {is_local}) END) = '' END"
    )
}

/// What a new connection sends before its first query, ending with a semicolon. It answers no row.
pub(crate) fn set_up(config: &PostgresConfig) -> String {
    match config.pooler {
        // Without our mark the session belongs to a pooler, and must stay as it is.
        Pooler::None => {
            format!("{};", server_settings(false, "current_setting('leasehold.session', true) <> ''"))
        }
        // A pooler refuses or drops startup options.
        Pooler::Session => {
            let set = session_settings(config).map(|(name, value)| format!("SET {name} = '{value}'; "));
            format!("{}{};", set.collect::<String>(), server_settings(false, "true"))
        }
        // The session is shared, and must stay as it is.
        Pooler::Transaction => format!("{};", local_limits(config)),
    }
}

/// The limits for one transaction. The server also ends one whose client has gone silent, and would keep its locks for
/// ever: soon enough for the statements that wait for them.
fn local_limits(config: &PostgresConfig) -> String {
    let idle_ms = (config.op_timeout.as_millis() / 2).max(1);
    let idle = ("idle_in_transaction_session_timeout", format!("{idle_ms}ms"));
    let limits = limits(config).into_iter().chain([idle]);
    limits.map(|(name, value)| format!("SET LOCAL {name} = '{value}'")).collect::<Vec<_>>().join("; ")
}

/// How each explicit transaction begins.
///
/// Behind a pooler the server may have become a standby since the login. Asking for a transaction id fails there, so
/// that no read returns old data.
pub(crate) fn begin(config: &PostgresConfig) -> String {
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED; {}; {}; SELECT pg_current_xact_id() WHERE pg_is_in_recovery()",
        local_limits(config),
        server_settings(true, "true")
    )
}
