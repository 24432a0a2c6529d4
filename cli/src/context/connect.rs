//! From a chosen store to a client, within the operation timeout.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{
    BackendContext, ConnectError, LeaseBackend, LeaseClient, StoreUrl, Watchdog, is_seconds_by_size,
};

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
    /// Whether `op_timeout` is the user's, and not the default.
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
        with_client(&self.resolve()?, self.op_timeout, work)
    }
}

/// Connects to the store, runs `work` without a time limit, and closes the store.
pub(crate) fn with_client<T>(
    store: &Store,
    op_timeout: Duration,
    work: impl AsyncFnOnce(&LeaseClient, &BackendContext) -> Result<T, Failure>,
) -> Result<T, Failure> {
    block_on(async |watchdog| {
        let client = client(store, watchdog, op_timeout, Patience::None).await?;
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

/// The longest timeout that a store takes.
const GIVEN_MAX: Duration = Duration::from_secs(60);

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
    op_timeout: Duration,
    patience: Patience,
) -> Result<LeaseClient, Failure> {
    let limit = op_timeout.max(given_timeout(store, &["connect_timeout", "connectTimeout", "loginTimeout"]));
    let op_timeout_of_calls = op_timeout.max(given_timeout(store, &["op_timeout"]));
    match backend(store.url_within(op_timeout), watchdog, limit, patience).await {
        Some(Ok(backend)) => Ok(LeaseClient::with_operation_timeout(backend, watchdog, op_timeout_of_calls)),
        // Credentials that have never worked are a mistake, not an outage.
        Some(Err(ConnectError::Backend(e))) => Err(Failure {
            is_outage: e.is_retryable(),
            ..Failure::of_store(&e, format_args!("{}: {e}", store.url))
        }),
        Some(Err(e)) => Err(Failure::new(of_kind(e.kind()), format_args!("{}: {e}", store.url))),
        None => Err(Failure { is_outage: true, ..silent(store, limit) }),
    }
}

/// Connects within `limit`. None if no attempt has ended by then.
pub(crate) async fn backend(
    url: StoreUrl,
    watchdog: &Watchdog,
    limit: Duration,
    patience: Patience,
) -> Option<Result<Arc<dyn LeaseBackend>, ConnectError>> {
    let mut last = None;
    let registry = if only_reads() { &registry().clone().for_reading(warn_absent) } else { registry() };
    let connecting = registry.connect_retrying(url, watchdog, limit, |e| {
        last = Some(e.clone());
        patience == Patience::Retry || !(e.is_refused_connection() || e.is_connection_limit())
    });
    // The last error says more than the silence since.
    watchdog.context().request_timeout(limit, connecting).await.or_else(|| last.map(|e| Err(e.into())))
}

fn warn_absent(url: &StoreUrl) {
    write_line(&format!("leasehold: {url} has not been used as a store yet, and reads as empty"));
}

/// The longest of these timeouts that the URL sets: the program's own limit must not cut it short. The store refuses a
/// bad value.
pub(crate) fn given_timeout(store: &Store, names: &[&str]) -> Duration {
    let is_postgres = store.url.scheme().starts_with("postgres");
    let is_mysql = ["mysql", "mariadb"].iter().any(|scheme| store.url.scheme().starts_with(*scheme));
    let is_seconds = |name: &str, number: u64| {
        name != "op_timeout" && (is_postgres || (is_mysql && is_seconds_by_size(number as f64)))
    };
    let given = store.url.params().iter().filter(|(name, _)| {
        // Go's name for it.
        names.contains(&if is_mysql && name == "timeout" { "connectTimeout" } else { name.as_str() })
    });
    let times = given.filter_map(|(name, value)| match value.parse() {
        // Zero is no limit, as in libpq. Under another client's name, it leaves MySQL's default.
        Ok(0) if is_seconds(name, 0) && (is_postgres || name == "connect_timeout") => Some(GIVEN_MAX),
        Ok(seconds) if is_seconds(name, seconds) => Some(Duration::from_secs(seconds)),
        Ok(ms) => Some(Duration::from_millis(ms)),
        Err(_) => crate::output::duration::parse(value).ok(),
    });
    times.max().unwrap_or_default().min(GIVEN_MAX)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_in_the_url_is_read_as_its_store_reads_it() {
        for (scheme, query, ms) in [
            ("postgres", "connect_timeout=10", 10_000),
            ("postgresql", "connectTimeout=10&loginTimeout=20", 20_000),
            ("postgres", "connect_timeout=250ms", 250),
            ("postgres", "connect_timeout=0", 60_000),
            ("postgres", "connect_timeout=100", 60_000),
            ("postgres", "op_timeout=250", 250),
            ("mysql", "connect_timeout=10", 10_000),
            ("mysql", "connect_timeout=99", 60_000),
            ("mysql", "connect_timeout=100", 100),
            ("mysql", "connect_timeout=0", 60_000),
            ("mysql", "connectTimeout=30", 30_000),
            ("mariadb", "connectTimeout=30000", 30_000),
            ("mysql", "connectTimeout=0", 0),
            ("mysql", "timeout=30s", 30_000),
            ("mysql", "op_timeout=50", 50),
            ("redis", "connect_timeout=50", 50),
            ("redis", "connect_timeout=0", 0),
            ("redis", "connect_timeout=2m", 60_000),
            ("redis", "connect_timeout=soon", 0),
            ("redis", "timeout=30s", 0),
        ] {
            let text = format!("{scheme}://h/0?{query}");
            let store = Store { url: text.parse().expect("legal"), text, name: None, from_variable: false };
            let names = ["connect_timeout", "connectTimeout", "loginTimeout", "op_timeout"];
            assert_eq!(given_timeout(&store, &names), Duration::from_millis(ms), "{}", store.text);
        }
    }
}
