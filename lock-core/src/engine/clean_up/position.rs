//! How far the clean-up has come, and how long it rests.
//!
//! Clients share this through the store, and the last write wins. A wrong position only repeats or delays work.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::kit::events::ms;

/// A pass that removes nothing multiplies the rest by this.
const REST_GROWTH: u64 = 3;
/// A clock that has jumped ahead is not believed for this long.
const DOUBT_MS: u64 = 3_600_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pace {
    /// More recent records stay.
    pub(crate) age: Duration,
    pub(crate) rest_min: Duration,
    rest_max: Duration,
}

impl Pace {
    pub(crate) const NORMAL: Pace = Pace {
        age: Duration::from_secs(600),
        rest_min: Duration::from_secs(300),
        rest_max: Duration::from_secs(6 * 3600),
    };
    pub(crate) const HURRIED: Pace =
        Pace { age: Duration::ZERO, rest_min: Duration::from_secs(2), rest_max: Duration::from_secs(2) };
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Position {
    /// Over leasehold's own fenced records.
    pub(crate) records: Walk,
    /// Over the records of free names.
    pub(crate) names: Walk,
    /// The wall clock in two earlier steps, an hour or more apart.
    clock_ms: (u64, u64),
    /// The store has refused this position, so the one that it has is out of date.
    #[serde(skip)]
    pub(crate) is_unsaved: bool,
}

impl Position {
    /// Notes a reading of the wall clock, and returns the latest time that an earlier step vouches for. The store's clock is
    /// no second opinion if it runs on this host.
    pub(crate) fn plausible_until_ms(&mut self, unix_ms: u64) -> u64 {
        let (older, newer) = self.clock_ms;
        self.clock_ms = match unix_ms.saturating_sub(newer) {
            DOUBT_MS.. => (newer, unix_ms),
            _ => (older.min(unix_ms), newer.min(unix_ms)),
        };
        self.clock_ms.0.saturating_add(DOUBT_MS)
    }
}

/// Repeated passes over one sort of record.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Walk {
    /// The store's cursor of the current page.
    pub(crate) cursor: String,
    /// The last name of that page that was examined.
    pub(crate) after: String,
    /// Whether this pass has removed anything.
    pub(crate) has_removed: bool,
    pub(crate) is_resting: bool,
    /// The time of the last step.
    pub(crate) unix_ms: u64,
    /// The current or the last rest.
    rest_ms: u64,
}

impl Walk {
    /// The time since the last step. A step in the future was dated by a wrong clock, and must not stop the walk.
    pub(crate) fn since_step(&self, unix_ms: u64) -> Duration {
        Duration::from_millis(unix_ms.abs_diff(self.unix_ms))
    }

    pub(crate) fn rest_left(&self, unix_ms: u64, pace: Pace) -> Duration {
        let rest = Duration::from_millis(if self.is_resting { self.rest_ms } else { 0 });
        rest.min(pace.rest_max).saturating_sub(self.since_step(unix_ms))
    }

    pub(crate) fn shorten_rest(&mut self, pace: Pace) {
        self.rest_ms = self.rest_ms.min(ms(pace.rest_min));
    }

    /// Moves to the page `next`, or ends the pass.
    pub(crate) fn turn_page(&mut self, next: Option<String>, pace: Pace) {
        if next.is_none() {
            self.rest(pace);
        }
        (self.cursor, self.after) = (next.unwrap_or_default(), String::new());
    }

    pub(crate) fn rest(&mut self, pace: Pace) {
        let shortest = ms(pace.rest_min);
        let longer = self.rest_ms.max(shortest).saturating_mul(REST_GROWTH).min(ms(pace.rest_max));
        self.rest_ms = if std::mem::take(&mut self.has_removed) { shortest } else { longer };
        self.is_resting = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_position_is_read_whole() {
        let text = concat!(
            r#"{"records":{"cursor":"","after":"leasehold:once/n122","has_removed":true,"is_resting":false,"#,
            r#""unix_ms":1799518643008,"rest_ms":0},"names":{"cursor":"n2831","after":"","has_removed":true,"#,
            r#""is_resting":false,"unix_ms":1799518643008,"rest_ms":0},"clock_ms":[0,1799518643008]}"#,
        );
        let position: Position = serde_json::from_str(text).expect("a position");
        assert_eq!(serde_json::to_string(&position).expect("JSON"), text);
    }
}
