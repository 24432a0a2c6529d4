//! What a run writes after its command: the record of its work, the release and the history.
//!
//! They are the client's pending writes, so they are retried through an outage. This file decides when the run stops waiting.

use std::time::Duration;

use leasehold::{Lease, LeaseClient, LeaseState, StepLog, Watchdog, WriteKind};
use serde_json::json;

use super::Wrapper;
use super::outcome::Outcome;
use crate::context::outage;
use crate::context::step_spool::Spool;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::report::Weight;

impl Wrapper<'_> {
    /// Asks the store before a job is recorded as finished. A job that checks its lease may have stopped cleanly because of
    /// a forced release.
    pub(super) async fn unnoticed_loss(&self, lease: &Lease, outcome: &Outcome) -> Option<LeaseState> {
        if outcome.ending() != Ending::Command(0) || (self.period().is_none() && self.args.steps.is_none()) {
            return None;
        }
        Some(lease.unnoticed_loss().await?.state)
    }

    /// Deletes the step log and records the period, if the command has finished. One that was told to stop has not,
    /// whatever it exits with.
    pub(super) async fn record_finish(
        &self,
        client: &LeaseClient,
        lease: &Lease,
        outcome: &Outcome,
        spool: Option<Spool>,
    ) -> Result<(), Failure> {
        let has_succeeded = outcome.ending() == Ending::Command(0);
        if has_succeeded && !outcome.was_stopped {
            self.finish_steps(client, lease).await?;
            return self.mark_done(client, lease).await;
        }
        self.record_spooled(client, lease, spool).await;
        let consequence = match (self.steps_job(), self.period()) {
            (Some(job), _) if has_succeeded => format!("the next run of the job {job:?} resumes it"),
            (None, Some(period)) if has_succeeded => {
                format!("its period ({}) is not recorded as done", period.label)
            }
            _ => return Ok(()),
        };
        self.warn_of_job(lease, &format!("the command was stopped, so {consequence}"));
        Ok(())
    }

    async fn finish_steps(&self, client: &LeaseClient, lease: &Lease) -> Result<(), Failure> {
        let Some(job) = self.steps_job() else { return Ok(()) };
        let deleted = self.recorded(client, StepLog::delete(client, lease.name(), lease.token(), &job)).await;
        deleted.map_err(|e| {
            Failure::new(
                Exit::Internal,
                format_args!("the command succeeded, and the log of its steps could not be deleted ({e}): the next run of the job {job:?} skips them. Run it once with `true` as its command"),
            )
        })
    }

    async fn mark_done(&self, client: &LeaseClient, lease: &Lease) -> Result<(), Failure> {
        let Some((job, _)) = self.period.get() else { return Ok(()) };
        self.recorded(client, job.mark_done(lease)).await.map_err(|e| {
            let message = "the command succeeded, but its period could not be recorded, so it may run again";
            Failure::new(Exit::Internal, format_args!("{message}: {e}"))
        })
    }

    /// Records the steps that had finished when the job was stopped.
    async fn record_spooled(&self, client: &LeaseClient, lease: &Lease, spool: Option<Spool>) {
        for entry in spool.map(Spool::into_entries).unwrap_or_default() {
            let recording = StepLog::record_entry(client, lease.name(), lease.token(), entry);
            if let Err(e) = self.recorded(client, recording).await {
                let message = format!("a finished step could not be recorded, so it may run again: {e}");
                return self.warn_of_job(lease, &message);
            }
        }
    }

    fn warn_of_job(&self, lease: &Lease, message: &str) {
        let fields = json!({ "lease": lease.name().as_str(), "message": message });
        self.reporter.say(Weight::Warning, "warning", fields, message);
    }

    /// Waits for a record. A stop or a given timeout ends the wait only for an outage: a store that responds gets to finish.
    async fn recorded<E: std::fmt::Display>(
        &self,
        client: &LeaseClient,
        recording: impl Future<Output = Result<(), E>>,
    ) -> Result<(), String> {
        let given_up = async {
            // Never before one TTL, because a repeated job costs more than a late exit.
            let timeout = tokio::time::sleep(self.op_timeout.max(self.args.ttl));
            tokio::select! {
                () = self.told_to_stop() => {}
                () = timeout, if self.is_timeout_given => {}
            }
            outage::record_fails(client).await
        };
        tokio::select! {
            biased;
            recorded = outage::reporting(client, self.reporter, recording) => recorded.map_err(|e| e.to_string()),
            error = given_up => Err(error.to_string()),
        }
    }

    /// Waits for the release and the history, and closes the store. Returns whether nothing can be held for this run any more.
    pub(super) async fn close(&self, client: &LeaseClient, watchdog: &Watchdog) -> bool {
        let spent = outage::awaited(client).map(|write| write.waited).max().unwrap_or_default();
        let limit = if self.is_timeout_given { self.op_timeout.saturating_sub(spent) } else { Duration::MAX };
        let flushed = tokio::select! {
            biased;
            () = self.told_to_stop() => None,
            left = outage::reporting(client, self.reporter, client.flush(limit)) => Some(left),
        };
        let left = match flushed {
            Some(left) => left,
            None => client.flush(Duration::ZERO).await,
        };
        crate::context::connect::finish(client, watchdog, Duration::ZERO).await;
        left.iter().all(|write| matches!(write.kind, WriteKind::History | WriteKind::Replica))
    }

    /// Completes once a signal has asked this run to end, or its parent has ended.
    async fn told_to_stop(&self) {
        if !super::stop::is_requested() {
            tokio::select! {
                () = self.interrupted() => {}
                () = self.senses.parent.gone() => {}
            }
            super::stop::request();
        }
    }
}
