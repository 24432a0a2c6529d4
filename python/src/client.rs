//! A store's URL, and this process's current connection to it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::{ConnectError, Registry, StoreUrl, Watchdog};
use pyo3::prelude::*;

use crate::call::{Bell, Call};
use crate::failure::{Failure, Fallible, failure, unconnected};
use crate::options;
use crate::process::{Own, locked};
use crate::session::{Connection, Session};

/// Connects at its first call, so a process that only forks starts no threads.
#[pyclass(frozen, module = "leasehold_lock._native")]
pub(crate) struct Client {
    url: StoreUrl,
    connection: Own<Mutex<Option<Arc<Connection>>>>,
}

#[pymethods]
impl Client {
    #[new]
    fn new(url: &Bound<'_, PyAny>) -> Fallible<Self> {
        let url = Registry::default().parse(&options::text(url, "a store's URL")?);
        let url = url.map_err(|error| Failure::Config(unconnected(&ConnectError::Url(error))))?;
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

    /// The current session, or a new one.
    fn session(&self) -> Fallible<Session> {
        let mut current = locked(self.connection.get()?);
        let connection = match &mut *current {
            Some(connection) => connection,
            none => none.insert(Arc::new(Connection::new(self.url.clone())?)),
        };
        Ok(Session(Own::new(Arc::clone(connection))))
    }

    /// Whether a record or a release is still being sent.
    fn has_pending_writes(&self) -> bool {
        let connection = self.connection.get().ok().and_then(|connection| locked(connection).clone());
        let client = connection.and_then(|connection| connection.peek());
        client.is_some_and(|client| client.pending_writes().iter().any(|write| write.kind.delays_exit()))
    }

    /// Waits for the pending writes, as long as `timeout` allows. With `and_close`, the next call connects again.
    fn flush(&self, and_close: bool, timeout: Option<&Bound<'_, PyAny>>, bell: &Bell) -> Fallible<Call> {
        let limit = timeout.map_or(Ok(Duration::MAX), |timeout| options::duration(timeout, "timeout"))?;
        let mut connection = locked(self.connection.get()?);
        let used = if and_close { connection.take() } else { connection.clone() };
        // Another thread may have closed it since the caller looked.
        let closing = used.as_ref().filter(|_| and_close).and_then(|used| used.close());
        Call::start(&Watchdog::global().map_err(failure)?.context(), bell, async move {
            let client = match closing {
                Some(connecting) => connecting.await.ok(),
                None => used.and_then(|used| used.peek()),
            };
            let Some(client) = client else { return Ok(()) };
            let began = std::time::Instant::now();
            let left = client.flush(limit).await;
            client.finish_clean_up(limit.saturating_sub(began.elapsed())).await;
            if and_close {
                client.shutdown(Duration::ZERO).await;
            } else if let Some(first) = left.iter().find(|write| write.kind.delays_exit()) {
                let pending = left.iter().filter(|write| write.kind.delays_exit()).count();
                tracing::warn!(target: "leasehold::python", pending, "exiting without {first}");
            }
            Ok(())
        })
    }
}
