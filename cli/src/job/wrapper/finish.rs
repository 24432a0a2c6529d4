//! What a run writes after its command: the record of its work, the release and the history.
//!
//! They are the client's pending writes, so they are retried through an outage. This file decides when the run stops waiting.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold::{BackendError, Lease, LeaseClient, LeaseState, StepError, StepLog, Watchdog, WriteKind};
use serde_json::json;

use super::Wrapper;
use super::behind::FrontSays;
use super::outcome::Outcome;
use super::stop;
use crate::context::outage;
use crate::context::step_spool::{Contents, Spool};
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::report::Weight;

/// For how long a failing record is retried after a stop. Its error may be older than the store's return, so this outlasts an
/// attempt from that time, a backoff and a reconnect. Docker kills after 10 s.
const STOP_GRACE: Duration = Duration::from_secs(6);

impl Wrapper<'_> {
    /// Deletes the step log and records the period, if the command has finished. One that was told to stop has not,
    /// whatever it exits with, and neither has one with a failed step. Returns the lease's state instead if the store had taken it away.
    pub(super) async fn record_finish(
        &self,
        client: &LeaseClient,
        lease: &Lease,
        outcome: &Outcome,
        spool: Option<Spool>,
    ) -> Result<Option<LeaseState>, Failure> {
        let has_succeeded = outcome.ending() == Ending::Command(0);
        let Contents { entries, unfinished } = spool.map(Spool::into_contents).unwrap_or_default();
        if has_succeeded && (self.period().is_some() || self.args.steps.is_some()) {
            // A job that checks its lease may have stopped cleanly because of a forced release.
            let is_confirmed = match lease.confirm().await {
                Ok(is_confirmed) => is_confirmed,
                Err(over) => return Ok(Some(over.state)),
            };
            if !outcome.was_stopped && unfinished.is_empty() {
                return self.record_success(client, lease, is_confirmed).await.map(|()| None);
            }
        }
        self.record_spooled(client, lease, entries).await;
        if has_succeeded && !outcome.was_stopped && !unfinished.is_empty() {
            let keys = unfinished.iter().map(|key| format!("{key:?}")).collect::<Vec<_>>().join(", ");
            let steps = if unfinished.len() == 1 { "step" } else { "steps" };
            let message = format_args!(
                "the command exited with 0, but its {steps} {keys} did not succeed. The job is not done, and its next run resumes it"
            );
            return Err(Failure::new(Exit::Failed, message));
        }
        let consequence = match (self.steps_job(), self.period()) {
            (Some(job), _) if has_succeeded => format!("the next run of the job {job:?} resumes it"),
            (None, Some(period)) if has_succeeded => {
                format!("its period ({}) is not recorded as done", period.label)
            }
            _ => return Ok(None),
        };
        self.warn_of_job(lease, &format!("the command was stopped, so {consequence}"));
        Ok(None)
    }

    /// Under a lease that was just renewed, the log goes first: after a crash in between, a repeated job is better than
    /// skipped steps in the next period. In an outage the period goes first, because a successor may start in between.
    /// A mark before it keeps the next period from resuming the log.
    async fn record_success(
        &self,
        client: &LeaseClient,
        lease: &Lease,
        is_confirmed: bool,
    ) -> Result<(), Failure> {
        if is_confirmed {
            self.finish_steps(client, lease).await?;
            return self.mark_done(client, lease).await;
        }
        if let Some(period) = self.period().filter(|_| self.args.steps.is_some()) {
            // Once started, it continues in the background, and the period's record follows it.
            let _ = tokio::time::timeout(Duration::ZERO, StepLog::mark_finished(lease, &period.label)).await;
        }
        let Err(failure) = self.mark_done(client, lease).await else {
            return self.finish_steps(client, lease).await;
        };
        if outage::awaited(client).any(|write| write.kind == WriteKind::Record) {
            // The period may still be recorded before the exit. Once started, the deletion follows it in the background.
            let _ = tokio::time::timeout(Duration::ZERO, self.finish_steps(client, lease)).await;
        }
        Err(failure)
    }

    async fn finish_steps(&self, client: &LeaseClient, lease: &Lease) -> Result<(), Failure> {
        let Some(job) = self.steps_job() else { return Ok(()) };
        let deleted = self.recorded(client, StepLog::delete(client, lease.name(), lease.token(), &job)).await;
        deleted.map_err(|e| {
            let consequence = match e {
                StepError::Stale(_) => "a later run has taken over the job".to_owned(),
                _ => format!(
                    "the next run of the job {job:?} skips them. Run it once with `true` as its command"
                ),
            };
            let message = "the command succeeded, and the log of its steps could not be deleted";
            Failure::new(Exit::Internal, format_args!("{message} ({e}): {consequence}"))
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
    async fn record_spooled(&self, client: &LeaseClient, lease: &Lease, entries: BTreeMap<String, Vec<u8>>) {
        for entry in entries {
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
    async fn recorded<E: From<BackendError>>(
        &self,
        client: &LeaseClient,
        recording: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let given_up = async {
            // Never before one TTL, because a repeated job costs more than a late exit.
            let timeout = tokio::time::sleep(self.target.op_timeout.max(self.args.ttl));
            tokio::select! {
                () = self.told_to_stop() => tokio::time::sleep(STOP_GRACE).await,
                () = timeout, if self.target.is_timeout_given => {}
            }
            client.failing_record().await
        };
        tokio::select! {
            biased;
            recorded = outage::reporting(client, self.reporter, recording) => recorded,
            error = given_up => Err(error.into()),
        }
    }

    /// Waits for the release and the history, and closes the store. Returns whether nothing can be held for this run any more.
    pub(super) async fn close(&self, client: &LeaseClient, watchdog: &Watchdog) -> bool {
        let spent = outage::awaited(client).map(|write| write.waited).max().unwrap_or_default();
        // A long wait inside another run would cost that run its lease, although its work has finished.
        let is_brief = self.target.is_timeout_given || std::env::var_os("LEASEHOLD_HELD").is_some();
        let limit = if is_brief { self.target.op_timeout.saturating_sub(spent) } else { Duration::MAX };
        let flushed = tokio::select! {
            biased;
            () = self.told_to_stop() => None,
            left = outage::reporting(client, self.reporter, client.flush(limit)) => Some(left),
        };
        let left = match flushed {
            Some(left) => left,
            None if outage::awaited(client).next().is_some() => client.flush(Duration::ZERO).await,
            // What is left delays the exit only while the store responds.
            None => client.flush(limit.min(STOP_GRACE)).await,
        };
        // A step that has begun is not interrupted, because it would leave its leases behind.
        if !stop::is_requested() {
            client.finish_clean_up(limit).await;
        }
        crate::context::connect::finish(client, watchdog, Duration::ZERO).await;
        left.iter()
            .all(|write| matches!(write.kind, WriteKind::History | WriteKind::Leave | WriteKind::Replica))
    }

    /// Completes once a signal has asked this run to end, or its parent has ended.
    async fn told_to_stop(&self) {
        let note = |signal| {
            if self.is_ended_by(signal) {
                stop::note(signal);
            }
        };
        self.senses.signals.take().into_iter().for_each(note);
        while !stop::is_requested() {
            tokio::select! {
                () = self.senses.bell.rung() => self.senses.signals.take().into_iter().for_each(note),
                said = self.senses.front() => match said {
                    FrontSays::Signal { signal, .. } if self.senses.signals.catches(signal) => note(signal),
                    FrontSays::Signal { .. } => {}
                    FrontSays::Gone => stop::request(),
                },
                () = self.senses.parent.gone() => stop::request(),
            }
        }
    }
}
