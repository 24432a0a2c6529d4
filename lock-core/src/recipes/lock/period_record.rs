//! The stored record of a name's finished periods, and the operator's access to it.
//!
//! The record is one fenced value, written under the job's lease, with one run per [`Schedule`]. Keys have a second
//! value of the same form, which earlier releases never touch.
//!
//! Earlier releases read and write only `requested_unix_ms`, whatever their period. It is kept at the latest run, so
//! they repeat no finished period. When they replace the record, their time is later than every run in it and counts
//! for every schedule, so no finished period is repeated then either.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::names_of;
use super::period::millis;
use super::{CalendarUnit, Error, InvalidLock, Lock, Period, Schedule};
use crate::engine::acquire::Waiting;
use crate::{BackendError, Effect, Fenced, FencedStore, Lease, LeaseClient, LeaseName, Mode, Settings, Wait};

/// The kinds of internal name: for durations and calendar units, and for keys.
const TIMES: &str = "once";
const KEYS: &str = "once-for";
const KEY: &str = "done";
const FORMAT: u32 = 1;
const OP: &str = "once_per";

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
    /// Equal names survive an update of the time zone database. Equal offsets admit aliases and unnamed zones.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        (self.name.is_some() && self.name == other.name)
            || (self.offset_s == other.offset_s && self.changes == other.changes)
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
    pub(super) requested_unix_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unix_ms: Option<Range<u64>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) zone: Option<ZoneRules>,
}

impl Run {
    pub(super) fn new(period: Period, requested_unix_ms: u64, zone: Option<ZoneRules>) -> Self {
        let per = match period.schedule {
            Schedule::Every(length) => Per::Ms(millis(length)),
            Schedule::Calendar(unit) => Per::Calendar(unit),
            Schedule::Key(_) => Per::Key,
        };
        Run { per, label: period.label, requested_unix_ms, unix_ms: period.unix_ms, zone }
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

impl Record {
    fn parse(text: &[u8]) -> Option<Self> {
        let record: Record = serde_json::from_slice(text).ok()?;
        match record.format {
            0 => Some(Record { any_period_unix_ms: Some(record.requested_unix_ms), ..record }),
            FORMAT => Some(record),
            _ => None,
        }
    }

    /// `None` if nothing is recorded: an earlier release would take any time for a run.
    fn into_text(self) -> Option<Vec<u8>> {
        let latest =
            self.runs.iter().map(|run| run.requested_unix_ms).chain(self.any_period_unix_ms).max()?;
        serde_json::to_vec(&Record { format: FORMAT, requested_unix_ms: latest, ..self }).ok()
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
            self.runs.drain(..self.runs.len().saturating_sub(Schedule::KEYS_MAX));
        }
    }

    /// Removes and returns what counts for `schedule`, or everything.
    fn take(&mut self, schedule: Option<&Schedule>) -> Vec<FinishedPeriod> {
        let earlier = self.any_period_unix_ms.take();
        let earlier =
            earlier.map(|requested_unix_ms| FinishedPeriod { period: None, zone: None, requested_unix_ms });
        let runs =
            self.runs.extract_if(.., |run| schedule.is_none_or(|schedule| run.schedule() == *schedule));
        let runs = runs.map(|run| FinishedPeriod {
            zone: run.zone.as_ref().map(ZoneRules::describe),
            requested_unix_ms: run.requested_unix_ms,
            period: Some(Period { schedule: run.schedule(), label: run.label, unix_ms: run.unix_ms }),
        });
        earlier.into_iter().chain(runs).collect()
    }
}

/// A record's place in the store.
pub(super) struct Stored<'a> {
    client: &'a LeaseClient,
    values: &'a dyn FencedStore,
    name: LeaseName,
}

