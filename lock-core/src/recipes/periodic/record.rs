//! The stored record of a name's finished periods.
//!
//! The record is one fenced value, written under the job's lease, with one run per [`Schedule`]. The latest
//! [keys](super::keys) have a second value of the same form.
//!
//! Clients of 4ac1830 read and write only `requested_unix_ms`, whatever their period. It is kept at the latest run, so
//! they repeat no finished period. When they replace the record, their time is later than every run in it and counts
//! for every schedule, so no finished period is repeated then either.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::pages::Entry;
use super::period::millis;
use super::value::Content;
use super::{CalendarUnit, Period, PeriodOffset, Schedule};
use crate::engine::pending::record::Writer;
use crate::kit::kinds::RecordKind;
use crate::recipes::lock::{Error, Lock};

const FORMAT: u32 = 1;
/// Keeps the record within one fenced value if a caller keeps changing its duration.
const SCHEDULES_KEPT: usize = 200;

/// A recorded run of a periodic job. See [`Lock::finished_periods`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinishedPeriod {
    /// `None` for a run of an earlier release, which counts for every duration and calendar unit.
    pub period: Option<Period>,
    /// The time zone of a calendar period: its name, or else its offset.
    pub zone: Option<String>,
    /// When the run was requested, by its host's clock, in milliseconds since the Unix epoch.
    pub requested_unix_ms: u64,
    /// The run's [offset](super::OncePer::offset).
    pub offset: PeriodOffset,
    /// When a key is [forgotten](super::OncePer::forget_after), in milliseconds since the Unix epoch.
    pub expires_unix_ms: Option<u64>,
}

impl FinishedPeriod {
    pub(super) fn at(requested_unix_ms: u64) -> Self {
        FinishedPeriod {
            period: None,
            zone: None,
            requested_unix_ms,
            offset: PeriodOffset::ZERO,
            expires_unix_ms: None,
        }
    }
}

/// A time zone as hosts compare it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ZoneRules {
    pub(super) name: Option<String>,
    /// The offset from UTC when the run was requested.
    pub(super) offset_s: i32,
    /// The changes in the year after that: Unix time in seconds, and new offset.
    pub(super) changes: Vec<(i64, i32)>,
}

impl ZoneRules {
    pub(super) fn has_offsets_of(&self, other: &Self) -> bool {
        self.offset_s == other.offset_s && self.changes == other.changes
    }

