//! When a waiter must do without a connection, so that holders and the application can log in.

use std::time::Duration;

/// Connections that waiters leave free at least: a holder has two, and its job may run `leasehold fence`.
const FREE_MIN: i64 = 3;
/// A pause is this many times as long as the last poll.
const PAUSE_PER_POLL: u32 = 8;
/// Below the least that a default lease has left, so that waiters do not all wake at its expiry.
const STRETCHED_MAX: Duration = Duration::from_secs(16);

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

/// The least pause, before jitter, after a poll that logged in and `took` so long. If a crowd polls faster than the server
/// answers, its connections pile up.
pub fn pause_after(took: Duration) -> Duration {
    took.saturating_mul(PAUSE_PER_POLL).min(STRETCHED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_grows_with_the_poll_up_to_a_bound() {
        let polls = [Duration::ZERO, Duration::from_millis(100), Duration::MAX];
        assert_eq!(polls.map(|took| pause_after(took).as_millis()), [0, 800, 16_000]);
    }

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
