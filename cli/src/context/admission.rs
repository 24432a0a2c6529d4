//! Repeats the steps of a command while the server is full, away or in its recovery delay.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold::backend::{Clock, Retry, Setback, SystemClock};
use leasehold::{BootTime, LeaseName, Settings};
use serde_json::json;

use crate::context::connect::Target;
use crate::context::outage::OUTAGE_MAX;
use crate::context::recovery::outwait_pausing;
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
    pub(crate) reached_at: &'a Mutex<Option<BootTime>>,
}

impl Admission<'_> {
    /// Makes the library report a recovery delay at once, and an outage after the operation timeout, so that
    /// [`Admission::repeat`] decides whether the wait continues. Only a timeout that the user gave also shortens the retries of
    /// denied requests.
    pub(crate) fn limit_outages(&self, settings: Settings) -> Settings {
        let settings = settings.outage_limit(self.target.op_timeout).reporting_recovery();
        let is_strict = self.target.is_timeout_given && !self.waits_through_outages;
        if is_strict { settings } else { settings.outlasting_denials() }
    }

    /// Repeats `step` with backoff while waiting can help. `waited` is the part of the wait that such tries have used.
    #[allow(clippy::future_not_send)] // Send whenever its arguments are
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
    #[allow(clippy::future_not_send)] // Send whenever its arguments are
    pub(crate) async fn repeat_pausing<T>(
        &self,
        waited: &mut Duration,
        step: impl AsyncFn(Duration) -> Result<T, Failure>,
        pause: impl AsyncFn(Duration) -> Result<(), Failure>,
    ) -> Result<T, Failure> {
        let before = *waited;
        let (began, waited) = (Mutex::new(SystemClock.now()), Mutex::new(waited));
        let used = || before + SystemClock.now().since(*locked(&began));
        // A recovery delay uses none of the wait: all hosts start together after it, and have to wait for each other.
        let delayed = async |time: Duration| {
            self.note_response();
            **locked(&waited) = used();
            let paused_at = SystemClock.now();
            pause(time).await?;
            let mut began = locked(&began);
            *began = *began + SystemClock.now().since(paused_at);
            Ok(())
        };
        let mut retry = Retry::of_connection(Duration::MAX);
        loop {
            let tried = SystemClock.now();
            let step = async || {
                let waited = **locked(&waited);
                step(waited).await
            };
            let result = outwait_pausing(self.reporter, Some(self.name), step, &delayed).await;
            let now = SystemClock.now();
            let left = self.wait.saturating_sub(used());
            let failure = match result {
                Err(failure) if !left.is_zero() => failure,
                result => return result,
            };
            let reached_at = self.reached_at();
            if retry.failing_since().is_some_and(|since| reached_at > Some(since)) {
                retry = Retry::of_connection(Duration::MAX);
            }
            let is_new = retry.failing_since().is_none();
            self.set_limits(&mut retry, failure.setback, tried);
            // A try that was refused may have waited for long before the store failed.
            let sent_at = if reached_at > Some(tried) { now } else { tried };
            let Some(next) = retry.next(failure.setback, sent_at, now) else { return Err(failure) };
            if is_new {
                let fields = json!({ "lease": self.name.as_str(), "message": failure.message });
                let line = format_args!("waiting for a connection: {}", failure.message);
                // A mistyped address must not look like a healthy standby in a service's log.
                let weight =
                    if failure.setback == Setback::Full { Weight::Progress } else { Weight::Warning };
                self.reporter.say(weight, "warning", fields, line);
            }
            pause(next.since(now).min(left)).await?;
            **locked(&waited) = used();
        }
    }

    /// Tells `retry` how long this command outlasts the `setback` of a try that began at `tried`.
    fn set_limits(&self, retry: &mut Retry, setback: Setback, tried: BootTime) {
        let reached_at = self.reached_at();
        retry.outage_limit = match reached_at {
            _ if self.waits_through_outages || setback == Setback::Full => Duration::MAX,
            // A plain run has no limit, so it has to report a store that is gone for good.
            Some(_) if !self.target.is_timeout_given => OUTAGE_MAX,
            _ => Duration::ZERO,
        };
        let is_trusted = match setback {
            Setback::Replica => self.waits_through_outages,
            // After a response to the same try, the library has already waited for the permissions.
            _ => reached_at.is_some_and(|at| at < tried),
        };
        retry.doubt_limit = if is_trusted { Retry::DOUBT_MAX } else { Duration::ZERO };
    }

    /// The store has refused or granted the name.
    pub(crate) fn note_response(&self) {
        *locked(self.reached_at) = Some(SystemClock.now());
    }

    fn reached_at(&self) -> Option<BootTime> {
        *locked(self.reached_at)
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}
