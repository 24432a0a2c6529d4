//! From a chosen store to a client, within the operation timeout.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::backend::{Setback, StoreTimeouts};
use leasehold::{BackendContext, BootTime, ConnectError, LeaseClient, StoreUrl, Watchdog};

use crate::context::config::{Store, Surroundings, only_reads};
use crate::context::registry::registry;
use crate::output::exit::{Exit, Failure, of_kind};
use crate::output::report::write_line;

/// The runtime of the program's own calls; renewals have the watchdog's.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    leasehold::current_thread_runtime()
        .map_err(|e| Failure::new(Exit::Internal, format_args!("cannot start the async runtime ({e}): nothing was started. File descriptors or threads may be \
             exhausted (ulimit -n, ulimit -u)")))
}

/// Runs `work` with a new runtime and watchdog. A call that still hangs in a store afterwards does not delay the exit.
pub(crate) fn block_on<T>(work: impl AsyncFnOnce(&Watchdog) -> Result<T, Failure>) -> Result<T, Failure> {
    let runtime = runtime()?;
    let result = runtime.block_on(async { work(&watchdog()?).await });
    runtime.shutdown_background();
    result
}

pub(crate) fn watchdog() -> Result<Watchdog, Failure> {
    Watchdog::start().map_err(|e| Failure::new(Exit::Internal, e))
}

/// The global options that select a store and limit the calls to it.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) store: Option<&'a str>,
    pub(crate) op_timeout: Duration,
    /// Whether `op_timeout` is the user's, and so an upper bound. The default restarts with each answer, and yields to
    /// the store's own timeouts.
    pub(crate) is_timeout_given: bool,
}

impl Target<'_> {
    /// The store that the flag, the environment or the configuration selects.
    pub(crate) fn resolve(self) -> Result<Store, Failure> {
        Surroundings::of_process().store(self.store)
    }

    /// [`with_client`] for the selected store.
    pub(crate) fn session<T>(
        self,
        work: impl AsyncFnOnce(&LeaseClient, &BackendContext) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        with_client(&self.resolve()?, self, work)
    }
}

/// Connects to the store, runs `work` without a time limit, and closes the store.
pub(crate) fn with_client<T>(
    store: &Store,
    target: Target<'_>,
    work: impl AsyncFnOnce(&LeaseClient, &BackendContext) -> Result<T, Failure>,
) -> Result<T, Failure> {
    block_on(async |watchdog| {
        let client = client(store, watchdog, target, Patience::None).await?;
        let answer = work(&client, &watchdog.context()).await;
        finish(&client, watchdog, CLEAN_UP_LIMIT).await;
        answer
    })
}

/// How long a command other than `run` waits for clean-ups at its end.
pub(crate) const CLEAN_UP_LIMIT: Duration = Duration::from_millis(500);
/// Time for closing after cleanups have used up theirs. PostgreSQL then ends server processes that still wait for a standby.
const CLOSE_LIMIT: Duration = Duration::from_millis(700);

/// Lets clean-ups end for `limit` at most, and closes the store: one that hangs holds nobody. Whether every clean-up has
/// ended: else the store may hold what nobody here knows of, until its ttl is over.
pub(crate) async fn finish(client: &LeaseClient, watchdog: &Watchdog, limit: Duration) -> bool {
    let context = watchdog.context();
    let until = context.now() + limit;
    let left = context.timeout(limit + CLOSE_LIMIT, client.shutdown(limit)).await;
    // Closing cuts off the cleanups that are left, so a later end proves nothing.
    left == Some(0) && context.now() < until
}

/// What to do when nothing listens at the store's address, or the server is full. Timeouts and failed name look-ups are
/// always retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Tell it at once.
    None,
    /// Ask again until the operation timeout is over: for who is going to wait anyway, beside a store that is just
    /// being restarted.
    Retry,
}

/// Connects to the store.
pub(crate) async fn client(
    store: &Store,
    watchdog: &Watchdog,
    target: Target<'_>,
    patience: Patience,
) -> Result<LeaseClient, Failure> {
    client_within(store, watchdog, target, patience, Duration::ZERO).await
}

