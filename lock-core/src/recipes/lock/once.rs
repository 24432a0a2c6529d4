//! A job that runs once per period across a fleet.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::period::millis;
use super::period_record::{Run, ZoneRules};
#[cfg(feature = "calendar")]
use super::{CalendarUnit, Zone};
use super::{Error, Lock, Period, run_and_release};
use crate::engine::acquire::Waiting;
use crate::{Lease, LeaseName, RenewError};

/// A record may be this far ahead of the local clock, or one period if that is longer.
const SKEW_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Debug)]
enum Rule {
    Every(Duration),
    #[cfg(feature = "calendar")]
    Calendar(CalendarUnit, Zone),
    Key(String),
}

/// A periodic job. See [`Lock::once_per`] and [`Lock::once_for`].
///
/// [`OncePer::run`] can be called again in each period. The methods that it is made of, such as [`OncePer::is_done`],
/// refer to the period in which this value was created.
#[derive(Clone, Debug)]
#[must_use = "nothing runs until `run` is awaited"]
pub struct OncePer {
    lock: Lock,
    rule: Rule,
    requested_unix_ms: u64,
    /// The caller chose the time.
    is_pinned: bool,
}

impl Lock {
    /// Runs a job at most once successfully in each `period`, across all hosts.
    ///
    /// Periods are counted from the Unix epoch, so hours and days begin on UTC boundaries. A job that is scheduled in
    /// local time needs `once_per_calendar`. Each run takes its period from the local wall clock when it starts; a
    /// wait for the lock does not move it into a later period.
    ///
    /// A host skips the job if its period, or a later one, is recorded as done. Clock skew therefore cannot repeat a
    /// period: it only lets a host with a fast clock start the next one early. Each length has its own record.
    pub fn once_per(self, period: Duration) -> OncePer {
        self.once(Rule::Every(period))
    }

    /// As [`Lock::once_per`], for the hours, days, weeks or months of a time zone. Needs the feature `calendar`.
    ///
    /// All hosts must use the same zone: see [`Error::ZoneMismatch`].
    #[cfg(feature = "calendar")]
    pub fn once_per_calendar(self, unit: CalendarUnit, zone: Zone) -> OncePer {
        self.once(Rule::Calendar(unit, zone))
    }

    /// Runs a job at most once successfully for `key`, across all hosts.
    ///
    /// Keys are compared as text, and have no order. A name remembers the last
    /// [`Schedule::KEYS_MAX`](super::Schedule::KEYS_MAX) keys that finished; an older one runs again.
    pub fn once_for(self, key: impl Into<String>) -> OncePer {
        self.once(Rule::Key(key.into()))
    }

    fn once(self, rule: Rule) -> OncePer {
        OncePer { requested_unix_ms: self.now_unix_ms(), lock: self, rule, is_pinned: false }
    }

    fn now_unix_ms(&self) -> u64 {
        self.options.client.0.watchdog.context().clock().unix_micros() / 1_000
    }
}

impl OncePer {
    /// Takes the period from `time` instead of the clock, also in [`OncePer::run`]. Use it for a job that was due before
    /// it could be started.
    pub fn at(self, time: SystemTime) -> Self {
        let requested_unix_ms = millis(time.duration_since(UNIX_EPOCH).unwrap_or_default());
        OncePer { requested_unix_ms, is_pinned: true, ..self }
    }

    /// The same job, in the period that [`OncePer::run`] would take now.
    pub fn current(&self) -> Self {
        if self.is_pinned { self.clone() } else { self.lock.clone().once(self.rule.clone()) }
    }

