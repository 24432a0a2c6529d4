//! A job that runs once per period across a fleet.

use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::FutureExt;

use super::keys::Keys;
use super::pages::Entry;
use super::period::millis;
use super::record::{Record, Run, Shift, ZoneRules};
#[cfg(feature = "calendar")]
use super::{CalendarUnit, Zone};
use super::{FormerHolder, Period, PeriodOffset, PeriodStatus, PeriodWarning};
use crate::engine::acquire::Waiting;
use crate::engine::pending::record::Writer;
use crate::engine::{events, unwind};
use crate::kit::kinds::RecordKind;
use crate::recipes::lock::{Error, InvalidLock, Lock};
use crate::{Contention, Lease, LeaseName, Wait};

/// A record may be this far ahead of the local clock, or one period if that is longer.
const SKEW_MAX: Duration = Duration::from_secs(300);
/// A skip this close to the next period, and within the last fifth of its own, may be an early start. A job that cron
/// tries every minute stays outside it.
const NEAR_END: Duration = Duration::from_secs(30);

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
    offset: Option<PeriodOffset>,
    forget_after: Option<Duration>,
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
    /// Keys are compared as text, and have no order. A name remembers any number of them, until they are
    /// [reset](Lock::reset_periods) or [expire](OncePer::forget_after). The cost of a run does not grow with their number.
    pub fn once_for(self, key: impl Into<String>) -> OncePer {
        self.once(Rule::Key(key.into()))
    }

    fn once(self, rule: Rule) -> OncePer {
        OncePer {
            requested_unix_ms: self.now_unix_ms(),
            lock: self,
            rule,
            is_pinned: false,
            offset: None,
            forget_after: None,
        }
    }

    pub(super) fn now_unix_ms(&self) -> u64 {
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

    /// Shifts the boundaries between periods, for a job that is scheduled near one. With an offset of a minute
    /// [earlier](PeriodOffset::earlier), a run at 23:59:58 counts for the next day.
    ///
    /// The offset must be shorter than the period. It only selects the period, whose label and bounds stay the same. So
    /// hosts with different offsets repeat no period, but they log a [warning](PeriodWarning).
    pub fn offset(self, offset: PeriodOffset) -> Self {
        OncePer { offset: Some(offset), ..self }
    }

    /// Forgets this job's [key](Lock::once_for) when `age` has passed since it finished, so that it can run again. The time
    /// is recorded with the key, and each host compares it with its own wall clock.
    pub fn forget_after(self, age: Duration) -> Self {
        OncePer { forget_after: Some(age), ..self }
    }

    /// Replaces the lock's [`wait`](Lock::wait).
    pub fn wait(self, wait: Duration) -> Self {
        OncePer { lock: self.lock.wait(wait), ..self }
    }

    /// The same job, in the period that [`OncePer::run`] would take now.
    pub fn current(&self) -> Self {
        let requested_unix_ms = if self.is_pinned { self.requested_unix_ms } else { self.lock.now_unix_ms() };
        OncePer { requested_unix_ms, ..self.clone() }
    }

    /// Waits for the lock, and runs `work` unless the period is done. Returns `None` if it was skipped.
    ///
    /// The period is recorded only if `work` succeeds, so a run that fails, crashes or loses its lease can be retried.
    /// Work that stops early, for example at a revocation, returns an error or calls [`Lease::mark_cut_off`].
    ///
    /// # Errors
    /// The error of `work`, or those of [`OncePer::acquire`] and [`OncePer::complete`].
    ///
    /// # Cancel safety
    /// As [`Lock::run`]. Once `work` has succeeded, its record continues in the background.
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&Lease) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        self.run_with_period(async |lease, _| work(lease).await).await
    }

    /// As [`OncePer::run`], without waiting.
    ///
    /// # Errors
    /// As [`OncePer::run`]; [`Error::Held`] if the lock is taken and the period is not done.
    ///
    /// # Cancel safety
    /// As [`OncePer::run`].
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn try_run<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&Lease) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        self.clone().wait(Duration::ZERO).run(work).await
    }

    /// As [`OncePer::run`], for work with any error type. Like [`Lock::run`], it returns the work's result inside its own.
    ///
    /// # Errors
    /// Those of [`OncePer::acquire`] and [`OncePer::complete`].
    ///
    /// # Cancel safety
    /// As [`OncePer::run`].
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run_unflattened<T, E>(
        &self,
        work: impl AsyncFnOnce(&Lease) -> Result<T, E>,
    ) -> Result<Result<Option<T>, E>, Error> {
        self.run_and_record(async |lease, _| work(lease).await).await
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
        self.run_and_record(work).await?
    }

    #[allow(clippy::future_not_send)] // Send whenever `work` is
    async fn run_and_record<T, E>(
        &self,
        work: impl AsyncFnOnce(&Lease, Period) -> Result<T, E>,
    ) -> Result<Result<Option<T>, E>, Error> {
        let job = self.current();
        let period = job.period()?;
        let Some(lease) = job.acquire().await? else { return Ok(Ok(None)) };
        let ran = match unwind::catch(async { lease.run(work(&lease, period)).await }).await {
            Ok(ran) => ran.map_err(|error| error.over().clone()),
            Err(panic) => lease.release_and_resume(panic).await,
        };
        match ran {
            // Outside `run`, because the record must outlast the lease.
            Ok(output) if output.is_ok() || mutant!(FailedRunCounts) => {
                job.complete(lease).await.map(|()| output.map(Some))
            }
            ran => {
                let completed = lease.complete().await;
                Ok(ran.and_then(|output| completed.map(|()| output.map(Some)))?)
            }
        }
    }

    /// The period.
    ///
    /// # Errors
    /// [`Error::Invalid`].
    pub fn period(&self) -> Result<Period, Error> {
        let period = match &self.rule {
            Rule::Every(length) => Period::of_length(*length, self.unshifted_unix_ms()?),
            #[cfg(feature = "calendar")]
            Rule::Calendar(unit, zone) => zone.period(*unit, self.unshifted_unix_ms()?),
            Rule::Key(key) => Period::of_key(key),
        }?;
        if let Some(offset) = self.offset {
            offset.check(&period.schedule)?;
        }
        if self.forget_after.is_some_and(|age| millis(age) == 0 || period.unix_ms.is_some()) {
            return Err(InvalidLock::KeyAge.into());
        }
        Ok(period)
    }

    /// The time at which a job without an offset is in the same period.
    fn unshifted_unix_ms(&self) -> Result<u64, InvalidLock> {
        let offset = self.offset.unwrap_or_default();
        match &self.rule {
            #[cfg(feature = "calendar")]
            Rule::Calendar(unit, zone) if *unit != CalendarUnit::Hour && offset != PeriodOffset::ZERO => {
                offset.check(&super::Schedule::Calendar(*unit))?;
                zone.unshifted(self.requested_unix_ms, offset)
            }
            _ => Ok(self.requested_unix_ms.saturating_sub_signed(offset.as_millis())),
        }
    }

    /// The first half of [`OncePer::run`]: waits for the lock, unless the period is done before or meanwhile. A skipped
    /// run does not keep the name for its [`min_hold`](crate::Settings::min_hold).
    ///
    /// If the name has expired during an outage, the former holder gets 2.5 s from the store's return to record its work.
    ///
    /// # Errors
    /// As [`Lock::acquire`] and [`OncePer::is_done`].
    ///
    /// # Cancel safety
    /// As [`Lock::acquire`].
    pub async fn acquire(&self) -> Result<Option<Lease>, Error> {
        let (name, former) =
            (self.lock.name_to_acquire()?, FormerHolder::new(&self.lock.options.client, false));
        let mut observe = |_: &Contention| former.refused();
        let mut waiting = self.lock.options.waiting().of_several_calls(true).observed_by(&mut observe);
        let status = self.status_within(&mut waiting, &name).await?;
        if status.is_done {
            log_warning(&name, &status);
            return Ok(None);
        }
        loop {
            let lease = self.lock.acquire_within(&mut waiting, &name, &self.lock.options.checked()?).await?;
            former.granted();
            // Another host may have completed the period during the wait.
            let mut status = self.status_within(&mut waiting, &name).await;
            let left = match waiting.left() {
                Wait::Forever => Duration::MAX,
                Wait::AtMost(left) => left,
            };
            if status.as_ref().is_ok_and(|status| !status.is_done)
                && waiting.aside(pin!(former.await_record(&lease, left))).await
            {
                status = self.status_within(&mut waiting, &name).await;
            }
            let status = status.inspect(|status| log_warning(&name, status));
            match status.map(|status| status.is_done && !mutant!(PeriodNotRechecked)) {
                // An outage has cost the lease before any work began, so the wait goes on.
                Ok(false) if former.has_failed_since_grant() && !left.is_zero() && lease.check().is_err() => {
                    lease.release_unused().await;
                }
                Ok(false) => return Ok(Some(lease)),
                skipped => {
                    lease.release_unused().await;
                    return skipped.map(|_| None);
                }
            }
        }
    }

    async fn status_within(
        &self,
        waiting: &mut Waiting<'_>,
        name: &LeaseName,
    ) -> Result<PeriodStatus, Error> {
        let status = async || match self.status().await {
            Err(Error::Backend(error)) => Err(error),
            status => Ok(status),
        };
        waiting.read((name, self.lock.options.settings.ttl), || status().boxed()).await?
    }

    /// The second half, for work that returned success: records the period as [`OncePer::finish`] does, and releases the
    /// lease. It is no error if the lease runs out while the record is retried.
    ///
    /// # Errors
    /// As [`OncePer::finish`] and [`Lease::complete`].
    ///
    /// # Cancel safety
    /// If the future is dropped, even before its first poll, the record and then the release continue in the background.
    pub fn complete(&self, lease: Lease) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (job, name, checked) = (self.clone(), lease.name().clone(), lease.check());
        let was_valid = checked.is_ok();
        let recording =
            self.lock.options.client.record(&name, (lease.token(), lease.ttl()), |writer| async move {
                let recording = async {
                    checked?;
                    // Not beside the write's first requests: for work that does not count, they would fence out a former holder's record.
                    if is_finished(&lease).await? { job.write(&writer).await } else { Ok(()) }
                };
                (recording.await, lease)
            });
        let outage_limit = self.lock.options.settings.outage_limit;
        async move {
            let (recorded, lease) = recording.within(outage_limit).await?;
            match lease.complete().await {
                Err(over) if was_valid && recorded.is_ok() && over.state.has_run_out() => Ok(()),
                completed => completed.map_err(Error::from).and(recorded),
            }
        }
    }

    /// Records the period of work that has just returned success, unless the lease has ended or the work was
    /// [cut off](Lease::mark_cut_off). Work that is told to stop often reports success without having finished.
    ///
    /// # Errors
    /// [`Error::Lost`], or as [`OncePer::mark_done`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the period may be recorded, also later.
    pub async fn finish(&self, lease: &Lease) -> Result<(), Error> {
        lease.check()?;
        if is_finished(lease).await? { self.mark_done(lease).await } else { Ok(()) }
    }

    /// Whether the period is recorded as done. The result can become outdated unless it is read under the
    /// lock.
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::Backend`], [`Error::ZoneMismatch`], or [`Error::ClockSkew`] if the record is more
    /// than one period and more than five minutes ahead of this host's clock.
    pub async fn is_done(&self) -> Result<bool, Error> {
        Ok(self.status().await?.is_done)
    }

    /// As [`OncePer::is_done`], with the warning that [`OncePer::run`] would log.
    ///
    /// # Errors
    /// As [`OncePer::is_done`].
    pub async fn status(&self) -> Result<PeriodStatus, Error> {
        let period = self.period()?;
        let Some(span) = &period.unix_ms else {
            let is_done =
                async { Keys::read(&self.lock, None).await?.contains(&period.label).await }.boxed().await?;
            return Ok(PeriodStatus { is_done, warning: None });
        };
        let record: Record = self.lock.stored(RecordKind::Periods)?.read(None).await?;
        let run = record.run(&period.schedule);
        let covers = |done: u64| {
            if mutant!(SlowClockRepeatsPeriod) { span.contains(&done) } else { done >= span.start }
        };
        let is_done = match run {
            Some(run) => self.compare_zones(run, &period)?.unwrap_or_else(|| covers(run.requested_unix_ms)),
            None => false,
        };
        let is_done = is_done || record.any_period_unix_ms.is_some_and(covers);
        let Some(last) = run.map(Run::clock_unix_ms).max(record.any_period_unix_ms) else {
            return Ok(PeriodStatus::default());
        };
        let between = |from: u64, to: u64| Duration::from_millis(to.saturating_sub(from));
        let (ahead, length) = (between(self.lock.now_unix_ms(), last), between(span.start, span.end));
        if ahead > length.max(SKEW_MAX) {
            return Err(Error::ClockSkew { name: self.lock.name.clone()?, ahead });
        }
        let (requested, recorded) =
            (self.offset.unwrap_or_default(), run.map(Run::offset).unwrap_or_default());
        let left = between(self.requested_unix_ms, span.end);
        let warning = if requested != recorded {
            Some(PeriodWarning::OtherOffset { requested, recorded })
        } else if is_done && self.offset.is_none() && last < span.end && left <= NEAR_END.min(length / 5) {
            Some(PeriodWarning::SkippedNearEnd { left })
        } else {
            None
        };
        Ok(PeriodStatus { is_done, warning })
    }

    /// Whether `run` completes `period`, if it was recorded in a zone with other offsets.
    fn compare_zones(&self, run: &Run, period: &Period) -> Result<Option<bool>, Error> {
        let (Some(own), Some(other)) = (self.zone(run.requested_unix_ms), &run.zone) else { return Ok(None) };
        if own.has_offsets_of(other) {
            return Ok(None);
        }
        let mut recorded = other.describe();
        // An update of the time zone database must not stop a job.
        if own.name.is_some() && own.name == other.name {
            if let Some(covers) = run.covers_in_other_zone(period) {
                return Ok(Some(covers));
            }
            recorded.push_str(", with other rules");
        }
        Err(Error::ZoneMismatch { name: self.lock.name.clone()?, requested: own.describe(), recorded })
    }

    /// Records the period as done, whatever became of the work. `lease` is the lease of this job's lock.
    ///
    /// It retries through an outage for five minutes, or for one TTL if that is longer, also after the lease has ended. With an
    /// [`outage_limit`](crate::Settings::outage_limit) on the job's lock, it fails after that limit, though not before one TTL.
    /// The record then continues in the background, as it does if the future is dropped.
    ///
    /// # Errors
    /// [`Error::Backend`], after which the period may be recorded; [`Error::Other`] with a [`Stale`](crate::Stale) if a
    /// later holder has written the record.
    pub async fn mark_done(&self, lease: &Lease) -> Result<(), Error> {
        let (job, options) = (self.clone(), &self.lock.options);
        let write = |writer| async move { job.write(&writer).await };
        let recording = options.client.record(lease.name(), (lease.token(), lease.ttl()), write);
        recording.within(options.settings.outage_limit).await?
    }

    async fn write(&self, writer: &Writer) -> Result<(), Error> {
        let period = self.period()?;
        if period.unix_ms.is_none() {
            let expires_unix_ms =
                self.forget_after.map(|age| self.lock.now_unix_ms().saturating_add(millis(age)));
            let entry =
                Entry { key: period.label, requested_unix_ms: self.requested_unix_ms, expires_unix_ms };
            return Keys::add(&self.lock, writer, entry).await;
        }
        let shift = self
            .offset
            .map(|offset| Shift { offset_ms: offset.as_millis(), clock_unix_ms: self.requested_unix_ms });
        let unix_ms = self.unshifted_unix_ms()?;
        let run = Run::new(period, unix_ms, self.zone(unix_ms), shift);
        Record::update(&self.lock, writer, |record| record.add(&run)).await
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

/// Whether work that has just returned success under a valid lease counts as finished.
async fn is_finished(lease: &Lease) -> Result<bool, Error> {
    lease.confirm().await?;
    Ok(!lease.cell.is_cut_off())
}

fn log_warning(name: &LeaseName, status: &PeriodStatus) {
    if let Some(warning) = &status.warning {
        events::doubtful_period(name, &format!("{warning} with `OncePer::offset`"));
    }
}