/// As [`client`], for a command that has `wait` left. A store that keeps answering may take that long despite `--op-timeout`.
pub(crate) async fn client_within(
    store: &Store,
    watchdog: &Watchdog,
    target: Target<'_>,
    patience: Patience,
    wait: Duration,
) -> Result<LeaseClient, Failure> {
    client_reporting(store, watchdog, target, patience, wait, &Arc::default()).await
}

/// As [`client_within`], and notes in `reported` what the connection has shown.
pub(crate) async fn client_reporting(
    store: &Store,
    watchdog: &Watchdog,
    target: Target<'_>,
    patience: Patience,
    wait: Duration,
    reported: &Arc<StoreTimeouts>,
) -> Result<LeaseClient, Failure> {
    match open(store, watchdog, target, patience, wait, reported).await {
        Ok(Ok(client)) => Ok(client),
        Ok(Err(ConnectError::Backend(e))) => Err(Failure {
            setback: Setback::of_first_connection(&e),
            ..Failure::of_store(&e, format_args!("{}: {e}", store.url))
        }),
        Ok(Err(e)) => Err(Failure::new(of_kind(e.kind()), format_args!("{}: {e}", store.url))),
        Err(limit) => Err(Failure { setback: Setback::Outage, ..silent(store, limit) }),
    }
}

/// As [`client`], with the store's own error. The outer error is the timeout within which no attempt has ended.
pub(crate) async fn open(
    store: &Store,
    watchdog: &Watchdog,
    target: Target<'_>,
    patience: Patience,
    wait: Duration,
    reported: &Arc<StoreTimeouts>,
) -> Result<Result<LeaseClient, ConnectError>, Duration> {
    let Target { op_timeout, is_timeout_given: is_given, .. } = target;
    let mut last = None;
    let registry = registry().clone().reporting_to(Arc::clone(reported));
    let registry = if only_reads() { registry.for_reading(warn_absent) } else { registry };
    let limit = || if is_given { op_timeout } else { op_timeout.max(reported.connect()) };
    let context = watchdog.context();
    let began = context.now();
    let connecting =
        Box::pin(registry.connect_retrying(store.url_within(op_timeout), watchdog, Duration::MAX, |e| {
            last = Some(e.clone());
            let is_final =
                patience == Patience::None && (e.is_refused_connection() || e.is_connection_limit());
            !is_final && context.now() < began + limit()
        }));
    let connecting = until_silent(&context, limit, connecting);
    let connected = match is_given {
        true => context.timeout(op_timeout.max(wait), connecting).await.flatten(),
        false => connecting.await,
    };
    // The last error says more than the silence since.
    let connected = connected.or_else(|| last.map(|e| Err(e.into()))).ok_or_else(limit)?;
    Ok(connected.map(|backend| match is_given {
        true => LeaseClient::with_operation_timeout(backend, watchdog, op_timeout),
        false => LeaseClient::with_default_timeout(backend, watchdog, op_timeout.max(reported.request())),
    }))
}

/// As [`BackendContext::request_timeout`], with a limit that the store can raise while it connects.
#[allow(clippy::future_not_send)] // Send whenever its arguments are
async fn until_silent<F: Future>(
    context: &BackendContext,
    limit: impl Fn() -> Duration,
    connecting: F,
) -> Option<F::Output> {
    let heard_ns = AtomicU64::new(context.now().as_nanos());
    let hear = |at: BootTime| _ = heard_ns.fetch_max(at.as_nanos(), Ordering::Relaxed);
    let end = || BootTime::from_nanos(heard_ns.load(Ordering::Relaxed)) + limit();
    let mut connecting = pin!(context.relay_restarts(connecting, hear));
    loop {
        let until = end();
        let output = context.timeout_at(until, &mut connecting).await;
        if output.is_some() || end() <= until {
            return output;
        }
    }
}

fn warn_absent(url: &StoreUrl) {
    write_line(&format!("leasehold: {url} has not been used as a store yet, and reads as empty"));
}

fn silent(store: &Store, op_timeout: Duration) -> Failure {
    let after = crate::output::duration::show(op_timeout);
    Failure::new(
        Exit::Unavailable,
        format_args!(
            "{} did not respond within {after}: no lease request was sent. --op-timeout allows longer",
            store.url
        ),
    )
}
