//! Replicas that accept writes, as they do by default. A grant there gives the name a second holder, and stops replication.
//!
//! A primary can replicate too, so only a server that receives from a live source and has no replica of its own counts. Each server of
//! a primary-primary pair has a replica, and after a crash the survivor has no live source.

use std::collections::HashMap;

use leasehold_core::ErrorKind;
use leasehold_record::StoreError;

/// Asks MySQL, which shows this only to an account that may read `performance_schema`. A group's primary is its only writer.
pub(crate) const IS_REPLICA: &str = "SELECT EXISTS (SELECT 1 FROM performance_schema.replication_connection_status \
    WHERE service_state = 'ON' AND channel_name NOT LIKE 'group_replication_%') \
    AND NOT EXISTS (SELECT 1 FROM performance_schema.threads WHERE processlist_command LIKE 'Binlog Dump%')";

/// What the status of MariaDB says. `None` on MySQL.
pub(crate) fn is_replica(status: &HashMap<String, String>) -> Option<bool> {
    Some(status.get("Slave_running")? == "ON" && status.get("Slaves_connected")? == "0")
}

/// A promotion ends this state, so it is retryable.
pub(crate) fn writable_replica() -> StoreError {
    let message = "the server is a replica that accepts writes, so a lease there would not exclude the clients of its primary: \
                   connect to the primary. To make this server the store, run STOP REPLICA on it";
    StoreError::refused(ErrorKind::Unavailable, message)
}
