//! The periods of a periodic job.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::recipes::lock::InvalidLock;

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
    /// How many of a name's latest keys a client of release 5e4a0d5 sees. Later releases have no limit.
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

/// A shift of the boundaries between periods, in whole milliseconds. See [`OncePer::offset`](super::OncePer::offset).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeriodOffset(pub(super) i64);

impl PeriodOffset {
    /// No shift.
    pub const ZERO: Self = PeriodOffset(0);

    /// Each period starts this much earlier, for a job that may be started before its time.
    pub fn earlier(by: Duration) -> Self {
        PeriodOffset(-Self::later(by).0)
    }

    /// Each period starts this much later, for a job that may be started after its period's end.
    pub fn later(by: Duration) -> Self {
        PeriodOffset(i64::try_from(by.as_millis()).unwrap_or(i64::MAX))
    }

    /// The shift in milliseconds, negative if periods start earlier.
    pub fn as_millis(self) -> i64 {
        self.0
    }

    /// Checks that the offset is shorter than the periods of `schedule`.
    ///
    /// # Errors
    /// [`InvalidLock::PeriodOffset`].
    pub fn check(self, schedule: &Schedule) -> Result<(), InvalidLock> {
        let length = match schedule {
            Schedule::Every(length) => *length,
            Schedule::Calendar(CalendarUnit::Hour) => Duration::from_hours(1),
            Schedule::Calendar(CalendarUnit::Day) => Duration::from_hours(24),
            Schedule::Calendar(CalendarUnit::Week) => Duration::from_hours(7 * 24),
            Schedule::Calendar(CalendarUnit::Month) => Duration::from_hours(28 * 24),
            Schedule::Key(_) => Duration::ZERO,
        };
        if self.0.unsigned_abs() < millis(length) { Ok(()) } else { Err(InvalidLock::PeriodOffset) }
    }
}

impl fmt::Display for PeriodOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let length = humantime::format_duration(Duration::from_millis(self.0.unsigned_abs()));
        write!(f, "{}{length}", if self.0 < 0 { "-" } else { "" })
    }
}

/// What the record says about a period. See [`OncePer::status`](super::OncePer::status).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeriodStatus {
    /// Whether the job is skipped.
    pub is_done: bool,
    /// Why the run may have been meant for another period.
    pub warning: Option<PeriodWarning>,
}

/// A sign that a run was counted for the wrong period.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeriodWarning {
    /// A job without an offset is skipped in the last seconds of its period.
    #[non_exhaustive]
    SkippedNearEnd {
        /// The time from the run's start to the next period.
        left: Duration,
    },
    /// The last run had another offset.
    #[non_exhaustive]
    OtherOffset {
        /// This job's offset.
        requested: PeriodOffset,
        /// The offset of the last run.
        recorded: PeriodOffset,
    },
}

impl fmt::Display for PeriodWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PeriodWarning::SkippedNearEnd { left } => write!(
                f,
                "the job is skipped {left:.1?} before the next period. If it was started early for that period, let periods begin earlier"
            ),
            PeriodWarning::OtherOffset { requested, recorded } => write!(
                f,
                "the last run had a period offset of {recorded} and this one has {requested}, so they can count the same time for different periods. Give every host the same offset"
            ),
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
    /// An [offset](super::OncePer::offset) does not change it.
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
