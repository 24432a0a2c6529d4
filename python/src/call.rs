//! Runs a future on the I/O thread, and signals its end through a socket.

use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use leasehold::BackendContext;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use tokio::sync::oneshot;

use crate::failure::{Failure, Fallible};
use crate::process::{Own, locked};

const SPIN: Duration = Duration::from_micros(300);

/// A result, which the Python thread converts.
type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// A socket that becomes readable when a call ends.
#[pyclass(frozen, module = "leasehold_lock._native")]
pub(crate) struct Bell(Own<Arc<Sockets>>);

struct Sockets {
    reader: UnixStream,
    writer: UnixStream,
    ended: Mutex<Vec<u64>>,
}

impl Sockets {
    fn ring(&self, id: u64) {
        let mut ended = locked(&self.ended);
        let is_first = ended.is_empty();
        ended.push(id);
        drop(ended);
        if is_first {
            // A full socket is already readable.
            let _ = (&self.writer).write(&[0]);
        }
    }
}

#[pymethods]
impl Bell {
    #[new]
    fn new() -> Fallible<Self> {
        let opened = UnixStream::pair().and_then(|(reader, writer)| {
            reader.set_nonblocking(true).and(writer.set_nonblocking(true))?;
            Ok(Bell(Own::new(Arc::new(Sockets { reader, writer, ended: Mutex::default() }))))
        });
        opened.map_err(|error| Failure::Other(format!("cannot open a socket ({error}): raise `ulimit -n`")))
    }

    fn is_inherited(&self) -> bool {
        self.0.is_inherited()
    }

    fn fileno(&self) -> Fallible<RawFd> {
        Ok(self.0.get()?.reader.as_raw_fd())
    }

    /// The IDs of the calls that have ended since the last time.
    fn take(&self) -> Fallible<Vec<u64>> {
        let sockets = self.0.get()?;
        // Reading comes first, so a call that ends in between leaves a spare byte and is not missed.
        let _ = (&sockets.reader).read(&mut [0; 64]);
        Ok(std::mem::take(&mut *locked(&sockets.ended)))
    }
}

/// A future on the I/O thread, which is dropped with the receiver of its outcome.
#[pyclass(frozen, module = "leasehold_lock._native")]
pub(crate) struct Call {
    #[pyo3(get)]
    id: u64,
    outcome: Own<Mutex<Option<oneshot::Receiver<Outcome>>>>,
}

pub(crate) async fn unwound<T>(future: impl Future<Output = Fallible<T>> + Send) -> Fallible<T> {
    let message = "leasehold failed internally, and the call's effect is unknown: report this as a bug";
    AssertUnwindSafe(future).catch_unwind().await.unwrap_or_else(|_| Err(Failure::Other(message.into())))
}

impl Call {
    pub(crate) fn start<T>(
        context: &BackendContext,
        bell: &Bell,
        future: impl Future<Output = Fallible<T>> + Send + 'static,
    ) -> Fallible<Self>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let (id, sockets) = (NEXT.fetch_add(1, Ordering::Relaxed), Arc::clone(bell.0.get()?));
        let (mut sender, receiver) = oneshot::channel::<Outcome>();
        // Boxed, because spawning copies a future several times and an acquire is large.
        let future = Box::pin(unwound(future));
        context.io().spawn(async move {
            let Either::Right((result, _)) = select(pin!(sender.closed()), future).await else { return };
            if sender.send(Box::new(move |py| result?.into_py_any(py))).is_ok() {
                sockets.ring(id);
            }
        });
        Ok(Call { id, outcome: Own::new(Mutex::new(Some(receiver))) })
    }
}

#[pymethods]
impl Call {
    /// Gives a near store a moment to respond, because waking a sleeping thread takes about as long. After a few misses
    /// in a row, calls rarely spin, so a distant store or a busy machine costs almost nothing.
    fn spin(&self) -> Fallible<()> {
        static SINCE_HIT: AtomicU64 = AtomicU64::new(0);
        let (misses, began) = (SINCE_HIT.fetch_add(1, Ordering::Relaxed), Instant::now());
        while (misses < 4 || misses.is_multiple_of(32)) && began.elapsed() < SPIN {
            if locked(self.outcome.get()?).as_ref().is_none_or(|outcome| !outcome.is_empty()) {
                SINCE_HIT.store(0, Ordering::Relaxed);
                break;
            }
            std::thread::yield_now();
        }
        Ok(())
    }

    /// Returns or raises the result, once the bell has reported this call.
    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let outcome = locked(self.outcome.get()?).take().and_then(|mut receiver| receiver.try_recv().ok());
        outcome.ok_or_else(|| Failure::Other("the call has no result".into()))?(py)
    }

    /// Drops the future or its result, which releases a lease in the background.
    fn cancel(&self) {
        drop(self.outcome.get().map(|outcome| locked(outcome).take()));
    }
}
