//! How commands wait out a [recovery delay](leasehold::BackendError::recovers_in).
//!
//! Neither `-n` nor `-w` ends this wait. Every host meets the same delay, so a job that gave up would run nowhere.

use std::time::Duration;

use leasehold::backend::{Clock, Setback, SystemClock};
use leasehold::{BootTime, LeaseName, Settings};
use serde_json::json;

use crate::output::exit::Failure;
use crate::output::report::Reporter;
use crate::output::show::millis;

/// A delay that ends this much later than the last one is another delay, and is reported too.
const SAME_DELAY_WITHIN: Duration = Duration::from_secs(2);

/// Repeats `call` while it fails for a recovery delay, and says why once. A call that can wait needs
/// [`Settings::reporting_recovery`].
pub(crate) async fn outwait<T, E: Clone + Into<Failure>>(
    call: impl AsyncFn() -> Result<T, E>,
) -> Result<T, E> {
    let sleep = async |pause| {
        tokio::time::sleep(pause).await;
        Ok(())
    };
    outwait_pausing(Reporter::new(false, false, false), None, call, sleep).await
}

/// As [`outwait`], for a command that reports events about `name`, and has its own way to `pause`.
pub(crate) async fn outwait_pausing<T, E: Clone + Into<Failure>>(
    reporter: Reporter,
    name: Option<&LeaseName>,
    call: impl AsyncFn() -> Result<T, E>,
    pause: impl AsyncFn(Duration) -> Result<(), E>,
) -> Result<T, E> {
    let mut last_end: Option<BootTime> = None;
    loop {
        let error = match call().await {
            Err(error) => error,
            result => return result,
        };
        let failure: Failure = error.clone().into();
        let Setback::Recovery(left) = failure.setback else { return Err(error) };
        let end = SystemClock.now() + left;
        if last_end.replace(end).is_none_or(|last| end.since(last) > SAME_DELAY_WITHIN) {
            let (lease, message) = (name.map(LeaseName::as_str), failure.message);
            let fields = json!({ "lease": lease, "remaining_ms": millis(left), "message": message });
            reporter.warn(
                "recovery_delay",
                fields,
                format_args!("waiting for the recovery delay: {message}"),
            );
        }
        // A long delay can end early: a migration asks for the time that a name has left, which shrinks.
        pause(left.min(Settings::TTL)).await?;
    }
}
