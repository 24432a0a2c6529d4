//! A client's connection, from its first use until it is closed.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, Shared, select};
use leasehold::backend::{Retry, Setback};
use leasehold::{BackendContext, CancellationToken, LeaseClient, Registry, StoreUrl, Watchdog};
use pyo3::prelude::*;

use crate::call::{Bell, Call, unwound};
use crate::detached::Detachable;
use crate::failure::{Failure, Fallible, closed, failure, unconnected};
use crate::lease::{self, Granted, Lease, fenced_values};
use crate::options::{self, Job, Options};
use crate::process::{Own, locked};
use crate::signals::Signals;

/// The release of a detached lease is often a new worker's first call, and waits as long as `leasehold release` does.
const RELEASE_OUTAGE_MAX: Duration = Duration::from_secs(60);

/// Concurrent callers share one attempt, and so one timeout.
pub(crate) type Connecting = Shared<BoxFuture<'static, Fallible<LeaseClient>>>;

pub(crate) struct Connection {
    url: StoreUrl,
    context: BackendContext,
    attempt: Mutex<Option<Connecting>>,
    closed: CancellationToken,
}

impl Connection {
    pub(crate) fn new(url: StoreUrl) -> Fallible<Self> {
        let context = Watchdog::global().map_err(failure)?.context();
        Ok(Connection { url, context, attempt: Mutex::default(), closed: CancellationToken::new() })
    }

    /// The client, if it has connected.
    pub(crate) fn peek(&self) -> Option<LeaseClient> {
        locked(&self.attempt).as_ref()?.peek()?.clone().ok()
    }

    /// Refuses further calls, and returns what is left to shut down.
    pub(crate) fn close(&self) -> Option<Connecting> {
        self.closed.cancel();
        locked(&self.attempt).take()
    }

    fn connecting(&self) -> Fallible<Connecting> {
        let mut attempt = locked(&self.attempt);
        if let Some(usable) = attempt.as_ref().filter(|it| !matches!(it.peek(), Some(Err(_)))) {
            return Ok(usable.clone());
        }
        if self.closed.is_cancelled() {
            return Err(closed());
        }
        let (url, watchdog) = (self.url.clone(), Watchdog::global().map_err(failure)?);
        let connect = async move {
            let client = Registry::default().connect_client(url.clone(), &watchdog).await;
            client.map_err(|e| {
                Failure::of_kind(e.kind(), format!("{:.200}: {}", url.to_string(), unconnected(&e)))
            })
        };
        let connecting = unwound(connect).boxed().shared();
        // It also ends if all its callers are cancelled, so the next one does not inherit an expired timeout.
        self.context.io().spawn(connecting.clone());
        Ok(attempt.insert(connecting).clone())
    }

    /// Connects through an outage of up to `limit`. Also returns the time that the failed attempts took.
    async fn connected_within(&self, limit: Duration) -> Fallible<(LeaseClient, Duration)> {
        let (began, mut waited) = (self.context.now(), Duration::ZERO);
        let mut retry = Retry::of_connection(limit);
        loop {
            let tried = self.context.now();
            match self.connecting()?.await {
                Err(Failure::Unavailable(cause)) => {
                    let next = retry.next(Setback::Outage, tried, self.context.now());
                    let Some(next) = next else { return Err(Failure::Unavailable(cause)) };
                    if waited.is_zero() {
                        tracing::warn!(target: "leasehold::python", "waiting for a connection: {cause}");
                    }
                    self.context.sleep_until(next.min(began + limit)).await;
                    waited = self.context.now().since(began);
                }
                connected => return Ok((connected?, waited)),
            }
        }
    }

    /// Unlike a lock, a candidate also waits for a store that is down at the start: nobody else would call it again.
    async fn campaign(&self, options: &Options) -> Fallible<Granted> {
        let limit = options.wait.min(options.outage_limit.unwrap_or(Duration::MAX));
        let (client, waited) = self.connected_within(limit).await?;
        // The library recognises a wait without a limit by its exact value.
        let left =
            if options.wait == Duration::MAX { Duration::MAX } else { options.wait.saturating_sub(waited) };
        Ok(Granted { lease: options.election(&client).wait(left).campaign().await?, job: None, client })
    }

    async fn acquire(&self, options: &Options, job: Option<Job>) -> Fallible<Granted> {
        let client = self.connecting()?.await?;
        let job = job.map(|job| job.0(options.lock(&client)));
        let lease = match &job {
            Some(job) => job.acquire().await?.ok_or(Failure::Done(String::new()))?,
            None => options.lock(&client).acquire().await?,
        };
        Ok(Granted { lease, job, client })
    }
}

/// The calls of a client. Once that is closed they fail, so a caller that keeps its session never reconnects.
#[pyclass(frozen, module = "leasehold_lock._native")]
pub(crate) struct Session(pub(crate) Own<Arc<Connection>>);

