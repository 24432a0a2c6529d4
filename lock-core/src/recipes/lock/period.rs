//! The periods of a periodic job.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::InvalidLock;

/// The last instant that RFC 3339 can express.
const YEAR_9999_MS: u64 = 253_402_300_799_999;

/// A unit of the local calendar.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum CalendarUnit {
    /// An hour of the local clock. The hour that is repeated when summer time ends is a period of its own.
    Hour,
    /// From one local midnight to the next.
    Day,
    /// An ISO week, which starts on Monday.
    Week,
    /// A calendar month.
    Month,
}

impl fmt::Display for CalendarUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CalendarUnit::Hour => "hour",
            CalendarUnit::Day => "day",
            CalendarUnit::Week => "week",
            CalendarUnit::Month => "month",
        })
    }
}

/// What a job runs once for. Each schedule of a name has its own record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Schedule {
    /// Periods of this length in whole milliseconds, counted from the Unix epoch.
    Every(Duration),
    /// Periods of the calendar.
    Calendar(CalendarUnit),
    /// One period, which the caller names.
    Key(String),
}

impl Schedule {
    /// The longest key, in bytes.
    pub const KEY_BYTES_MAX: usize = 128;
    /// How many keys a name remembers: those that finished last. It keeps the record within one fenced value.
    pub const KEYS_MAX: usize = 200;

    /// Checks the schedule, and returns it as it is recorded.
    ///
    /// # Errors
    /// [`InvalidLock::ZeroPeriod`] or [`InvalidLock::PeriodKey`].
    pub fn checked(self) -> Result<Self, InvalidLock> {
        match self {
            Schedule::Every(length) => match millis(length) {
                0 => Err(InvalidLock::ZeroPeriod),
                ms => Ok(Schedule::Every(Duration::from_millis(ms))),
            },
            // A blank key is what a failed `$(…)` leaves, and would skip the job for ever.
            Schedule::Key(key)
                if key.trim().is_empty()
                    || key.len() > Self::KEY_BYTES_MAX
                    || key.contains(char::is_control) =>
            {
                Err(InvalidLock::PeriodKey)
            }
            schedule => Ok(schedule),
        }
    }
}

/// One period of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Period {
    /// The schedule that it belongs to.
    pub schedule: Schedule,
    /// Its name: `2027-03-28T02:00+02:00`, `2027-03-28`, `2027-W12` or `2027-03` in the calendar, the start in
    /// RFC 3339 for a duration, or the key.
    pub label: String,
    /// From its start to the start of the next period, in milliseconds since the Unix epoch. `None` for a key.
    pub unix_ms: Option<std::ops::Range<u64>>,
}

impl Period {
    pub(super) fn of_length(length: Duration, unix_ms: u64) -> Result<Self, InvalidLock> {
        let schedule = Schedule::Every(length).checked()?;
        let start = unix_ms - unix_ms % millis(length);
        let time = UNIX_EPOCH + Duration::from_millis(start.min(YEAR_9999_MS));
        let label = match length.subsec_millis() {
            0 => humantime::format_rfc3339_seconds(time),
            _ => humantime::format_rfc3339_millis(time),
        };
        let unix_ms = Some(start..start.saturating_add(millis(length)));
        Ok(Period { schedule, label: label.to_string(), unix_ms })
    }

    pub(super) fn of_key(key: &str) -> Result<Self, InvalidLock> {
        Ok(Period {
            schedule: Schedule::Key(key.to_owned()).checked()?,
            label: key.to_owned(),
            unix_ms: None,
        })
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
