//! The server settings that `leasehold doctor` checks.

use leasehold_core::{Diagnosis, Finding, Severity};
use leasehold_record::StoreError;
use sqlx::MySqlConnection;

use crate::error::of_statement;
use crate::identity::unflushed;
use crate::show::{value_if_offered, variables};

/// Commits are acknowledged before they are on disk.
pub const NOT_FLUSHED: Diagnosis = Diagnosis::new(
    "LH701",
    Severity::Warning,
    "The server acknowledges a commit before it is on disk, so a crash can lose the last grants, fenced values and finished periods. Each restart therefore starts the recovery delay.",
    "Set innodb_flush_log_at_trx_commit = 1, and sync_binlog = 1 if the binary log is on.",
);

/// The table has another storage engine.
pub const NOT_INNODB: Diagnosis = Diagnosis::new(
    "LH702",
    Severity::Error,
    "The table does not use InnoDB, so a restart can lose grants and fenced values, and reads may be stale.",
    "Run ALTER TABLE with ENGINE=InnoDB.",
);

/// The server takes no large records.
pub const SMALL_PACKETS: Diagnosis = Diagnosis::new(
    "LH703",
    Severity::Note,
    "All fenced values of a name are written in one packet, which can exceed the server's limit.",
    "Set max_allowed_packet to at least 2M.",
);

/// The server is close to `max_connections`.
pub const FEW_CONNECTIONS: Diagnosis = Diagnosis::new(
    "LH704",
    Severity::Warning,
    "The server has few connections left. Current holders keep theirs; once none are left, new clients cannot acquire leases.",
    "Raise max_connections, or lower the parameter connections. Each holder needs at least one.",
);

/// Commits do not wait for a replica. Only MariaDB shows its replicas to an unprivileged account.
pub const ASYNCHRONOUS: Diagnosis = Diagnosis::new(
    "LH705",
    Severity::Note,
    "The server does not wait for its replicas before it shows a commit, so a failover can lose the last fenced values and finished periods. The recovery delay waits for the grants that it loses.",
    "Use semisynchronous replication with the wait point AFTER_SYNC if those must survive a failover.",
);

/// The server accepts writes, and also applies those of another server. The login has found that it may be a primary.
pub const WRITABLE_REPLICA: Diagnosis = Diagnosis::new(
    "LH706",
    Severity::Warning,
    "The server is writable and replicates from another server. If clients use both, each can grant the same name, and the conflict can stop replication.",
    "Give all clients the address of one primary, and set read_only on the other servers.",
);

/// The login depends on the cache of `caching_sha2_password`.
pub const CACHED_LOGIN: Diagnosis = Diagnosis::new(
    "LH707",
    Severity::Warning,
    "Without TLS, this account can log in only while the server has its password cached. After a restart or a failover, holders and new clients are locked out.",
    "Enable TLS on the server, and write sslmode=require or verify-full instead of sslmode=disable or useSSL=false.",
);

/// The client grants at once after a restart or a failover.
pub const NO_RECOVERY_DELAY: Diagnosis = Diagnosis::new(
    "LH708",
    Severity::Warning,
    "The recovery delay is off, so after a crash or a failover this client can be granted a name whose holder is still working.",
    "Remove recovery_delay=0 from the store URL, or have the resource check the token of every write.",
);

/// All diagnoses of this store.
pub const DIAGNOSES: &[&Diagnosis] = &[
    &NOT_FLUSHED,
    &NOT_INNODB,
    &SMALL_PACKETS,
    &FEW_CONNECTIONS,
    &ASYNCHRONOUS,
    &WRITABLE_REPLICA,
    &CACHED_LOGIN,
    &NO_RECOVERY_DELAY,
];

const SETTINGS: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN \
    ('innodb_flush_log_at_trx_commit', 'log_bin', 'sync_binlog', 'max_allowed_packet', 'max_connections', \
    'rpl_semi_sync_master_wait_point'); \
    SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_connected', 'Slaves_connected', 'Slaves_running', \
    'Rpl_semi_sync_master_status')";
