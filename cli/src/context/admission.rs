//! Repeats the steps of a command while the server is full or away.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use leasehold::{LeaseName, Settings};
use serde_json::json;

use crate::context::connect::Target;
use crate::context::outage::Outage;
use crate::output::exit::Failure;
use crate::output::report::{Reporter, Weight};

/// Which failures a command waits out, and for how long.
pub(crate) struct Admission<'a> {
    pub(crate) name: &'a LeaseName,
    pub(crate) reporter: Reporter,
    pub(crate) wait: Duration,
    /// Whether an outage may take the whole wait, from the first connection on.
    pub(crate) waits_through_outages: bool,
    pub(crate) target: Target<'a>,
    /// When the store last refused or granted the name.
    pub(crate) reached_at: &'a Mutex<Option<Instant>>,
}

impl Admission<'_> {
    /// Makes the library report an outage after the operation timeout, so that [`Admission::repeat`] decides whether the
    /// wait continues. Only a timeout that the user gave also shortens the retries of denied requests.
    pub(crate) fn limit_outages(&self, settings: Settings) -> Settings {
        let settings = settings.outage_limit(self.target.op_timeout);
        let is_strict = self.target.is_timeout_given && !self.waits_through_outages;
        if is_strict { settings } else { settings.outlasting_denials() }
    }

    /// Repeats `step` with backoff while waiting can help. `waited` is the part of the wait that such tries have used.
    pub(crate) async fn repeat<T>(
        &self,
        waited: &mut Duration,
        step: impl AsyncFn(Duration) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let sleep = async |pause| {
            tokio::time::sleep(pause).await;
            Ok(())
        };
        self.repeat_pausing(waited, step, sleep).await
    }

    /// As [`Admission::repeat`], with the caller's way to `pause`.
    pub(crate) async fn repeat_pausing<T>(
        &self,
        waited: &mut Duration,
        step: impl AsyncFn(Duration) -> Result<T, Failure>,
        pause: impl AsyncFn(Duration) -> Result<(), Failure>,
    ) -> Result<T, Failure> {
        let (began, before) = (Instant::now(), *waited);
        let mut current: Option<Outage> = None;
        loop {
            let tried = Instant::now();
            let result = step(*waited).await;
            let left = self.wait.saturating_sub(before + began.elapsed());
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
                let fields = json!({ "lease": self.name.as_str(), "message": failure.message });
                let line = format_args!("waiting for a connection: {}", failure.message);
                // A mistyped address must not look like a healthy standby in a service's log.
                let weight = if failure.is_connection_limit { Weight::Progress } else { Weight::Warning };
                self.reporter.say(weight, "warning", fields, line);
            }
            pause(outage.next_pause(&failure, tried).min(left)).await?;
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
        if self.waits_through_outages {
            return failure.is_outage || outage.may_be_demotion(failure);
        }
        // A plain run has no limit, so it has to report a store that is gone for good.
        !self.target.is_timeout_given && self.reached_at().is_some() && outage.is_outlasted(failure)
    }

    /// The store has refused or granted the name.
    pub(crate) fn note_response(&self) {
        *self.reached_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    fn reached_at(&self) -> Option<Instant> {
        *self.reached_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
