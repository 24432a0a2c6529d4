//! One process's connection to a store.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use leasehold::{
    BackendContext, FencedStore, LeaseClient, PendingWrite, Registry, StoreUrl, Watchdog, WriteKind,
};
use pyo3::prelude::*;

use crate::call::{Bell, Call, unwound};
use crate::failure::{Failure, Fallible, failure};
use crate::lease::{self, Granted, Lease};
use crate::options::{self, Job, Options};
use crate::process::{Own, locked};

/// Concurrent callers share one attempt, and so one timeout.
type Connecting = Shared<BoxFuture<'static, Fallible<LeaseClient>>>;

/// Connects at its first call, so a process that only forks starts no threads.
#[pyclass(frozen, module = "leasehold_lock._native")]
pub(crate) struct Client {
    url: StoreUrl,
    connection: Own<Mutex<Option<(BackendContext, Connecting)>>>,
}

impl Client {
    fn connection(&self) -> Fallible<(BackendContext, Connecting)> {
        let mut connection = locked(self.connection.get()?);
        let has_failed = |(_, client): &&(_, Connecting)| matches!(client.peek(), Some(Err(_)));
        if let Some(usable) = connection.as_ref().filter(|it| !has_failed(it)) {
            return Ok(usable.clone());
        }
        let (url, watchdog) = (self.url.clone(), Watchdog::global().map_err(failure)?);
        let context = watchdog.context();
        let connect = async move {
            let backend = Registry::default().connect_url(url.clone(), &watchdog).await;
            let backend =
                backend.map_err(|e| Failure::of_kind(e.kind(), format!("{:.200}: {e}", url.to_string())))?;
            Ok(LeaseClient::with_backend(backend, &watchdog))
        };
        let connecting = unwound(connect).boxed().shared();
        // It also ends if all its callers are cancelled, so the next one does not inherit an expired timeout.
        context.io().spawn(connecting.clone());
        Ok(connection.insert((context, connecting)).clone())
    }
}

#[pymethods]
impl Client {
    #[new]
    fn new(url: &Bound<'_, PyAny>) -> Fallible<Self> {
        let url = Registry::default().parse(&options::text(url, "a store's URL")?);
        let url = url.map_err(|error| Failure::Config(error.to_string()))?;
        Ok(Client { url, connection: Own::new(Mutex::default()) })
    }

    fn is_inherited(&self) -> bool {
        self.connection.is_inherited()
    }

    /// Whether this process has begun to connect.
    fn is_used(&self) -> bool {
        self.connection.get().is_ok_and(|connection| locked(connection).is_some())
    }

    /// The URL without its secrets.
    fn __str__(&self) -> String {
        self.url.to_string()
    }

    /// Results in a lease. The caller runs under the `enclosing` leases.
    fn acquire(
        &self,
        options: &Options,
        job: Option<&Job>,
        enclosing: Vec<PyRef<'_, Lease>>,
        bell: &Bell,
    ) -> Fallible<Call> {
        let (context, connecting) = self.connection()?;
        let (options, job, own) = (options.clone(), job.cloned(), context.clone());
        let enclosing = enclosing.iter().filter_map(|lease| lease.slot()).collect();
        let acquire = async move {
            let client = connecting.await?;
            let job = job.map(|job| job.0(options.lock(&client)));
            let lease = match &job {
                Some(job) => job.acquire().await?.ok_or(Failure::Done(String::new()))?,
                None if options.is_election => options.election(&client).campaign().await?,
                None => options.lock(&client).acquire().await?,
            };
            Ok(Lease::new(Granted { lease, job, client }, &options, own))
        };
        Call::start(&context, bell, lease::under(enclosing, Box::pin(acquire)))
    }

    /// Results in the leader's label and token, or `None`.
    fn leader(&self, options: &Options, bell: &Bell) -> Fallible<Call> {
        let ((context, connecting), options) = (self.connection()?, options.clone());
        Call::start(&context, bell, async move {
            let leader = options.election(&connecting.await?).leader().await?;
            Ok(leader.map(|leader| (leader.info.label().to_owned(), leader.token.get())))
        })
    }

    /// Results in the bytes of a fenced value, or `None`.
    fn get(&self, name: &Bound<'_, PyAny>, key: &Bound<'_, PyAny>, bell: &Bell) -> Fallible<Call> {
        let (name, key) = (options::name(name)?, options::text(key, "a value's key")?);
        let (context, connecting) = self.connection()?;
        Call::start(&context, bell, async move {
            Ok(fenced_values(&connecting.await?)?.get(&name, &key).await?.map(|found| found.value))
        })
    }

    /// Whether a record or a release is still being sent.
    fn has_pending_writes(&self) -> bool {
        let connection = self.connection.get().ok().and_then(|connection| locked(connection).clone());
        let client = connection.and_then(|(_, connecting)| connecting.peek()?.clone().ok());
        client.is_some_and(|client| client.pending_writes().iter().any(is_awaited))
    }

    /// Waits for the pending writes, as long as `timeout` allows. With `and_close`, the next call connects again.
    fn flush(&self, and_close: bool, timeout: Option<&Bound<'_, PyAny>>, bell: &Bell) -> Fallible<Call> {
        let limit = timeout.map_or(Ok(Duration::MAX), |timeout| options::duration(timeout, "timeout"))?;
        let mut connection = locked(self.connection.get()?);
        let used = if and_close { connection.take() } else { connection.clone() };
        // Another thread may have closed it since the caller looked.
        let connecting = used.map(|(_, connecting)| connecting);
        Call::start(&Watchdog::global().map_err(failure)?.context(), bell, async move {
            let client = match connecting {
                Some(connecting) if and_close => connecting.await.ok(),
                connecting => connecting.and_then(|connecting| connecting.peek()?.clone().ok()),
            };
            let Some(client) = client else { return Ok(()) };
            let left = client.flush(limit).await;
            if and_close {
                client.shutdown(Duration::ZERO).await;
            } else if let Some(first) = left.iter().find(|write| is_awaited(write)) {
                let pending = left.iter().filter(|write| is_awaited(write)).count();
                tracing::warn!(target: "leasehold::python", pending, "exiting without {first}");
            }
            Ok(())
        })
    }
}

fn is_awaited(write: &PendingWrite) -> bool {
    matches!(write.kind, WriteKind::Record | WriteKind::Release)
}

pub(crate) fn fenced_values(client: &LeaseClient) -> Fallible<&dyn FencedStore> {
    let missing = || Failure::Config("this store keeps no fenced values: use another store".into());
    client.backend().facets().fenced.ok_or_else(missing)
}
