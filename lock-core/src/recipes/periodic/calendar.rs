//! The calendar periods of a time zone.

use std::ops::Range;

use jiff::{SignedDuration, Timestamp, ToSpan};

use super::record::ZoneRules;
use super::{CalendarUnit, Period, PeriodOffset, Schedule, Zone};
use crate::recipes::lock::InvalidLock;

/// Zones with different names are compared over a year, so that they cannot agree in winter and fail in summer.
const COMPARED_FOR: SignedDuration = SignedDuration::from_hours(366 * 24);

impl Zone {
    /// Moves a time against `offset` on the local clock, so that a shifted day starts at the same local time all year.
    pub(super) fn unshifted(&self, unix_ms: u64, offset: PeriodOffset) -> Result<u64, InvalidLock> {
        let moved = timestamp(unix_ms).and_then(|now| {
            let local =
                self.rules.to_datetime(now).checked_sub(SignedDuration::from_millis(offset.as_millis()))?;
            let time = self.rules.to_timestamp(local)?;
            // A missing hour before midnight resolves into the next day.
            if self.rules.to_datetime(time).date() == local.date() {
                Ok(time)
            } else {
                self.rules.to_ambiguous_timestamp(local).earlier()
            }
        });
        Ok(u64::try_from(moved.map_err(|_| InvalidLock::BeyondCalendar)?.as_millisecond()).unwrap_or(0))
    }

    pub(super) fn period(&self, unit: CalendarUnit, unix_ms: u64) -> Result<Period, InvalidLock> {
        let found = timestamp(unix_ms).and_then(|now| self.locate(unit, now));
        let (label, span) = found.map_err(|_| InvalidLock::BeyondCalendar)?;
        let ms = |time: Timestamp| u64::try_from(time.as_millisecond()).unwrap_or(0);
        // Where the clock jumps across midnight, the run's own record must still fall into its period.
        let unix_ms = Some(ms(span.start).min(unix_ms)..ms(span.end));
        Ok(Period { schedule: Schedule::Calendar(unit), label, unix_ms })
    }

    fn locate(&self, unit: CalendarUnit, now: Timestamp) -> Result<(String, Range<Timestamp>), jiff::Error> {
        let today = self.rules.to_datetime(now).date();
        let (first, length, format) = match unit {
            CalendarUnit::Hour => return self.hour(now),
            CalendarUnit::Day => (today, 1.day(), "%F"),
            CalendarUnit::Week => (today.iso_week_date().first_of_week()?.date(), 1.week(), "%G-W%V"),
            CalendarUnit::Month => (today.first_of_month(), 1.month(), "%Y-%m"),
        };
        // A repeated midnight resolves to the first one, and a missing one to the end of the gap.
        let start = |day: jiff::civil::Date| self.rules.to_timestamp(day.at(0, 0, 0, 0));
        Ok((first.strftime(format).to_string(), start(first)?..start(first.checked_add(length)?)?))
    }

    /// A change of the offset ends an hour early, so no two hours overlap or have the same label.
    fn hour(&self, now: Timestamp) -> Result<(String, Range<Timestamp>), jiff::Error> {
        let (second, offset) = (now.as_second(), self.rules.to_offset(now));
        let start = Timestamp::from_second(second - (second + i64::from(offset.seconds())).rem_euclid(3600))?;
        let mut span = start..start.checked_add(SignedDuration::from_hours(1))?;
        for (at, _) in self.changes(span.clone()) {
            if at <= now {
                span.start = at;
            } else {
                span.end = span.end.min(at);
            }
        }
        let local = now.to_zoned_datetime(self.rules.clone());
        Ok((local.strftime("%FT%H:00%:z").to_string(), span))
    }

    /// The changes of the offset within `span`, each with the new offset in seconds.
    fn changes(&self, span: Range<Timestamp>) -> impl Iterator<Item = (Timestamp, i32)> {
        let mut offset = self.rules.to_offset(span.start);
        self.rules
            .following(span.start)
            .take_while(move |change| change.timestamp() < span.end)
            .filter(move |change| std::mem::replace(&mut offset, change.offset()) != change.offset())
            .map(|change| (change.timestamp(), change.offset().seconds()))
    }

    pub(super) fn rules(&self, from_unix_ms: u64) -> ZoneRules {
        let from = timestamp(from_unix_ms).unwrap_or(Timestamp::MAX);
        let changes = self.changes(from..from.checked_add(COMPARED_FOR).unwrap_or(Timestamp::MAX));
        ZoneRules {
            name: self.name().map(str::to_owned),
            offset_s: self.rules.to_offset(from).seconds(),
            changes: changes.map(|(at, offset_s)| (at.as_second(), offset_s)).collect(),
        }
    }
}

fn timestamp(unix_ms: u64) -> Result<Timestamp, jiff::Error> {
    Timestamp::from_millisecond(i64::try_from(unix_ms).unwrap_or(i64::MAX))
}
