//! How commands wait through an outage of their store. [`Retry`] decides what is repeated, and when.

use std::time::Duration;

use leasehold::backend::{Clock, Retry, SystemClock};
use leasehold::{LeaseClient, PendingWrite};
use serde_json::json;

use crate::output::exit::Failure;
use crate::output::report::{Reporter, Weight};

/// How long a command that has no limit of its own outlasts an outage. A stock failover takes up to 40 s.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(300);
/// After this time, a wait for a write says what it is waiting for.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// Repeats `call`, which only reads or is idempotent, after a passing error and within the operation `timeout`.
pub(crate) async fn briefly<T>(
    timeout: Duration,
    call: impl AsyncFn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    // A scan may have made progress for most of its time.
    retrying(Retry::of_try(timeout), timeout / 2, call, |_, _| Ok(())).await
}

/// Repeats `call` for as long as `retry` says, and counts at most `counted_max` of a failed call as part of the outage.
/// `before_pause` gets the failure and whether it is the first, and can end the retries.
pub(crate) async fn retrying<T>(
    mut retry: Retry,
    counted_max: Duration,
    call: impl AsyncFn() -> Result<T, Failure>,
    before_pause: impl Fn(&Failure, bool) -> Result<(), Failure>,
) -> Result<T, Failure> {
    loop {
        let tried = SystemClock.now();
        let failure = match call().await {
            Err(failure) => failure,
            result => return result,
        };
        let (now, is_first) = (SystemClock.now(), retry.failing_since().is_none());
        let Some(next) = retry.next(failure.setback, tried.max(now.before(counted_max)), now) else {
            return Err(failure);
        };
        before_pause(&failure, is_first)?;
        tokio::time::sleep(next.since(now)).await;
    }
}

/// The records and releases that are pending. An exit waits for no others.
pub(crate) fn awaited(client: &LeaseClient) -> impl Iterator<Item = PendingWrite> {
    client.pending_writes().into_iter().filter(|write| write.kind.delays_exit())
}

/// The output of `waiting`. If that takes a while, it says which write it is waiting for.
pub(crate) async fn reporting<F: Future>(client: &LeaseClient, reporter: Reporter, waiting: F) -> F::Output {
    let report = async {
        let write = loop {
            let waited = match awaited(client).next() {
                Some(oldest) if oldest.waited >= REPORT_AFTER => break oldest,
                oldest => oldest.map_or(Duration::ZERO, |write| write.waited),
            };
            tokio::time::sleep(REPORT_AFTER - waited).await;
        };
        let error = write.error.as_ref().map(ToString::to_string);
        let fields = json!({ "lease": write.name.as_str(), "write": write.kind.word(), "error": error });
        reporter.say(Weight::Warning, "pending", fields, format_args!("waiting for {write}"));
        std::future::pending().await
    };
    tokio::select! {
        biased;
        output = waiting => output,
        never = report => never,
    }
}
