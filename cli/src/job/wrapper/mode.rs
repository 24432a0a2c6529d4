//! The kind of lock that a run takes: exclusive, shared, a permit, or once per period.

use std::time::{Duration, SystemTime};

use leasehold::{Contention, Error, LeaseClient, Lock, Period, PeriodWarning, Schedule, Settings, Zone};
use serde_json::json;

use super::Wrapper;
use crate::context::outage::briefly;
use crate::job::args::RunArgs;
use crate::output::exit::{Exit, Failure};
use crate::output::report::Weight;

/// Shorter periods come from loops and not from schedulers, so that skips near their end are routine.
const SCHEDULED_MIN: Duration = Duration::from_secs(60);

/// Rejects the combinations that clap cannot express.
pub(super) fn check(args: &RunArgs) -> Result<(), Failure> {
    if args.is_election && args.mode.once_for.is_some() {
        return Err(Failure::usage("elect does not take --once-for: use `leasehold run`"));
    }
    if let Some(offset) = args.period_offset {
        let schedule =
            args.mode.once_per.as_ref().ok_or_else(|| Failure::usage("--period-offset needs --once-per"))?;
        offset.check(schedule).map_err(|e| Failure::usage(format_args!("--period-offset: {e}")))?;
    }
    if args.forget_after.is_some_and(|age| args.mode.once_for.is_none() || age.as_millis() == 0) {
        return Err(Failure::usage("--forget-after needs --once-for, and at least 1ms"));
    }
    if args.tz.is_some() && !matches!(args.mode.once_per, Some(Schedule::Calendar(_))) {
        return Err(Failure::usage(
            "--tz needs --once-per hour, day, week or month; a duration such as 1d is counted in UTC",
        ));
    }
    if args.permits > args.mode.limit {
        return Err(Failure::usage("--permits needs a --limit that is at least as large"));
    }
    if args.steps.is_some() && (args.mode.shared || args.mode.limit > Some(1)) {
        return Err(Failure::usage(
            "--steps needs an exclusive lease, or runs would skip and repeat each other's steps: remove --shared or --limit, and give each job its own name",
        ));
    }
    Ok(())
}

impl Wrapper<'_> {
    pub(super) fn lock(&self, client: &LeaseClient, settings: &Settings) -> Lock {
        let lock = client.lock(&self.args.name).settings(settings.clone());
        match self.args.mode.limit {
            Some(1) if self.args.steps.is_some() => lock.first_permit(),
            Some(limit) => lock.limit(limit).permits(self.args.permits.unwrap_or(1)),
            None if self.args.mode.shared => lock.shared(),
            None => lock,
        }
    }

    /// Why no release can admit this run, if it needs more permits than an operator allows. A pause has its own message.
    pub(super) fn excess(&self, seen: &Contention) -> Option<String> {
        let permits = self.args.permits?;
        let limit = seen.limit.filter(|limit| (1..permits).contains(limit))?;
        Some(format!("limited to {limit} by `leasehold limit`, which is less than --permits {permits}"))
    }

    /// Warns once for each such limit. -q does not hide it, because only an operator can end this wait.
    pub(super) fn warn_of_excess(&self, seen: &Contention, told: &mut Option<u32>) {
        let Some(why) = self.excess(seen).filter(|_| *told != seen.limit) else { return };
        *told = seen.limit;
        let message = format!("{:?} is {why}; waiting until that limit is raised or reset", self.args.name);
        let fields = json!({ "lease": self.args.name.as_str(), "message": message });
        self.reporter.say(Weight::Error, "warning", fields, format_args!("warning: {message}"));
    }

    /// Takes the period from the start of the run, so that a slow connection does not move it into the next one.
    pub(super) fn fix_period(&self, client: &LeaseClient, started: SystemTime) -> Result<(), Failure> {
        let (lock, mode) = (client.lock(&self.args.name), &self.args.mode);
        let job = match mode.once_per.as_ref().or(mode.once_for.as_ref()) {
            None => return Ok(()),
            Some(Schedule::Every(length)) => lock.once_per(*length),
            Some(Schedule::Calendar(unit)) => {
                let zone = self.args.tz.clone().map_or_else(Zone::local, Ok);
                lock.once_per_calendar(
                    *unit,
                    zone.map_err(|e| Failure::config(format_args!("{e} with --tz")))?,
                )
            }
            Some(Schedule::Key(key)) => lock.once_for(key),
            Some(other) => return Err(Failure::usage(format_args!("{other:?} is not supported"))),
        };
        let mut job = job.at(started);
        if let Some(offset) = self.args.period_offset {
            job = job.offset(offset);
        }
        if let Some(age) = self.args.forget_after {
            job = job.forget_after(age);
        }
        let period = job.period().map_err(Failure::config)?;
        self.period.get_or_init(|| (job, period));
        Ok(())
    }

    pub(super) fn period(&self) -> Option<&Period> {
        self.period.get().map(|(_, period)| period)
    }

    /// Ends the run with exit code 0 if its period is done.
    pub(super) async fn skip_if_done(&self) -> Result<(), Failure> {
        self.check_period(false).await
    }

    /// As [`Self::skip_if_done`]. Only the check that decides the run warns.
    pub(super) async fn check_period(&self, is_under_lease: bool) -> Result<(), Failure> {
        let Some((job, period)) = self.period.get() else { return Ok(()) };
        let (name, again) = (&self.args.name, self.suggest.after_skip(&self.args.name, &period.schedule));
        let reading = briefly(self.target.op_timeout, async || match job.status().await {
            Err(Error::Backend(e)) => Err(e.into()),
            read => Ok(read),
        });
        let status = self.unless_interrupted(reading).await??;
        if let Ok(status) = &status
            && let Some(warning) = &status.warning
            && (status.is_done || is_under_lease)
        {
            self.warn_of(period, warning);
        }
        match status.map(|status| status.is_done) {
            Ok(false) => Ok(()),
            Ok(true) => Err(Failure::new(
                Exit::Ok,
                format_args!("{name:?} has already succeeded in this period ({}); skipped", period.label),
            )
            .suggesting(again)),
            Err(e @ (Error::ZoneMismatch { .. } | Error::ClockSkew { .. })) => {
                Err(Failure::config(format_args!("{e}: `{}`", again.command)))
            }
            Err(e) => Err(self.not_acquired(e)),
        }
    }

    /// A crontab has -q to hide routine skips, so -q does not hide that a scheduled run may be lost.
    fn warn_of(&self, period: &Period, warning: &PeriodWarning) {
        let is_routine = matches!(period.schedule, Schedule::Every(length) if length < SCHEDULED_MIN);
        let weight = if is_routine { Weight::Warning } else { Weight::Error };
        let (name, message) = (&self.args.name, format!("{warning} with --period-offset"));
        let fields = json!({ "lease": name.as_str(), "message": message });
        self.reporter.say(weight, "warning", fields, format_args!("warning: {name:?}: {message}"));
    }
}
