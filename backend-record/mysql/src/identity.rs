//! Which server a connection has reached, for the recovery delay. No statement here needs a privilege beyond the table's.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use leasehold_core::BootTime;
use leasehold_core::backend::Incarnation;
use leasehold_record::{StoreError, note};
use sqlx::Row;
use sqlx::mysql::MySqlRow;

use crate::config::MysqlConfig;
use crate::schema::literal;
use crate::show::text;

/// The server's start, its ID and its durability. It is cheap enough for each read, which collecting the status `Uptime` is not.
/// Bits 24 to 55 of `UUID_SHORT()` are the second of the start. Every 2^24 calls carry into them, which looks like a restart
/// long ago, and so delays nothing.
pub(crate) const MARK: &str = "CONCAT_WS(' ', (UUID_SHORT() >> 24) & 4294967295, @@global.server_id, \
    @@global.innodb_flush_log_at_trx_commit, @@global.sync_binlog)";
/// The server's wall clock, in microseconds since the Unix epoch.
pub(crate) const NOW_US: &str = "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))";

/// What a login has learned about its server.
pub(crate) struct Identity {
    pub(crate) incarnation: Incarnation,
    /// The value of [`MARK`].
    pub(crate) mark: String,
}

/// Two statements, because the second fails if the table is missing.
pub(crate) fn identity_sql(config: &MysqlConfig) -> String {
    let (table, key) = (config.namespace.table(), literal(note::key()));
    format!("SELECT {MARK}, {NOW_US}; SELECT body FROM `{table}` WHERE name = {key}")
}

impl Identity {
    /// From the login's `variables` and the rows of [`identity_sql`]. `noted` is `None` if the note was not read.
    pub(crate) fn new(
        config: &MysqlConfig,
        variables: &HashMap<String, String>,
        marked: &MySqlRow,
        noted: Option<&[MySqlRow]>,
        read: Range<BootTime>,
    ) -> Result<Self, StoreError> {
        let (mark, clock_ms) = (text(marked, 0)?, u64::try_from(marked.try_get::<i64, _>(1)?)? / 1000);
        let started = mark.split(' ').next().unwrap_or_default();
        let mut server = Incarnation::new(started, clock_ms, read);
        // The start is rounded down.
        let started_by = Duration::from_secs(started.parse::<u64>()? + 1);
        server.uptime = Duration::from_millis(clock_ms).saturating_sub(started_by);
        server.lineage = lineage(variables);
        server.survives_restart = unflushed(variables).is_none();
        server.is_local = config.is_local();
        server.opt_out = Some("recovery_delay=0");
        if let Some(rows) = noted {
            let record = rows.first().map(|row| row.try_get_unchecked::<Vec<u8>, _>(0)).transpose()?;
            server.note = Some(record.and_then(|record| note::find(&record, &server)));
        }
        Ok(Identity { incarnation: server, mark })
    }
}

/// The setting because of which a crash can lose an acknowledged commit.
pub(crate) fn unflushed(variables: &HashMap<String, String>) -> Option<&'static str> {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    if matches!(value("innodb_flush_log_at_trx_commit"), "0" | "2") {
        return Some("innodb_flush_log_at_trx_commit");
    }
    // Recovery rolls back what the binlog lacks.
    (value("log_bin") == "ON" && value("sync_binlog") != "1").then_some("sync_binlog")
}

fn lineage(variables: &HashMap<String, String>) -> String {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    // A group's next primary has every commit. The name alone could be a leftover. MySQL 8.0 shows the primary, later ones a count.
    let has_joined = !value("group_replication_primary_member").is_empty()
        || !matches!(value("Gr_total_messages_sent_count"), "" | "0");
    match (value("group_replication_group_name"), value("server_uuid")) {
        (group, _) if has_joined && !group.is_empty() => format!("group {group}"),
        // MariaDB's `server_uid` follows the MAC address, which changes when a container restarts.
        (_, "") => format!("{} {}:{}", value("server_id"), value("hostname"), value("port")),
        (_, uuid) => uuid.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::show::shown;

    #[test]
    fn only_the_members_of_a_running_group_share_a_lineage() {
        let group = ("group_replication_group_name", "g");
        for (state, is_shared) in [
            (("Gr_total_messages_sent_count", "11"), true),
            (("group_replication_primary_member", "a"), true),
            (("Gr_total_messages_sent_count", "0"), false),
            (("group_replication_primary_member", ""), false),
        ] {
            let [one, other] = ["a", "b"].map(|uuid| lineage(&shown(&[group, state, ("server_uuid", uuid)])));
            assert_eq!(one == other, is_shared, "{state:?}");
        }
    }

    #[test]
    fn a_commit_is_durable_only_if_each_log_is_flushed() {
        for (flush, log_bin, sync, cause) in [
            ("1", "OFF", "0", None),
            ("1", "ON", "1", None),
            ("1", "ON", "0", Some("sync_binlog")),
            ("2", "ON", "1", Some("innodb_flush_log_at_trx_commit")),
        ] {
            let variables =
                [("innodb_flush_log_at_trx_commit", flush), ("log_bin", log_bin), ("sync_binlog", sync)];
            assert_eq!(unflushed(&shown(&variables)), cause, "{variables:?}");
        }
    }
}
