//! One run in order: connect, acquire, run the command, release, close the store.
//!
//! The lease is released, and the store closed, only when nothing of the command runs any more: closing a store ends its
//! sessions, and their leases with them.

pub(super) mod acquire;
pub(crate) mod behind;
pub(crate) mod deadline;
pub(super) mod elect;
mod handle;
pub(super) mod job;
mod mode;
mod nested;
mod outcome;
mod overrun;
mod pairs;
pub(super) mod parent;
pub(super) mod plan;
pub(super) mod progress;
mod release;
pub(super) mod stage;
mod state;
mod steps;
mod supervise;
pub(super) mod systemd;

use std::time::{Duration, Instant, SystemTime};

use leasehold::{Backoff, Lease, LeaseClient, LeaseState, RenewError, Settings, Watchdog};
use serde_json::json;

use super::observe::figures::Figures;
use crate::context::config::Store;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::report::Weight;
use behind::FrontSays;
use outcome::{JobEnd, Outcome};
pub(super) use state::{Senses, Wrapper};
use systemd::Phase;

/// How long the end waits for clean-ups under way.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(1);
/// The backoff while the server is full or away.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(8);

impl Wrapper<'_> {
    pub(super) async fn run(&self, store: &Store, settings: Settings) -> Result<Ending, Failure> {
        mode::check(self.args)?;
        let watchdog = crate::context::connect::watchdog()?;
        #[cfg(feature = "otel")]
        if let Some(otel) = &self.observers.otel {
            otel.watch(watchdog.clone());
        }
        let figures = Figures::start(self.args, &watchdog, &self.observers.leadership).await?;
        if self.args.metrics_election {
            leasehold::metrics::election(&self.args.name);
        }
        let ending = self.run_watched(&watchdog, store, settings).await;
        if let Some(Err(e)) = figures.map(|figures| figures.write()) {
            self.reporter.warn(
                "metrics",
                json!({ "error": e.to_string() }),
                format_args!("the final metrics could not be written: {e}"),
            );
        }
        #[cfg(feature = "otel")]
        if let Some(otel) = &self.observers.otel
            && let Err(e) = otel.finish(&watchdog).await
        {
            let message = format_args!("the last export to OpenTelemetry failed: {e}");
            self.reporter.warn("otel", json!({ "error": e.to_string() }), message);
        }
        if let missed @ 1.. = self.observers.missed() {
            self.reporter.warn(
                "history",
                json!({ "missed": missed }),
                format_args!("{missed} record(s) could not be written into the history"),
            );
        }
        ending
    }

    async fn run_watched(
        &self,
        watchdog: &Watchdog,
        store: &Store,
        settings: Settings,
    ) -> Result<Ending, Failure> {
        let (started, mut waited) = (SystemTime::now(), Duration::ZERO);
        let client = self.when_admitted(&mut waited, async |_| self.connect(store, watchdog).await).await?;
        let acquiring = async {
            self.refuse_what_the_store_cannot_do(&client, store)
                .map_err(|failure| self.with_server_limit(failure, &client))?;
            self.observers.subscribe(self.args, &client).await?;
            self.fix_period(&client, started)?;
            self.when_admitted(&mut waited, async |_| self.skip_if_done().await).await?;
            let lease = self.acquired(&client, watchdog, &settings, &mut waited).await?;
            let checking = async |_| self.check_under(&client, &lease).await;
            if let Err(failure) = self.when_admitted(&mut waited, checking).await {
                self.release_unused(lease).await;
                return Err(failure);
            }
            Ok(lease)
        };
        let lease = match acquiring.await {
            Ok(lease) => lease,
            Err(failure) => return Err(self.closed(&client, watchdog, failure).await),
        };
        // The grant is on record before the command starts, in case this process is killed.
        self.observers.flush().await;
        let result = self.terms(&client, lease, watchdog, store, &settings).await;
        let flushing = Instant::now();
        self.observers.flush().await;
        // Not `missed`, which also counts the record that a release in the background has just added.
        let is_recording = flushing.elapsed() < crate::context::history::FLUSH_LIMIT;
        match result {
            Ok(outcome) if outcome.runs_on() => {
                // Dropped, it would close its sessions too.
                std::mem::forget(client);
                self.ending(&outcome)
            }
            Ok(outcome) => {
                // A lost lease is released in the background, and the history needs the store for that record.
                let began = Instant::now();
                client.await_cleanups(SHUTDOWN_LIMIT).await;
                let left = SHUTDOWN_LIMIT.saturating_sub(began.elapsed());
                if is_recording {
                    self.observers.flush().await;
                }
                crate::context::connect::finish(&client, watchdog, left).await;
                self.ending(&outcome)
            }
            Err(failure) => Err(self.closed(&client, watchdog, failure).await),
        }
    }

    /// The checks whose answers hold only under the lease.
    async fn check_under(&self, client: &LeaseClient, lease: &Lease) -> Result<(), Failure> {
        self.check_period(true).await?;
        self.verify_steps(client, lease).await
    }

    /// Repeats `step` with backoff while the server is full, or away for a run that waits through outages. `waited` is the
    /// part of `--wait` that such tries have used.
    pub(super) async fn when_admitted<T>(
        &self,
        waited: &mut Duration,
        step: impl AsyncFn(Duration) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (began, before) = (Instant::now(), *waited);
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let result = step(*waited).await;
            if (before + began.elapsed()).saturating_sub(*waited) > self.op_timeout.saturating_mul(4) {
                // The store has answered since the last failure, so this is a new outage.
                backoff.reset();
            }
            let left = self.wait().saturating_sub(before + began.elapsed());
            let failure = match result {
                result if left.is_zero() => return result,
                Err(failure) if failure.is_connection_limit => failure,
                Err(failure) if failure.is_outage && self.waits_through_outages() => failure,
                result => return result,
            };
            if backoff.pause() == BACKOFF_MIN {
                let fields = json!({ "lease": self.args.name.as_str(), "message": failure.message });
                let line = format_args!("waiting for a connection: {}", failure.message);
                // A mistyped address must not look like a healthy standby in a service's log.
                let weight = if failure.is_connection_limit { Weight::Progress } else { Weight::Warning };
                self.reporter.say(weight, "warning", fields, line);
            }
            self.systemd.enter(Phase::Outage);
            self.unless_interrupted(tokio::time::sleep(backoff.next_jittered().min(left))).await?;
            *waited = before + began.elapsed();
        }
    }

    /// Names the server setting behind a ttl or a minimum hold that was refused.
    fn with_server_limit(&self, mut failure: Failure, client: &LeaseClient) -> Failure {
        let profile = client.profile();
        if profile.name == "zk" && self.args.ttl.max(self.args.min_hold) > profile.ttl_max {
            failure.message.push_str("; raise maxSessionTimeout on the ZooKeeper servers to allow more");
        } else if profile.name == "zk" && self.args.ttl < profile.ttl_min {
            failure.message.push_str("; the ZooKeeper servers' minSessionTimeout sets the minimum");
        }
        failure
    }

    /// Runs the command, and gives the lease back unless processes of the command run on under it.
    pub(super) async fn hold(
        &self,
        client: &LeaseClient,
        lease: Lease,
        watchdog: &Watchdog,
        store: &Store,
    ) -> Result<Outcome, Failure> {
        let (context, token) = (watchdog.context(), lease.token());
        let granted = Instant::now();
        let lease = self.observers.leadership.begin(lease);
        let run = self.supervised(&lease, watchdog, store);
        let (run, is_told) = self.accompanied(&lease, store, &context, run).await;
        let lease = self.observers.leadership.end(lease);
        let mut finished = Ok(());
        let outcome = match run {
            Ok(outcome) if outcome.runs_on() => {
                self.leave(lease);
                outcome
            }
            Ok(mut outcome) => {
                let unnoticed = self.unnoticed_loss(&lease, &outcome).await;
                if unnoticed.is_none() {
                    finished = self.record_finish(client, &lease, &outcome).await;
                }
                let name = lease.name().clone();
                if let Some(end) = outcome.loss.as_ref().filter(|_| lease.check().is_ok()) {
                    self.observers.stopped(&lease, end);
                }
                let found = self.release(lease, outcome.loss.is_some()).await;
                if outcome.loss.is_none() {
                    self.see_kept(client, &name, token, self.args.min_hold.saturating_sub(granted.elapsed()))
                        .await;
                }
                // The release is the last look: what it finds lost was lost while the command ran.
                outcome.loss = outcome.loss.or(found).or(unnoticed);
                outcome
            }
            Err(failure) => {
                self.release_unused(lease).await;
                return Err(failure);
            }
        };
        if !is_told {
            tokio::select! {
                () = self.tell_overrun(outcome.loss.as_ref(), token, store, &context) => {}
                () = self.interrupted() => {}
            }
        }
        finished.map(|()| outcome)
    }

    /// Asks the store before a job is recorded as finished. A forced release shows only at a renewal, and a job that
    /// checks its lease may have stopped cleanly because of it.
    async fn unnoticed_loss(&self, lease: &Lease, outcome: &Outcome) -> Option<LeaseState> {
        if outcome.ending() != Ending::Command(0) || (self.period().is_none() && self.args.steps.is_none()) {
            return None;
        }
        match lease.renew().await {
            Err(RenewError::Over(over)) => Some(over.state),
            _ => None,
        }
    }

    /// Deletes the step log and records the period, if the command has finished. One that was told to stop has not,
    /// whatever it exits with.
    async fn record_finish(
        &self,
        client: &LeaseClient,
        lease: &Lease,
        outcome: &Outcome,
    ) -> Result<(), Failure> {
        if outcome.ending() != Ending::Command(0) {
            return Ok(());
        }
        if !outcome.was_stopped {
            self.finish_steps(client, lease).await?;
            return self.mark_done(lease).await;
        }
        let consequence = match (self.steps_job(), self.period()) {
            (Some(job), _) => format!("the next run of the job {job:?} resumes it"),
            (None, Some(period)) => format!("its period ({}) is not recorded as done", period.label),
            (None, None) => return Ok(()),
        };
        let message = format!("the command was stopped, so {consequence}");
        let fields = json!({ "lease": lease.name().as_str(), "message": message });
        self.reporter.say(Weight::Warning, "warning", fields, &message);
        Ok(())
    }

    /// Completes at a signal that ends a wait.
    pub(super) async fn interrupted(&self) {
        while self.refuse_if_interrupted().is_ok() {
            tokio::select! {
                () = self.senses.bell.rung() => {}
                said = self.senses.front() => match said {
                    FrontSays::Signal { signal, .. }
                        if !self.senses.signals.catches(signal) || !self.is_ended_by(signal) => {}
                    FrontSays::Signal { .. } | FrontSays::Gone => return,
                },
            }
        }
    }

    /// Closes the store after a failure, and completes what is said about it by what is known then.
    async fn closed(&self, client: &LeaseClient, watchdog: &Watchdog, failure: Failure) -> Failure {
        let is_clean = crate::context::connect::finish(client, watchdog, SHUTDOWN_LIMIT).await;
        self.with_what_is_held(failure, is_clean)
    }

    fn ending(&self, outcome: &Outcome) -> Result<Ending, Failure> {
        match outcome.job {
            JobEnd::Unguarded(errno) => Err(Failure::new(
                Exit::Internal,
                format_args!(
                    "the guardian process cannot do its work ({}): the command was not started, or was killed. Is /proc mounted?",
                    std::io::Error::from(errno)
                ),
            )),
            JobEnd::NotStarted(errno) => Err(Failure::new(
                outcome.ending(),
                format_args!("cannot execute {:?}: {}", job::argv(self.args)[0], std::io::Error::from(errno)),
            )),
            _ => Ok(outcome.ending()),
        }
    }
}
