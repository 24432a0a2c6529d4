//! How long a command may take.

use std::time::Duration;

use leasehold::backend::Setback;
use leasehold::{BackendContext, LeaseClient, LeaseName};

use crate::context::config::Store;
use crate::context::connect::{Target, with_client};
use crate::context::outage::briefly;
use crate::output::duration::show;
use crate::output::exit::{Ending, Exit, Failure};

/// Between two reads that check whether the store still responds.
const PROBE_EVERY: Duration = Duration::from_secs(1);
/// The name that they read.
const PROBED: &str = "leasehold:probe";

/// Runs a command of a few requests, and fails if one takes longer than the operation timeout. An explicit `--op-timeout`
/// limits all of them together.
pub(crate) fn ask_store(
    store: &Store,
    target: Target<'_>,
    work: impl AsyncFnOnce(&LeaseClient, &BackendContext) -> Result<Ending, Failure>,
) -> Result<Ending, Failure> {
    with_client(store, target, async |client, context| {
        in_time(store, target, client, context, work(client, context)).await
    })
}

/// The result of `work`, within the limits of [`ask_store`].
pub(crate) async fn in_time<T>(
    store: &Store,
    target: Target<'_>,
    client: &LeaseClient,
    context: &BackendContext,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let op_timeout = client.operation_timeout();
    let ended = match target.is_timeout_given {
        true => context.timeout(op_timeout, work).await,
        false => context.request_timeout(op_timeout, work).await,
    };
    ended.ok_or_else(|| silent(store, op_timeout))?
}

/// Runs a command that only reads, and prints nothing before its last request. It is repeated after a passing error.
pub(crate) fn read<T>(
    target: Target<'_>,
    work: impl AsyncFn(&LeaseClient) -> Result<T, Failure>,
) -> Result<T, Failure> {
    target.session(async |client, _| briefly(client.operation_timeout(), async || work(client).await).await)
}

/// [`scan_store`] on the selected store.
pub(crate) fn scan(
    target: Target<'_>,
    work: impl AsyncFnOnce(&LeaseClient, &BackendContext) -> Result<Ending, Failure>,
) -> Result<Ending, Failure> {
    scan_store(&target.resolve()?, target, work)
}

/// Runs a command whose number of requests grows with the store, for as long as the store responds. An explicit
/// `--op-timeout` limits the whole command.
pub(crate) fn scan_store(
    store: &Store,
    target @ Target { op_timeout, is_timeout_given, .. }: Target<'_>,
    work: impl AsyncFnOnce(&LeaseClient, &BackendContext) -> Result<Ending, Failure>,
) -> Result<Ending, Failure> {
    with_client(store, target, async |client, context| {
        let work = work(client, context);
        if is_timeout_given {
            return context.timeout(op_timeout, work).await.ok_or_else(|| {
                let mut failure = silent(store, op_timeout);
                failure
                    .message
                    .push_str(", or the command needs longer: an explicit --op-timeout limits all of it");
                failure
            })?;
        }
        let op_timeout = client.operation_timeout();
        tokio::select! {
            biased;
            ended = work => ended,
            () = silence(client, context, op_timeout) => Err(silent(store, op_timeout)),
        }
    })
}

/// Returns when a read has had no response for `op_timeout`. A third party's backend may have no timeouts of its own.
async fn silence(client: &LeaseClient, context: &BackendContext, op_timeout: Duration) {
    let Ok(name) = LeaseName::new(PROBED) else { unreachable!("a legal name") };
    loop {
        context.sleep(PROBE_EVERY).await;
        if context.request_timeout(op_timeout, client.backend().inspect(&name)).await.is_none() {
            return;
        }
    }
}

fn silent(store: &Store, op_timeout: Duration) -> Failure {
    let message = format!("{} did not respond within {}", store.url, show(op_timeout));
    Failure { setback: Setback::Outage, ..Failure::new(Exit::Unavailable, message) }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use leasehold_core::testing::TestStore;
    use leasehold_core::{
        AcquireRequest, Attempt, BackendError, Facets, Inspection, LeaseBackend, Profile, ReleaseRequest,
        Released, RenewAnswer, Renewal, Waiter, async_trait,
    };

    use super::*;

    #[derive(Debug)]
    struct Mute(Profile);

    #[async_trait]
    impl LeaseBackend for Mute {
        fn profile(&self) -> &Profile {
            &self.0
        }

        async fn acquire(&self, _: &AcquireRequest) -> Result<Attempt, BackendError> {
            pending().await
        }

        async fn renew(&self, _: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
            pending().await
        }

        async fn release(&self, _: &ReleaseRequest) -> Result<Released, BackendError> {
            pending().await
        }

        async fn inspect(&self, _: &LeaseName) -> Result<Inspection, BackendError> {
            pending().await
        }

        async fn waiter(&self, _: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
            pending().await
        }

        fn facets(&self) -> Facets<'_> {
            Facets::default()
        }

        async fn close(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_backend_that_does_not_respond_is_found_silent() {
        let store = TestStore::on_tokio_clock();
        let (context, timeout) = (store.watchdog().context(), Duration::from_secs(5));
        let mute = LeaseClient::new(Mute(Profile::new("mute")), store.watchdog());
        for (client, is_silent) in [(mute, true), (store.client(), false)] {
            let found = tokio::time::timeout(timeout * 2, silence(&client, &context, timeout)).await;
            assert_eq!(found.is_ok(), is_silent);
        }
    }
}
