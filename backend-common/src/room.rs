//! When a waiter must do without a connection, so that holders and the application can log in.

/// Connections that waiters leave free at least: a holder has two, and its job may run `leasehold fence`.
const FREE_MIN: i64 = 3;

/// A waiter that wants to keep a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guest {
    /// It has kept none so far.
    New,
    /// As `New`, and each of its attempts takes a second connection.
    NewWithTwo,
    /// It was admitted earlier. It stays until the server is fuller, so that waiters do not come and go.
    Admitted,
}

/// Whether there is no room for `guest` while `used` of `most` connections are open, its own included.
pub fn is_crowded(used: i64, most: i64, guest: Guest) -> bool {
    let percent = match guest {
        Guest::NewWithTwo => 40,
        Guest::New => 70,
        Guest::Admitted => 85,
    };
    used.saturating_mul(100) > most.saturating_mul(percent) || most.saturating_sub(used) < FREE_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_leave_a_share_of_a_large_server_and_three_connections_of_a_small_one() {
        for (most, guest, last_with_room) in [
            (100, Guest::NewWithTwo, 40),
            (151, Guest::New, 105),
            (151, Guest::Admitted, 128),
            (8, Guest::Admitted, 5),
        ] {
            assert!(!is_crowded(last_with_room, most, guest), "{guest:?} of {most}");
            assert!(is_crowded(last_with_room + 1, most, guest), "{guest:?} of {most}");
        }
    }
}
