//! One run in order: connect, acquire, run the command, release, close the store.
//!
//! The lease is released, and the store closed, only when nothing of the command runs any more: closing a store ends its
//! sessions, and their leases with them.

pub(super) mod acquire;
mod admit;
pub(crate) mod behind;
mod children;
pub(crate) mod deadline;
pub(super) mod elect;
mod finish;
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
mod stop;
mod supervise;
pub(super) mod systemd;

use std::time::{Duration, Instant, SystemTime};

use leasehold::{FormerHolder, Lease, LeaseClient, Settings, Watchdog};
use serde_json::json;

use super::observe::figures::Figures;
use crate::context::config::Store;
use crate::context::step_spool::Spool;
use crate::output::exit::{Ending, Exit, Failure};
use behind::FrontSays;
use outcome::{JobEnd, Outcome};
pub(super) use state::{Senses, Wrapper};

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
        let ending = self.run_watched(&watchdog, store, self.admission().limit_outages(settings)).await;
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
        let client = self
            .when_admitted(&mut waited, async |waited| self.connect(store, watchdog, waited).await)
            .await?;
        let running = async {
            self.refuse_what_the_store_cannot_do(&client)
                .map_err(|failure| self.with_server_limit(failure, &client))?;
            self.when_admitted(&mut waited, async |_| {
                self.observers.subscribe(self.args, &client, &store.url).await
            })
            .await?;
            self.fix_period(&client, started)?;
            let lease = self.checked_lease(&client, watchdog, &settings, waited).await?;
            // The grant is on record before the command starts, in case this process is killed.
            self.observers.flush().await;
            self.terms(&client, lease, watchdog, store, &settings).await
        };
        match running.await {
            Ok(outcome) if outcome.runs_on() => {
                self.observers.flush().await;
                // Dropped, it would close its sessions too.
                std::mem::forget(client);
                self.ending(&outcome)
            }
            Ok(outcome) => {
                self.close(&client, watchdog).await;
                self.ending(&outcome)
            }
            Err(failure) => {
                let is_clean = self.close(&client, watchdog).await;
                Err(self.with_what_is_held(failure, is_clean))
            }
        }
    }

    /// Waits for the lease, unless the period is done, and makes the checks whose answers hold only under it.
    async fn checked_lease(
        &self,
        client: &LeaseClient,
        watchdog: &Watchdog,
        settings: &Settings,
        mut waited: Duration,
    ) -> Result<Lease, Failure> {
        let (began, before) = (Instant::now(), waited);
        let has_records = self.period().is_some() || self.args.steps.is_some();
        let former = has_records.then(|| FormerHolder::new(client, !waited.is_zero()));
        self.when_admitted(&mut waited, async |_| self.skip_if_done().await).await?;
        loop {
            let lease = self.acquired(client, watchdog, settings, &mut waited, former.as_ref()).await?;
            let Some(former) = &former else { return Ok(lease) };
            former.granted();
            let left = || self.wait().saturating_sub(before + began.elapsed());
            let checking = async |_| {
                self.check_period(true).await?;
                // Before the step log is opened, which would fence the former holder out.
                if self.unless_interrupted(former.await_record(&lease, left())).await? {
                    self.skip_if_done().await?;
                }
                self.verify_steps(client, &lease).await
            };
            let checked = self.when_admitted(&mut waited, checking).await;
            let may_go_on = former.has_failed_since_grant() && !left().is_zero();
            let is_usable = lease.ensure(self.plan.within(lease.ttl()).least()).is_ok();
            match checked {
                Ok(()) if is_usable || !may_go_on => return Ok(lease),
                Err(failure) if failure.ending != Exit::Lost.into() || !may_go_on => {
                    self.release_unused(client, lease).await;
                    return Err(failure);
                }
                _ => {}
            }
            // An outage has cost the lease before the command started, so the wait goes on.
            lease.decline().await;
            waited = before + began.elapsed();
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
        // Without one, steps only retry their own records.
        let spool = self.args.steps.as_ref().and_then(|_| Spool::create(lease.name(), token).ok());
        let run = self.supervised(&lease, watchdog, store, spool.as_ref());
        let (run, is_told) = self.accompanied(&lease, store, &context, run).await;
        let lease = self.observers.leadership.end(lease);
        let mut finished = Ok(());
        let outcome = match run {
            Ok(outcome) if outcome.runs_on() => {
                self.leave(lease);
                outcome
            }
            Ok(mut outcome) => {
                let recorded = self.record_finish(client, &lease, &outcome, spool).await;
                let unnoticed = recorded.unwrap_or_else(|failure| {
                    finished = Err(failure);
                    None
                });
                let (name, fingerprint) = (lease.name().clone(), lease.fingerprint());
                if let Some(end) = outcome.loss.as_ref().filter(|_| lease.check().is_ok()) {
                    self.observers.stopped(&lease, end);
                }
                let found = self.release(client, lease, outcome.loss.is_some()).await;
                if let (Some(request), None, None) = (&outcome.request, &outcome.loss, &found) {
                    self.observers.released_for(&name, &fingerprint, request);
                }
                if outcome.loss.is_none() {
                    self.see_kept(client, &name, token, self.args.min_hold.saturating_sub(granted.elapsed()))
                        .await;
                }
                // The release is the last look: what it finds lost was lost while the command ran.
                outcome.loss = outcome.loss.or(found).or(unnoticed);
                outcome
            }
            Err(failure) => {
                self.release_unused(client, lease).await;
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

    /// Completes at a signal that ends a wait.
    pub(super) async fn interrupted(&self) {
        while self.refuse_if_interrupted().is_ok() {
            tokio::select! {
                () = self.senses.bell.rung() => {}
                said = self.senses.front() => match said {
                    FrontSays::Signal { signal, .. }
                        if !self.senses.signals.catches(signal) || !self.is_ended_by(signal) => {}
                    FrontSays::Signal { .. } | FrontSays::Gone => return stop::request(),
                },
            }
        }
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
