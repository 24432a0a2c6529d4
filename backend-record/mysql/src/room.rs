//! Whether the server has a connection to spare for a waiter.

use std::collections::HashMap;

use leasehold_backend_common::room::{self, Guest};

/// Shows what [`is_crowded`] needs. Any account may run it.
pub(crate) const SHOW_LOAD: &str =
    "SHOW GLOBAL VARIABLES LIKE 'max_connections'; SHOW GLOBAL STATUS LIKE 'Threads_connected'";

/// False if the server does not show its load.
pub(crate) fn is_crowded(variables: &HashMap<String, String>, guest: Guest) -> bool {
    load(variables).is_some_and(|(used, most)| room::is_crowded(used, most, guest))
}

/// The connections in use, and their limit.
pub(crate) fn load(variables: &HashMap<String, String>) -> Option<(i64, i64)> {
    let number = |name: &str| variables.get(name).and_then(|value| value.parse::<i64>().ok());
    number("Threads_connected").zip(number("max_connections"))
}
