//! From a store to a lease: connecting, waiting, and what ends a wait.

use std::sync::Arc;
use std::time::Instant;

use leasehold::{
    AcquireError, Error, FormerHolder, HolderInfo, Lease, LeaseClient, Settings, SettingsError, Watchdog,
};
use serde_json::json;
use std::time::Duration;

use super::Wrapper;
use super::behind::FrontSays;
use super::systemd::Phase;
use crate::context::config::Store;
use crate::context::connect::{Patience, client_reporting};
use crate::context::history::Place;
use crate::context::marks::Marks;
use crate::job::args::{OnLost, RunArgs};
use crate::job::process::{signals, tree};
use crate::output::duration::show;
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::report::{Weight, held_by};

/// The lease's settings, as the command line has them.
pub(crate) fn settings(args: &RunArgs) -> Result<Settings, Failure> {
    let owner = args.owner.clone().unwrap_or_else(crate::output::show::who);
    let info = HolderInfo::new(owner, crate::output::show::with_place(&args.meta)).map_err(Failure::usage)?;
    let is_recorded = Place::is_auto(args.history.as_deref());
    // A healthy lease is not renewed beyond its limit, which must not pass for a dead host.
    let ttl = (args.max_hold.is_none() && super::progress::limit(args).is_none()).then_some(args.ttl);
    let (listens, stops) = (Some(args.on_revoke.is_some()), Some(args.on_lost != OnLost::Warn));
    let info = Marks { ttl, listens, stops, is_recorded }.added_to(info);
    let mut settings =
        Settings::new().ttl(args.ttl).min_hold(args.min_hold).lock_delay(args.lock_delay).holder(info);
    if let Some(every) = super::progress::limit(args) {
        settings = settings.progress_every(every);
    }
    if let Some(max_hold) = args.max_hold {
        if args.min_hold > max_hold {
            let min_hold = args.min_hold;
            return Err(Failure::usage(SettingsError::HoldsContradict { min_hold, max_hold }));
        }
        settings = settings.max_hold(max_hold);
    }
    Ok(settings)
}