    /// Waits for the lock, and runs `work` unless the period is done. Returns `None` if it was skipped.
    ///
    /// The period is recorded only if `work` succeeds, so a run that fails, crashes or loses its lease can be retried.
    /// Work that stops early, for example at a revocation, returns an error or calls [`Lease::mark_cut_off`].
    ///
    /// # Errors
    /// The error of `work`, or those of [`OncePer::acquire`] and [`OncePer::finish`].
    ///
    /// # Cancel safety
    /// As [`Lock::run`]. The period may or may not be recorded.
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&Lease) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        self.run_with_period(async |lease, _| work(lease).await).await
    }

    /// As [`OncePer::run`], and tells `work` its period. After a wait, that may no longer be the current one.
    ///
    /// # Errors
    /// As [`OncePer::run`].
    ///
    /// # Cancel safety
    /// As [`OncePer::run`].
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run_with_period<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&Lease, Period) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        let job = self.current();
        let period = job.period()?;
        let Some(lease) = job.acquire().await? else { return Ok(None) };
        let recorded = async |lease: &Lease| {
            let output = work(lease, period).await;
            if output.is_ok() || mutant!(FailedRunCounts) {
                job.finish(lease).await?;
            }
            output.map(Some)
        };
        run_and_release(lease, recorded).await.map_err(Error::from)?
    }

    /// The period.
    ///
    /// # Errors
    /// [`Error::Invalid`].
    pub fn period(&self) -> Result<Period, Error> {
        Ok(match &self.rule {
            Rule::Every(length) => Period::of_length(*length, self.requested_unix_ms),
            #[cfg(feature = "calendar")]
            Rule::Calendar(unit, zone) => zone.period(*unit, self.requested_unix_ms),
            Rule::Key(key) => Period::of_key(key),
        }?)
    }

    /// The first half of [`OncePer::run`]: waits for the lock, unless the period is done before or meanwhile. A skipped
    /// run does not keep the name for its [`min_hold`](crate::Settings::min_hold).
    ///
    /// # Errors
    /// As [`Lock::acquire`] and [`OncePer::is_done`].
    ///
    /// # Cancel safety
    /// As [`Lock::acquire`].
    pub async fn acquire(&self) -> Result<Option<Lease>, Error> {
        let (name, mut waiting) = (self.lock.name.clone()?, self.lock.options.waiting());
        if self.is_done_within(&mut waiting, &name).await? {
            return Ok(None);
        }
        let lease = self.lock.acquire_within(&mut waiting, &name, &self.lock.options.checked()?).await?;
        // Another host may have completed the period during the wait.
        let is_done = self.is_done_within(&mut waiting, &name).await;
        match is_done.map(|is_done| is_done && !mutant!(PeriodNotRechecked)) {
            Ok(false) => Ok(Some(lease)),
            skipped => {
                lease.release_unused().await;
                skipped.map(|_| None)
            }
        }
    }

    async fn is_done_within(&self, waiting: &mut Waiting<'_>, name: &LeaseName) -> Result<bool, Error> {
        loop {
            match self.is_done().await {
                Err(Error::Backend(ref error)) if waiting.retries(name, error).await => {}
                is_done => return is_done,
            }
        }
    }

    /// The second half, for work that returned success: records the period, unless the lease has ended or the work was
    /// [cut off](Lease::mark_cut_off). Work that is told to stop often reports success without having finished.
    ///
    /// # Errors
    /// [`Error::Lost`], or as [`OncePer::mark_done`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the period may be recorded.
    pub async fn finish(&self, lease: &Lease) -> Result<(), Error> {
        // A forced release shows only at a renewal.
        if let Err(RenewError::Over(over)) = lease.renew().await {
            return Err(over.into());
        }
        lease.check()?;
        if lease.cell.is_cut_off() { Ok(()) } else { self.mark_done(lease).await }
    }

    /// Whether the period is recorded as done. The result can become outdated unless it is read under the
    /// lock.
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::Backend`], [`Error::ZoneMismatch`], or [`Error::ClockSkew`] if the record is more
    /// than one period and more than five minutes ahead of this host's clock.
    pub async fn is_done(&self) -> Result<bool, Error> {
        let period = self.period()?;
        let record = self.lock.record_of(&period.schedule)?.read().await?;
        let run = record.run(&period.schedule);
        let Some(span) = period.unix_ms else { return Ok(run.is_some()) };
        if let Some(Run { zone: Some(recorded), requested_unix_ms, .. }) = run
            && let Some(own) = self.zone(*requested_unix_ms).filter(|own| !own.agrees_with(recorded))
        {
            let (name, requested, recorded) = (self.lock.name.clone()?, own.describe(), recorded.describe());
            return Err(Error::ZoneMismatch { name, requested, recorded });
        }
        let Some(done) = run.map(|run| run.requested_unix_ms).max(record.any_period_unix_ms) else {
            return Ok(false);
        };
        let ahead = Duration::from_millis(done.saturating_sub(self.lock.now_unix_ms()));
        if ahead > Duration::from_millis(span.end.saturating_sub(span.start)).max(SKEW_MAX) {
            return Err(Error::ClockSkew { name: self.lock.name.clone()?, ahead });
        }
        Ok(if mutant!(SlowClockRepeatsPeriod) { span.contains(&done) } else { done >= span.start })
    }

    /// Records the period as done, whatever became of the work. `lease` is the lease of this job's lock.
    ///
    /// # Errors
    /// [`Error::Backend`], after which the period may be recorded; [`Error::Other`] with a [`Stale`](crate::Stale) if a
    /// later holder has written the record.
    pub async fn mark_done(&self, lease: &Lease) -> Result<(), Error> {
        let period = self.period()?;
        let stored = self.lock.record_of(&period.schedule)?;
        let run = Run::new(period, self.requested_unix_ms, self.zone(self.requested_unix_ms));
        stored.update(lease, |record| record.add(&run)).await
    }

    #[cfg_attr(not(feature = "calendar"), allow(unused_variables))]
    fn zone(&self, from_unix_ms: u64) -> Option<ZoneRules> {
        match &self.rule {
            #[cfg(feature = "calendar")]
            Rule::Calendar(_, zone) => Some(zone.rules(from_unix_ms)),
            Rule::Every(_) | Rule::Key(_) => None,
        }
    }
}
