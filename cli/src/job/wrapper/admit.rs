//! The steps before the command, repeated while the server is full or away.

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use serde_json::json;

use super::Wrapper;
use super::systemd::Phase;
use crate::context::outage::Outage;
use crate::job::args::RunArgs;
use crate::output::exit::Failure;
use crate::output::report::Weight;

/// Whether an outage may take the whole wait, from the first connection on.
pub(super) fn waits_through_outages(args: &RunArgs, op_timeout: Duration) -> bool {
    args.is_election || args.wait.is_some_and(|wait| wait > op_timeout)
}

impl Wrapper<'_> {
    /// Repeats `step` with backoff while waiting can help. `waited` is the part of `--wait` that such tries have used.
    pub(super) async fn when_admitted<T>(
        &self,
        waited: &mut Duration,
        step: impl AsyncFn(Duration) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (began, before) = (Instant::now(), *waited);
        let mut current: Option<Outage> = None;
        loop {
            let tried = Instant::now();
            let result = step(*waited).await;
            let left = self.wait().saturating_sub(before + began.elapsed());
            let failure = match result {
                Err(failure) if !left.is_zero() => failure,
                result => return result,
            };
            // The failure after a response begins a new outage.
            current.take_if(|outage| self.reached_at() > Some(outage.began));
            let outage = current.get_or_insert_with(Outage::new);
            if !self.waits_out(&failure, outage, tried) {
                return Err(failure);
            }
            if outage.is_new() {
                let fields = json!({ "lease": self.args.name.as_str(), "message": failure.message });
                let line = format_args!("waiting for a connection: {}", failure.message);
                // A mistyped address must not look like a healthy standby in a service's log.
                let weight = if failure.is_connection_limit { Weight::Progress } else { Weight::Warning };
                self.reporter.say(weight, "warning", fields, line);
            }
            self.systemd.enter(Phase::Outage);
            self.unless_interrupted(tokio::time::sleep(outage.next_pause(&failure, tried).min(left))).await?;
            *waited = before + began.elapsed();
        }
    }

    fn waits_out(&self, failure: &Failure, outage: &Outage, tried: Instant) -> bool {
        if failure.is_connection_limit {
            return true;
        }
        // After a response to the same try, the library has already waited for the permissions.
        if self.reached_at().is_some_and(|at| at < tried) && outage.may_be_rotation(failure) {
            return true;
        }
        if self.waits_through_outages() {
            return failure.is_outage || outage.may_be_demotion(failure);
        }
        // A plain run has no limit, so it has to report a store that is gone for good.
        !self.is_timeout_given && self.reached_at().is_some() && outage.is_outlasted(failure)
    }

    pub(super) fn waits_through_outages(&self) -> bool {
        waits_through_outages(self.args, self.op_timeout)
    }

    /// The store has refused or granted the name.
    pub(super) fn note_response(&self) {
        *self.reached_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    fn reached_at(&self) -> Option<Instant> {
        *self.reached_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