impl Wrapper<'_> {
    pub(super) async fn connect(
        &self,
        store: &Store,
        watchdog: &Watchdog,
        waited: Duration,
    ) -> Result<LeaseClient, Failure> {
        let patience = if self.wait().is_zero() || self.waits_through_outages() {
            Patience::None
        } else {
            Patience::Retry
        };
        let connecting = async {
            let (left, reported) = (self.wait().saturating_sub(waited), Arc::default());
            let client = client_reporting(store, watchdog, self.target, patience, left, &reported).await?;
            for found in client.backend().facets().examine.iter().flat_map(|store| store.found_at_connect()) {
                let fields = json!({ "lease": self.args.name.as_str(), "message": found.detail });
                self.reporter.warn("warning", fields, &found.detail);
            }
            let measuring = client.handshake_for(self.args.ttl, reported.first_read());
            // A store that is silent now is told by the acquire, which has its own patience.
            let _ = watchdog.context().timeout(self.target.op_timeout / 4, measuring).await;
            Ok(client)
        };
        let connected = self.unless_interrupted(connecting).await;
        // Nothing was asked of the store yet.
        connected.map_err(|failure| self.with_what_is_held(failure, true))?
    }

    /// Refuses what this store cannot do, before it is asked for anything.
    pub(super) fn refuse_what_the_store_cannot_do(&self, client: &LeaseClient) -> Result<(), Failure> {
        client
            .refuse_ttl(self.args.ttl)
            .map_err(|e| Failure::usage(format_args!("--ttl: {}", e.message())))?;
        self.refuse_min_hold(client.profile().ttl_max)?;
        let noted = [("--steps", self.args.steps.is_some()), ("--on-revoke", self.args.on_revoke.is_some())];
        if let Some((option, _)) = noted.iter().find(|(_, is_given)| *is_given)
            && client.backend().facets().fenced.is_none()
        {
            return Err(Failure::config(format_args!(
                "{option}: a {} store does not support fenced values, which this option requires; nothing \
                 was started",
                client.profile().name
            )));
        }
        Ok(())
    }

    /// Refuses to keep the name longer than the store can: nobody could free it.
    fn refuse_min_hold(&self, longest: Duration) -> Result<(), Failure> {
        if self.args.min_hold <= longest {
            return Ok(());
        }
        Err(Failure::usage(format_args!(
            "--min-hold {} is too long: this store keeps a name for {} at most",
            show(self.args.min_hold),
            show(longest)
        )))
    }

    /// Waits for the name.
    pub(super) async fn acquired(
        &self,
        client: &LeaseClient,
        watchdog: &Watchdog,
        settings: &Settings,
        waited: &mut Duration,
        former: Option<&FormerHolder>,
    ) -> Result<Lease, Failure> {
        let context = watchdog.context();
        let asked_at = context.now();
        let acquiring =
            async |waited| self.unless_interrupted(self.acquire(client, settings, waited, former)).await?;
        let lease = self.when_admitted(waited, acquiring).await?;
        self.note_response();
        self.reporter.say(
            Weight::Detail,
            "granted",
            json!({
                "lease": lease.name().as_str(),
                "token": lease.token().to_string(),
                "owner": lease.fingerprint(),
                "waited_ms": crate::output::show::millis(context.now().since(asked_at)),
                "valid_ms": crate::output::show::millis(lease.remaining()),
            }),
            format_args!("holding {:?} with token {} ({})", lease.name(), lease.token(), lease.fingerprint()),
        );
        let plan = lease.plan();
        if !plan.has_room() {
            self.reporter.warn(
                "slow_store",
                json!({ "lease": lease.name().as_str(), "round_trip_ms": crate::output::show::millis(plan.round_trip) }),
                format_args!(
                    "a call to the store takes up to {}: a ttl of {} leaves no time to retry a \
                     failed renewal. Use a longer --ttl",
                    show(plan.round_trip),
                    show(lease.ttl())
                ),
            );
        }
        Ok(lease)
    }

    /// The future's output, unless a signal that ends a wait came first, or the parent ended: the future is dropped
    /// then, and what it may have been granted is taken back.
    pub(super) async fn unless_interrupted<F: Future>(&self, future: F) -> Result<F::Output, Failure> {
        let mut future = std::pin::pin!(future);
        loop {
            self.refuse_if_interrupted()?;
            // The first process of a container inherits everybody's dead.
            tree::reap_the_dead();
            tokio::select! {
                biased;
                () = self.senses.bell.rung() => {}
                () = self.senses.parent.gone() => return Err(parent_gone()),
                said = self.senses.front() => self.waiting_on_terminal(said)?,
                output = &mut future => return Ok(output),
            }
        }
    }

    /// What the front says while nothing runs yet. The wait goes on behind a front that is stopped.
    fn waiting_on_terminal(&self, said: FrontSays) -> Result<(), Failure> {
        match said {
            FrontSays::Signal { signal, .. } if !self.senses.signals.catches(signal) => Ok(()),
            FrontSays::Signal { signal, .. } if self.is_ended_by(signal) => Err(interrupted(signal)),
            FrontSays::Signal { signal, .. } => {
                if let (signal_hook::consts::SIGTSTP, Some(front)) = (signal, self.senses.front) {
                    self.reporter.say(
                        Weight::Progress,
                        "stopped",
                        json!({ "lease": self.args.name.as_str(), "signal": "SIGTSTP" }),
                        format_args!(
                            "the wait for {:?} continues in the background; fg brings it back",
                            self.args.name
                        ),
                    );
                    front.stop(signal, None);
                }
                Ok(())
            }
            FrontSays::Gone => Err(Failure::new(
                Ending::Interrupted(signal_hook::consts::SIGKILL),
                "the leasehold process that the shell started was killed: nothing was started",
            )),
        }
    }

    /// Whether a signal that came while no command runs ends the wait. Reports one that `--ignore-while-waiting` names.
    pub(super) fn is_ended_by(&self, signal: i32) -> bool {
        if !self.args.ignore_while_waiting.iter().any(|ignored| ignored.as_raw() == signal) {
            return signals::asks_to_end(signal);
        }
        self.systemd.confirm_reload();
        let name = crate::job::args::signal_name(signal);
        let fields = json!({ "signal": name, "number": signal });
        self.reporter.say(
            Weight::Progress,
            "ignored",
            fields,
            format_args!("{name} is ignored while waiting"),
        );
        false
    }

    pub(super) fn refuse_if_interrupted(&self) -> Result<(), Failure> {
        match self.senses.signals.take().into_iter().find(|signal| self.is_ended_by(*signal)) {
            None => Ok(()),
            Some(signal) => Err(interrupted(signal)),
        }
    }

    /// Completes the message about a wait that was given up: whether something may be held all the same.
    pub(super) fn with_what_is_held(&self, mut failure: Failure, is_clean: bool) -> Failure {
        if !is_clean {
            failure.message.push_str(&format!(
                "; the store did not confirm in time whether {:?} is held for this run: if it is, it ends \
                 within its ttl ({})",
                self.args.name,
                show(self.args.ttl)
            ));
        } else if matches!(failure.ending, Ending::Interrupted(_)) {
            failure.message.push_str(", nothing is held");
        }
        failure
    }

    /// How long to wait for the name.
    pub(super) fn wait(&self) -> Duration {
        match self.args.wait {
            _ if self.args.no_wait => Duration::ZERO,
            Some(wait) => wait,
            None => Duration::MAX,
        }
    }

    async fn acquire(
        &self,
        client: &LeaseClient,
        settings: &Settings,
        waited: Duration,
        former: Option<&FormerHolder>,
    ) -> Result<Lease, Failure> {
        let name = &self.args.name;
        let (lock, wait) = (self.lock(client, &settings.clone().needing(self.plan.least())), self.wait());
        if wait.is_zero() {
            return lock.try_acquire().await.map_err(|e| self.not_acquired(e));
        }
        let began = Instant::now();
        if let Some(lease) = self.refuse_deadlock(client, &lock).await? {
            return Ok(lease);
        }
        let mut told = None;
        let mut told_excess = None;
        let lock = lock.wait(wait.saturating_sub(waited + began.elapsed()));
        let (refusals, ahead) = tokio::sync::watch::channel(0);
        let observe = |seen: &leasehold::Contention| {
            refusals.send_replace(seen.largest_ahead);
            self.note_response();
            former.inspect(|former| former.refused());
            self.warn_of_excess(seen, &mut told_excess);
            let holder = seen.holder.as_ref().map(|holder| holder.token);
            if told != Some(holder) {
                told = Some(holder);
                self.reporter.waiting(name, seen, &self.suggest.inspect(name));
                self.systemd.enter(Phase::Standby);
            }
        };
        tokio::select! {
            acquired = lock.acquire_observed(observe) => acquired.map_err(|e| self.not_acquired(e)),
            failure = self.deadlock_in_queue(client, ahead) => Err(failure),
        }
    }

    fn busy(&self, why: &str) -> Failure {
        let code = self.args.conflict_exit_code;
        Failure::new(Ending::Busy(code), format_args!("{:?} is {why}; nothing was started", self.args.name))
            .suggesting(self.suggest.inspect(&self.args.name))
    }

    pub(super) fn not_acquired(&self, error: Error) -> Failure {
        match error {
            Error::Held { waited, mut seen, .. } => {
                let excess = self.excess(&seen);
                // A wait can end before its first refusal.
                seen.limit = seen.limit.or(self.args.mode.limit);
                let why = excess.unwrap_or_else(|| held_by(&seen));
                self.busy(&if waited.is_zero() { why } else { format!("{why}; waited for {}", show(waited)) })
            }
            e @ (Error::Settings(_) | Error::Invalid(_)) => Failure::usage(e),
            e @ (Error::LimitMismatch { .. } | Error::ClockSkew { .. }) => Failure::config(e),
            Error::Backend(e) => Failure::of_store(&e, &e),
            Error::Acquire(AcquireError::GrantedTooLate { name, took, ttl, .. }) => Failure::new(
                Exit::Unavailable,
                format_args!(
                    "{name:?} was granted, but the store took {} of its ttl of {} to respond, so it is \
                     released. Use a longer ttl or a faster store",
                    show(took),
                    show(ttl)
                ),
            ),
            e => Failure::new(Exit::Internal, e),
        }
    }
}

fn interrupted(signal: i32) -> Failure {
    super::stop::request();
    let name = crate::job::args::signal_name(signal);
    Failure::new(Ending::Interrupted(signal), format_args!("{name}: nothing was started"))
}

/// As a hang-up would have it, which is what the end of a parent is.
fn parent_gone() -> Failure {
    super::stop::request();
    Failure::new(
        Ending::Interrupted(signal_hook::consts::SIGHUP),
        "the process that started leasehold has ended (--die-with-parent): nothing was started",
    )
}
