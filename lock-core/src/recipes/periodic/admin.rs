//! The operator's access to a name's finished periods and keys.

use std::time::Duration;

use super::keys::Keys;
use super::period::millis;
use super::record::Record;
use super::{FinishedPeriod, Schedule};
use crate::engine::pending::record::Writer;
use crate::kit::kinds::RecordKind;
use crate::kit::retry::Retry;
use crate::recipes::lock::{Error, Lock};
use crate::{Lease, StepError, StepLog};

/// A reset retries a request for one TTL and this many timeouts, because a single timeout can exceed a short TTL.
const TIMEOUTS_MAX: u32 = 4;

impl Lock {
    /// The recorded runs of this name: the last one of each duration and calendar unit, and then the keys, oldest first.
    ///
    /// # Errors
    /// [`Error::Invalid`] or [`Error::Backend`].
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn finished_periods(&self) -> Result<Vec<FinishedPeriod>, Error> {
        let mut finished = self.stored(RecordKind::Periods)?.read::<Record>(None).await?.take(None);
        finished.extend(Keys::read(self, None).await?.list().await?);
        Ok(finished)
    }

    /// Forgets the recorded run of `schedule`, or of all schedules, so that the job runs again. Returns what it forgot.
    /// A run of an earlier release is forgotten together with any duration or calendar unit. A step log that a
    /// forgotten run has left is deleted.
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
        let lease = self.acquire_for_reset().await?;
        let writer = self.resetter(&lease);
        let forgetting = async {
            if let Some(Schedule::Key(key)) = &schedule {
                return Keys::read(self, Some(&writer)).await?.remove(&writer, key).await;
            }
            let mut forgotten =
                Record::update(self, &writer, |record| record.take(schedule.as_ref())).await?;
            if schedule.is_none() {
                forgotten.extend(self.forget_keys_until(&writer, u64::MAX).await?);
            }
            Ok(forgotten)
        };
        let forgotten = forgetting.await;
        end_reset(lease, forgotten, schedule.is_none()).await
    }

    /// As [`Lock::reset_periods`], for the [keys](Lock::once_for) whose runs were requested at least `age` ago.
    ///
    /// # Errors
    /// As [`Lock::reset_periods`].
    ///
    /// # Cancel safety
    /// As [`Lock::reset_periods`].
    pub async fn reset_keys_older_than(&self, age: Duration) -> Result<Vec<FinishedPeriod>, Error> {
        let until = self.now_unix_ms().saturating_sub(millis(age));
        let lease = self.acquire_for_reset().await?;
        let forgotten = self.forget_keys_until(&self.resetter(&lease), until).await;
        end_reset(lease, forgotten, false).await
    }

    async fn acquire_for_reset(&self) -> Result<Lease, Error> {
        // Refuses a lock that can have no record before anything is written.
        self.stored(RecordKind::Periods)?;
        self.acquire_for_removal().await
    }

    fn resetter(&self, lease: &Lease) -> Writer {
        let client = &self.options.client;
        let limit = lease.ttl().saturating_add(client.0.operation_timeout.saturating_mul(TIMEOUTS_MAX));
        Writer::new(client, lease.token(), Retry::new(limit))
    }

    async fn forget_keys_until(&self, writer: &Writer, unix_ms: u64) -> Result<Vec<FinishedPeriod>, Error> {
        Keys::read(self, Some(writer)).await?.remove_until(writer, unix_ms).await
    }
}

/// Deletes the step log of a forgotten run, whose steps the next run would skip, and releases the lease.
async fn end_reset(
    lease: Lease,
    forgotten: Result<Vec<FinishedPeriod>, Error>,
    is_all: bool,
) -> Result<Vec<FinishedPeriod>, Error> {
    let deleting = async {
        let runs = forgotten?;
        let was_reset = |label: &[u8]| {
            is_all || runs.iter().flat_map(|run| &run.period).any(|period| period.label.as_bytes() == label)
        };
        match StepLog::delete_finished(&lease, was_reset).await {
            Ok(()) => Ok(runs),
            Err(StepError::Backend(error)) => Err(error.into()),
            Err(error) => Err(error.into()),
        }
    };
    let forgotten = deleting.await;
    lease.release_unused().await;
    forgotten
}
