//! `leasehold elect`: a run that campaigns again when it loses its lease, or gives it up for a revocation.

use std::time::{Duration, Instant};

use leasehold::{Lease, LeaseClient, Settings, Watchdog};
use serde_json::json;

use super::Wrapper;
use super::outcome::Outcome;
use crate::context::config::Store;
use crate::job::args::{OnLost, RunArgs};
use crate::output::exit::{Exit, Failure};
use crate::output::report::Weight;

/// How long a leader that was asked to step down leaves the free name to others. A candidate that polls needs a second.
const STAND_BACK: Duration = Duration::from_secs(2);
const STAND_BACK_POLL: Duration = Duration::from_millis(200);

/// Rejects the options of `run` that would allow two leaders, or none.
pub(crate) fn check(args: &RunArgs) -> Result<(), Failure> {
    let options = [
        ("--shared", args.mode.shared),
        ("--limit", args.mode.limit.is_some()),
        ("--once-per", args.mode.once_per.is_some()),
        ("--on-lost warn", args.on_lost == OnLost::Warn),
    ];
    match options.iter().find(|(_, is_given)| args.is_election && *is_given) {
        Some((option, _)) => {
            Err(Failure::usage(format_args!("elect does not take {option}: use `leasehold run`")))
        }
        None => Ok(()),
    }
}

impl Wrapper<'_> {
    /// Runs the command once, or in an election once per term.
    pub(super) async fn terms(
        &self,
        client: &LeaseClient,
        mut lease: Lease,
        watchdog: &Watchdog,
        store: &Store,
        settings: &Settings,
    ) -> Result<Outcome, Failure> {
        loop {
            let result = self.hold(client, lease, watchdog, store).await;
            let was_deposed = match &result {
                // Processes that could not be killed must not run beside those of a new term.
                Ok(outcome) => {
                    (outcome.ending() == Exit::Lost.into() || outcome.was_revoked) && !outcome.runs_on()
                }
                // The lease ran short before the command started.
                Err(failure) => failure.ending == Exit::Unavailable.into(),
            };
            if !self.args.is_election || !was_deposed || super::stop::is_requested() {
                return result;
            }
            let name = &self.args.name;
            let line = format!("no longer the leader of {name:?}; campaigning again");
            self.reporter.say(Weight::Progress, "campaign", json!({ "lease": name.as_str() }), &line);
            if result.is_ok_and(|outcome| outcome.was_revoked) {
                self.unless_interrupted(self.stand_back(client)).await?;
            }
            let mut waited = Duration::ZERO;
            lease = self.acquired(client, watchdog, settings, &mut waited, None).await?;
            self.observers.flush().await;
        }
    }

    /// Waits until another candidate leads, or none has taken the free name in time. Not every store serves waiters in order.
    async fn stand_back(&self, client: &LeaseClient) {
        let mut free_since = Instant::now();
        while free_since.elapsed() < STAND_BACK {
            tokio::time::sleep(STAND_BACK_POLL).await;
            match client.inspect(&self.args.name).await {
                Ok(seen) if seen.holder().is_some() => return,
                // A lock delay or a minimum hold.
                Ok(seen) if seen.free_in.is_some() => free_since = Instant::now(),
                _ => {}
            }
        }
    }
}