/// MySQL has no `Slaves_running`. A group's primary runs an applier too, but is the only writer.
const APPLIERS: &str = "SELECT COUNT(*) FROM performance_schema.replication_applier_status \
    WHERE service_state = 'ON' AND channel_name NOT LIKE 'group_replication_%'";
const ENGINE: &str = "SELECT CAST(engine AS BINARY) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = ?";

pub(crate) async fn settings(
    connection: &mut MySqlConnection,
    table: &str,
) -> Result<Vec<Finding>, StoreError> {
    let variables = variables(connection, SETTINGS).await?;
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    let found =
        |diagnosis: &'static Diagnosis, name: &str| diagnosis.found(format!("{name} is {}", value(name)));
    let mut findings = Vec::new();
    findings.extend(unflushed(&variables).map(|setting| found(&NOT_FLUSHED, setting)));
    if value("max_allowed_packet").parse().is_ok_and(|bytes: u64| bytes < 2 << 20) {
        findings.push(found(&SMALL_PACKETS, "max_allowed_packet"));
    }
    let count = |name: &str| value(name).parse::<u64>().unwrap_or(0);
    let (used, most) = (count("Threads_connected"), count("max_connections"));
    if used * 10 > most * 8 {
        findings.push(FEW_CONNECTIONS.found(format!("{used} of {most} are in use")));
    }
    let waits = value("Rpl_semi_sync_master_status") == "ON"
        && value("rpl_semi_sync_master_wait_point") == "AFTER_SYNC";
    if count("Slaves_connected") > 0 && !waits {
        findings.push(found(&ASYNCHRONOUS, "Slaves_connected"));
    }
    // A read-only server would have been refused.
    let sources = match variables.get("Slaves_running") {
        Some(running) => Some(running.clone()),
        None => value_if_offered(connection, APPLIERS).await?,
    };
    if let Some(sources) = sources.filter(|sources| sources != "0") {
        findings.push(WRITABLE_REPLICA.found(format!("running replication channels: {sources}")));
    }
    let engine = sqlx::query_scalar::<_, Option<Vec<u8>>>(ENGINE).bind(table).fetch_optional(connection);
    if let Some(engine) = engine.await.map_err(of_statement)?.flatten().filter(|engine| engine != b"InnoDB") {
        findings.push(NOT_INNODB.found(format!("{table} uses {}", String::from_utf8_lossy(&engine))));
    }
    Ok(findings)
}

/// Checks a login that has a password. When the cache is empty, the server wants the password over TLS or encrypted with
/// RSA. sqlx's RSA is left out, because its crate has an open advisory (RUSTSEC-2023-0071).
pub(crate) async fn login(connection: &mut MySqlConnection) -> Result<Option<Finding>, StoreError> {
    let status = variables(connection, "SHOW SESSION STATUS LIKE 'Ssl_cipher'").await?;
    if status.get("Ssl_cipher").is_some_and(|cipher| !cipher.is_empty()) {
        return Ok(None);
    }
    // It can contain the password's hash, so it is never shown (I12).
    let account = value_if_offered(connection, "SHOW CREATE USER CURRENT_USER()").await?;
    let detail = "the account uses caching_sha2_password, and the connection is not encrypted";
    Ok(account.is_some_and(|account| uses_cache(&account)).then(|| CACHED_LOGIN.found(detail)))
}

fn uses_cache(create_user: &str) -> bool {
    create_user
        .split_once(" IDENTIFIED WITH ")
        .is_some_and(|(_, rest)| rest.trim_start_matches(['\'', '`']).starts_with("caching_sha2_password"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_accounts_plugin_decides_whether_it_needs_the_cache() {
        for (account, is_cached) in [
            ("`app`@`%` IDENTIFIED WITH 'caching_sha2_password' AS '<secret>' REQUIRE NONE", true),
            ("`caching_sha2_password`@`%` IDENTIFIED WITH 'mysql_native_password' AS '<secret>'", false),
            ("`app`@`%` IDENTIFIED BY PASSWORD '*00'", false),
        ] {
            assert_eq!(uses_cache(&format!("CREATE USER {account}")), is_cached, "{account}");
        }
    }
}
