//! A job that runs once per period across a fleet.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::names::Names;
use super::{Error, InvalidLock, Lock, run_and_release};
use crate::{Effect, Fenced, Lease, LeaseName, Mode};

const WHAT: &str = "a job that runs once per period";
/// A record may be this far ahead of the local clock, or one period if that is longer.
const SKEW_MAX: Duration = Duration::from_secs(300);
const RETRY_AFTER: Duration = Duration::from_millis(250);

#[derive(Serialize, Deserialize)]
struct Record {
    /// When the last successful run was requested, by its host's clock.
    requested_unix_ms: u64,
}

/// A periodic job. See [`Lock::once_per`].
///
/// [`OncePer::run`] can be called again in each period. [`OncePer::is_done`] and [`OncePer::mark_done`] refer to the period
/// in which this value was created.
#[derive(Clone, Debug)]
#[must_use = "nothing runs until `run` is awaited"]
pub struct OncePer {
    lock: Lock,
    period: Duration,
    requested_unix_ms: u64,
}

impl Lock {
    /// Runs a job at most once successfully in each `period`, across all hosts.
    ///
    /// Periods are counted from the Unix epoch, so hours and days begin on UTC boundaries. Each run takes its period
    /// from the local wall clock when it starts; a wait for the lock does not move it into a later period.
    ///
    /// A host skips the job if its period, or a later one, is recorded as done. Clock skew therefore cannot repeat a
    /// period: it only lets a host with a fast clock start the next one early.
    pub fn once_per(self, period: Duration) -> OncePer {
        let requested_unix_ms = self.options.client.0.watchdog.context().clock().unix_micros() / 1_000;
        OncePer { lock: self, period, requested_unix_ms }
    }
}

impl OncePer {
    /// Waits for the lock, and runs `work` unless the period is done. Returns `None` if it was skipped.
    ///
    /// The period is recorded only if `work` succeeds, so a run that fails, crashes or loses its lease can be retried.
    ///
    /// # Errors
    /// The error of `work`, or those of [`Lock::run`], [`OncePer::is_done`] and [`OncePer::mark_done`].
    ///
    /// # Cancel safety
    /// As [`Lock::run`]. The period may or may not be recorded.
    #[allow(clippy::future_not_send)] // Send whenever `work` is
    pub async fn run<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&Lease) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        let period = self.lock.clone().once_per(self.period);
        if period.is_done().await? {
            return Ok(None);
        }
        let job = async |lease: &Lease| {
            // Another host may have completed the period during the wait.
            if !mutant!(PeriodNotRechecked) && period.is_done().await? {
                return Ok(None);
            }
            let output = work(lease).await;
            if output.is_ok() || mutant!(FailedRunCounts) {
                period.mark_done(lease).await?;
            }
            output.map(Some)
        };
        run_and_release(self.lock.acquire().await?, job).await.map_err(Error::from)?
    }

    /// Whether the period is recorded as done. The result can become outdated unless it is read under the
    /// lock.
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::Backend`], or [`Error::ClockSkew`] if the record is more than one period and more
    /// than five minutes ahead of this host's clock.
    pub async fn is_done(&self) -> Result<bool, Error> {
        let (client, name) = (&self.lock.options.client, self.record()?);
        let reading = client.values_for(WHAT)?.get(&name, "done");
        let Some(value) = client.bounded("once_per", Effect::None, reading).await? else { return Ok(false) };
        let done: Record = serde_json::from_slice(&value.value).map_err(|_| client.unreadable(&name))?;
        let now_ms = client.0.watchdog.context().clock().unix_micros() / 1_000;
        let ahead = Duration::from_millis(done.requested_unix_ms.saturating_sub(now_ms));
        if ahead > self.period.max(SKEW_MAX) {
            return Err(Error::ClockSkew { name: self.lock.name.clone()?, ahead });
        }
        let index = |unix_ms| u128::from(unix_ms) / self.period.as_millis();
        let (done, own) = (index(done.requested_unix_ms), index(self.requested_unix_ms));
        Ok(if mutant!(SlowClockRepeatsPeriod) { done == own } else { done >= own })
    }

    /// Records the period as done. `lease` is the lease of this job's lock.
    ///
    /// # Errors
    /// [`Error::Backend`], after which the period may be recorded; [`Error::Other`] with a [`Stale`](crate::Stale) if a
    /// later holder has recorded a run.
    pub async fn mark_done(&self, lease: &Lease) -> Result<(), Error> {
        let (client, name) = (&self.lock.options.client, self.record()?);
        let text =
            serde_json::to_vec(&Record { requested_unix_ms: self.requested_unix_ms }).unwrap_or_default();
        let give_up = client.now() + lease.ttl();
        loop {
            let writing = client.values_for(WHAT)?.put(&name, "done", &text, lease.token());
            match client.bounded("once_per", Effect::Unknown, writing).await {
                Ok(Fenced::Accepted) => return Ok(()),
                Ok(Fenced::Stale(stale)) => return Err(stale.into()),
                // Without the record the job would run again, so a short outage is waited out.
                Err(error) if error.is_retryable() && client.now() < give_up => {
                    client.0.watchdog.sleep_until(client.now() + RETRY_AFTER).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn record(&self) -> Result<LeaseName, Error> {
        if self.period.as_millis() == 0 {
            return Err(InvalidLock::ZeroPeriod.into());
        }
        if self.lock.mode()? != Mode::Exclusive {
            return Err(InvalidLock::PeriodNotExclusive.into());
        }
        Ok(Names::new(&self.lock.name.clone()?)?.internal("once"))
    }
}