impl Stored<'_> {
    pub(super) async fn read(&self) -> Result<Record, BackendError> {
        match self.client.bounded(OP, Effect::None, self.values.get(&self.name, KEY)).await? {
            Some(found) => Record::parse(&found.value).ok_or_else(|| self.client.unreadable(&self.name)),
            None => Ok(Record::default()),
        }
    }

    pub(super) async fn update<T: Send>(
        &self,
        lease: &Lease,
        change: impl FnOnce(&mut Record) -> T + Send,
    ) -> Result<T, Error> {
        let (name, token) = (&self.name, lease.token());
        let waiting = &mut Waiting::new(self.client, &Settings::new(), Some(Wait::AtMost(lease.ttl())));
        // First, so that no former holder writes between the read and the write.
        accepted(self.retrying(waiting, || self.values.advance(name, token)).await?)?;
        let mut record = self.retrying(waiting, || self.read()).await?;
        let output = change(&mut record);
        accepted(match record.into_text() {
            Some(text) => self.retrying(waiting, || self.values.put(name, KEY, &text, token)).await?,
            None => self.retrying(waiting, || self.values.purge(name, token)).await?,
        })?;
        Ok(output)
    }

    /// Without its record a job would run again, so a short outage is waited out.
    async fn retrying<T: Send, F: Future<Output = Result<T, BackendError>> + Send>(
        &self,
        waiting: &mut Waiting<'_>,
        call: impl Fn() -> F + Send,
    ) -> Result<T, BackendError> {
        loop {
            let answer = call();
            match self.client.bounded(OP, Effect::Unknown, answer).await {
                Err(ref error) if waiting.retries(&self.name, error).await => {}
                answer => return answer,
            }
        }
    }
}

fn accepted(answer: Fenced) -> Result<(), Error> {
    match answer {
        Fenced::Accepted => Ok(()),
        Fenced::Stale(stale) => Err(stale.into()),
    }
}

impl Lock {
    /// The recorded runs of this name: the last one of each duration and calendar unit, and then the remembered keys.
    ///
    /// # Errors
    /// [`Error::Invalid`] or [`Error::Backend`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn finished_periods(&self) -> Result<Vec<FinishedPeriod>, Error> {
        let mut finished = Vec::new();
        for stored in self.records(None)? {
            finished.append(&mut stored.read().await?.take(None));
        }
        Ok(finished)
    }

    /// Forgets the recorded run of `schedule`, or of all schedules, so that the job runs again. Returns what it forgot.
    /// A run of an earlier release is forgotten together with any duration or calendar unit.
    ///
    /// It takes the lock, and so [waits](Lock::wait) for a running job.
    ///
    /// # Errors
    /// As [`Lock::acquire`]. After [`Error::Backend`], runs may have been forgotten.
    ///
    /// # Cancel safety
    /// If the future is dropped, runs may have been forgotten.
    pub async fn reset_periods(&self, schedule: Option<Schedule>) -> Result<Vec<FinishedPeriod>, Error> {
        let schedule = schedule.map(Schedule::checked).transpose()?;
        let records = self.records(schedule.as_ref())?;
        let lease = self.acquire().await?;
        let forgetting = async {
            let mut forgotten = Vec::new();
            for stored in &records {
                forgotten.append(&mut stored.update(&lease, |record| record.take(schedule.as_ref())).await?);
            }
            Ok(forgotten)
        };
        let forgotten = forgetting.await;
        lease.release_unused().await;
        forgotten
    }

    fn records(&self, schedule: Option<&Schedule>) -> Result<Vec<Stored<'_>>, Error> {
        match schedule {
            Some(schedule) => Ok(vec![self.record_of(schedule)?]),
            None => Ok(vec![self.record(TIMES)?, self.record(KEYS)?]),
        }
    }

    pub(super) fn record_of(&self, schedule: &Schedule) -> Result<Stored<'_>, Error> {
        self.record(if matches!(schedule, Schedule::Key(_)) { KEYS } else { TIMES })
    }

    fn record(&self, kind: &str) -> Result<Stored<'_>, Error> {
        if self.mode()? != Mode::Exclusive {
            return Err(InvalidLock::PeriodNotExclusive.into());
        }
        let (client, name) = (&self.options.client, names_of(&self.name.clone()?)?.internal(kind));
        Ok(Stored { client, values: client.values_for("a job that runs once per period")?, name })
    }
}
