//! The server settings that `leasehold doctor` checks.

use leasehold_core::{Diagnosis, Finding, Severity};
use leasehold_record::StoreError;
use sqlx::MySqlConnection;

use crate::error::of_statement;
use crate::login::variables;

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

/// All diagnoses of this store.
pub const DIAGNOSES: &[&Diagnosis] = &[&NOT_FLUSHED, &NOT_INNODB, &SMALL_PACKETS];

const SETTINGS: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN \
    ('innodb_flush_log_at_trx_commit', 'log_bin', 'sync_binlog', 'max_allowed_packet')";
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
    let engine = sqlx::query_scalar::<_, Option<Vec<u8>>>(ENGINE).bind(table).fetch_optional(connection);
    if let Some(engine) = engine.await.map_err(of_statement)?.flatten().filter(|engine| engine != b"InnoDB") {
        findings.push(NOT_INNODB.found(format!("{table} uses {}", String::from_utf8_lossy(&engine))));
    }
    Ok(findings)
}