    pub(super) fn describe(&self) -> String {
        let (sign, minutes) = (if self.offset_s < 0 { '-' } else { '+' }, self.offset_s.unsigned_abs() / 60);
        self.name
            .clone()
            .unwrap_or_else(|| format!("unnamed, UTC{sign}{:02}:{:02}", minutes / 60, minutes % 60))
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Per {
    Ms(u64),
    Calendar(CalendarUnit),
    Key,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Run {
    per: Per,
    label: String,
    /// Moved against the offset, so that clients with any offset, or none, find it in the run's period.
    pub(super) requested_unix_ms: u64,
    /// For a key, it ends when the key expires: 5e4a0d5 would drop a new field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unix_ms: Option<Range<u64>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) zone: Option<ZoneRules>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shift: Option<Shift>,
}

/// A run's offset, and its time by its host's clock. No skip depends on it, because earlier releases drop it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Shift {
    pub(super) offset_ms: i64,
    pub(super) clock_unix_ms: u64,
}

impl Run {
    pub(super) fn new(
        period: Period,
        requested_unix_ms: u64,
        zone: Option<ZoneRules>,
        shift: Option<Shift>,
    ) -> Self {
        let per = match period.schedule {
            Schedule::Every(length) => Per::Ms(millis(length)),
            Schedule::Calendar(unit) => Per::Calendar(unit),
            Schedule::Key(_) => Per::Key,
        };
        Run { per, label: period.label, requested_unix_ms, unix_ms: period.unix_ms, zone, shift }
    }

    pub(super) fn offset(&self) -> PeriodOffset {
        PeriodOffset(self.shift.map_or(0, |shift| shift.offset_ms))
    }

    pub(super) fn clock_unix_ms(&self) -> u64 {
        self.shift.map_or(self.requested_unix_ms, |shift| shift.clock_unix_ms)
    }

    /// Whether this run completes `period`, whose zone has other offsets. `None` if the zones disagree about that.
    pub(super) fn covers_in_other_zone(&self, period: &Period) -> Option<bool> {
        let (own, start) = (self.unix_ms.as_ref()?, period.unix_ms.as_ref()?.start);
        let (covers, overlaps) = match self.per {
            // The label of an hour depends on the offset. The other labels sort by date.
            Per::Calendar(CalendarUnit::Hour) => (own.start >= start, own.end > start),
            _ => (self.label >= period.label, self.requested_unix_ms >= start),
        };
        (covers || !overlaps).then_some(covers)
    }

    fn schedule(&self) -> Schedule {
        match self.per {
            Per::Ms(ms) => Schedule::Every(Duration::from_millis(ms)),
            Per::Calendar(unit) => Schedule::Calendar(unit),
            Per::Key => Schedule::Key(self.label.clone()),
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// Zero in a record of an earlier release.
    #[serde(default)]
    format: u32,
    /// The latest run of any schedule.
    requested_unix_ms: u64,
    /// The last run of an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) any_period_unix_ms: Option<u64>,
    /// In the order in which they finished.
    #[serde(default)]
    runs: Vec<Run>,
}

impl Content for Record {
    fn understood(self) -> Option<Self> {
        match self.format {
            0 => Some(Record { any_period_unix_ms: Some(self.requested_unix_ms), ..self }),
            FORMAT => Some(self),
            _ => None,
        }
    }
}

impl Record {
    pub(super) async fn update<T: Send>(
        lock: &Lock,
        writer: &Writer,
        change: impl FnOnce(&mut Record) -> T + Send,
    ) -> Result<T, Error> {
        let stored = lock.stored(RecordKind::Periods)?;
        let mut record: Record = stored.read(Some(writer)).await?;
        let output = change(&mut record);
        stored.write(writer, record.into_text()).await.map(|()| output)
    }

    pub(super) fn of_keys(keys: &[Entry]) -> Self {
        let run = |entry: &Entry| Run {
            per: Per::Key,
            label: entry.key.clone(),
            requested_unix_ms: entry.requested_unix_ms,
            unix_ms: entry.expires_unix_ms.map(|expires| entry.requested_unix_ms..expires),
            zone: None,
            shift: None,
        };
        Record { runs: keys.iter().map(run).collect(), ..Record::default() }
    }

    pub(super) fn into_keys(self) -> Vec<Entry> {
        let entry = |run: Run| Entry {
            key: run.label,
            requested_unix_ms: run.requested_unix_ms,
            expires_unix_ms: run.unix_ms.map(|span| span.end),
        };
        self.runs.into_iter().map(entry).collect()
    }

    /// `None` if nothing is recorded: an earlier release would take any time for a run.
    pub(super) fn into_text(self) -> Option<Vec<u8>> {
        let latest =
            self.runs.iter().map(|run| run.requested_unix_ms).chain(self.any_period_unix_ms).max()?;
        Some(Record { format: FORMAT, requested_unix_ms: latest, ..self }.to_text())
    }

    pub(super) fn run(&self, schedule: &Schedule) -> Option<&Run> {
        self.runs.iter().find(|run| run.schedule() == *schedule)
    }

    /// Never replaces a later run of the same schedule.
    pub(super) fn add(&mut self, run: &Run) {
        let schedule = run.schedule();
        if self.run(&schedule).is_none_or(|known| known.requested_unix_ms < run.requested_unix_ms) {
            self.runs.retain(|known| known.schedule() != schedule);
            self.runs.push(run.clone());
            // Only a period that has ended makes room. Otherwise the record grows until the store refuses it.
            let has_ended = |known: &mut Run| {
                known.unix_ms.as_ref().is_some_and(|span| {
                    span.end.saturating_add_signed(known.offset().0.max(0)) <= run.clock_unix_ms()
                })
            };
            let excess = self.runs.len().saturating_sub(SCHEDULES_KEPT);
            self.runs.extract_if(.., has_ended).take(excess).for_each(drop);
        }
    }

    /// Removes and returns what counts for `schedule`, or everything.
    pub(super) fn take(&mut self, schedule: Option<&Schedule>) -> Vec<FinishedPeriod> {
        let earlier = self.any_period_unix_ms.take().map(FinishedPeriod::at);
        let runs =
            self.runs.extract_if(.., |run| schedule.is_none_or(|schedule| run.schedule() == *schedule));
        let runs = runs.map(|run| FinishedPeriod {
            zone: run.zone.as_ref().map(ZoneRules::describe),
            requested_unix_ms: run.clock_unix_ms(),
            offset: run.offset(),
            expires_unix_ms: None,
            period: Some(Period { schedule: run.schedule(), label: run.label, unix_ms: run.unix_ms }),
        });
        earlier.into_iter().chain(runs).collect()
    }
}
