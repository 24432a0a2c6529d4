//! The server settings that `leasehold doctor` checks.

use leasehold_core::{Diagnosis, Finding, Severity};
use leasehold_record::StoreError;
use sqlx::MySqlConnection;

use crate::error::of_statement;
use crate::show::variables;

/// Commits are acknowledged before they are on disk.
pub const NOT_FLUSHED: Diagnosis = Diagnosis::new(
    "LH701",
    Severity::Warning,
    "The server acknowledges a commit before it is on disk, so a crash can lose a grant whose holder is still working.",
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
    "The server does not wait for its replicas before it shows a commit, so a failover can lose a grant whose holder is still working.",
    "Use semisynchronous replication with the wait point AFTER_SYNC, or have the resource check tokens.",
);

/// All diagnoses of this store.
pub const DIAGNOSES: &[&Diagnosis] =
    &[&NOT_FLUSHED, &NOT_INNODB, &SMALL_PACKETS, &FEW_CONNECTIONS, &ASYNCHRONOUS];

const SETTINGS: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN \
    ('innodb_flush_log_at_trx_commit', 'log_bin', 'sync_binlog', 'max_allowed_packet', 'max_connections', \
    'rpl_semi_sync_master_wait_point'); \
    SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_connected', 'Slaves_connected', 'Rpl_semi_sync_master_status')";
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
    if matches!(value("innodb_flush_log_at_trx_commit"), "0" | "2") {
        findings.push(found(&NOT_FLUSHED, "innodb_flush_log_at_trx_commit"));
    } else if value("log_bin") == "ON" && value("sync_binlog") != "1" {
        findings.push(found(&NOT_FLUSHED, "sync_binlog"));
    }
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
    let engine = sqlx::query_scalar::<_, Option<Vec<u8>>>(ENGINE).bind(table).fetch_optional(connection);
    if let Some(engine) = engine.await.map_err(of_statement)?.flatten().filter(|engine| engine != b"InnoDB") {
        findings.push(NOT_INNODB.found(format!("{table} uses {}", String::from_utf8_lossy(&engine))));
    }
    Ok(findings)
}