impl Session {
    fn call<T, F>(&self, bell: &Bell, work: impl FnOnce(LeaseClient) -> F + Send + 'static) -> Fallible<Call>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        F: Future<Output = Fallible<T>> + Send,
    {
        let connection = self.0.get()?;
        let connecting = connection.connecting()?;
        Call::start(&connection.context, bell, async move { work(connecting.await?).await })
    }
}

#[pymethods]
impl Session {
    /// Results in a lease. The caller runs under the `enclosing` leases.
    fn acquire(
        &self,
        options: &Options,
        job: Option<&Job>,
        enclosing: Vec<PyRef<'_, Lease>>,
        bell: &Bell,
    ) -> Fallible<Call> {
        let (connection, options, job) = (Arc::clone(self.0.get()?), options.clone(), job.cloned());
        let signals = Signals::from_now();
        let acquire = async move {
            let closing = options.is_election.then(|| connection.closed.clone());
            let granted = match &closing {
                None => connection.acquire(&options, job).await?,
                Some(closing) => {
                    match select(pin!(closing.cancelled()), connection.campaign(&options).boxed()).await {
                        Either::Left(_) => return Err(closed()),
                        Either::Right((elected, _)) => elected?,
                    }
                }
            };
            Ok(Lease::new(granted, &options, connection.context.clone(), closing, signals))
        };
        let call = Call::start(
            &self.0.get()?.context,
            bell,
            lease::under(lease::slots(&enclosing), Box::pin(acquire)),
        );
        // Its system calls overlap with the request.
        Signals::watch();
        call
    }

    /// Results in a grant that is released unless it is detached.
    fn acquire_detached(
        &self,
        options: &Options,
        duration: &Bound<'_, PyAny>,
        enclosing: Vec<PyRef<'_, Lease>>,
        bell: &Bell,
    ) -> Fallible<Call> {
        let (duration, options) = (options::duration(duration, "duration")?, options.clone());
        let enclosing = lease::slots(&enclosing);
        self.call(bell, move |client| async move {
            let lock = options.lock(&client);
            let acquire = Box::pin(lock.acquire_detachable(duration, |_| {}));
            Ok(Detachable::new(lease::under(enclosing, acquire).await?))
        })
    }

    fn check_detached(
        &self,
        name: &Bound<'_, PyAny>,
        token: &Bound<'_, PyAny>,
        bell: &Bell,
    ) -> Fallible<Call> {
        let (name, token) = (options::name(name)?, options::token(token)?);
        self.call(bell, move |client| async move {
            Ok(client.check_detached(name.as_str(), token).await.map(drop)?)
        })
    }

    fn release_detached(
        &self,
        name: &Bound<'_, PyAny>,
        token: &Bound<'_, PyAny>,
        bell: &Bell,
    ) -> Fallible<Call> {
        let (name, token) = (options::name(name)?, options::token(token)?);
        let connection = Arc::clone(self.0.get()?);
        Call::start(&self.0.get()?.context, bell, async move {
            let (client, _) = connection.connected_within(RELEASE_OUTAGE_MAX).await?;
            Ok(client.release_detached(name.as_str(), token).await?)
        })
    }

    /// Results in whether the name or any of its permits is taken.
    fn locked(&self, options: &Options, bell: &Bell) -> Fallible<Call> {
        let name = options.name.clone();
        self.call(bell, move |client| async move {
            let seen = client.holders(&name).await?;
            Ok(!seen.holders.is_empty() || seen.kept().next().is_some())
        })
    }

    /// Results in each waiter's mode, label, host, pid and seconds waited, or `None` if the store cannot know them.
    fn waiters(&self, options: &Options, bell: &Bell) -> Fallible<Call> {
        let name = options.name.clone();
        self.call(bell, move |client| async move {
            let fields = |it: leasehold::WaiterView| {
                (it.mode.word(), it.label, it.host, it.pid, it.waited.map(|waited| waited.as_secs_f64()))
            };
            Ok(client.waiters(&name).await?.map(|all| all.into_iter().map(fields).collect::<Vec<_>>()))
        })
    }

    /// Results in the leader's label and token, or `None`.
    fn leader(&self, options: &Options, bell: &Bell) -> Fallible<Call> {
        let options = options.clone();
        self.call(bell, move |client| async move {
            let leader = options.election(&client).leader().await?;
            Ok(leader.map(|leader| (leader.info.label().to_owned(), leader.token.get())))
        })
    }

    /// Results in the bytes of a fenced value, or `None`.
    fn get(&self, name: &Bound<'_, PyAny>, key: &Bound<'_, PyAny>, bell: &Bell) -> Fallible<Call> {
        let (name, key) = (options::name(name)?, options::text(key, "a value's key")?);
        self.call(bell, move |client| async move {
            Ok(fenced_values(&client)?.get(&name, &key).await?.map(|found| found.value))
        })
    }
}
