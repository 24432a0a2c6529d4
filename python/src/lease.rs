//! A held lease.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use leasehold::{BackendContext, Fenced, LeaseClient, LeaseState, OncePer};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tokio::sync::watch;

use crate::call::{Bell, Call};
use crate::client::fenced_values;
use crate::failure::{Failure, Fallible, failure};
use crate::options::{self, Options};
use crate::process::{Own, locked};

/// Empty once the lease is released, so that a leftover Python object keeps no connection open.
pub(crate) type Slot = Arc<Mutex<Option<Granted>>>;

pub(crate) struct Granted {
    pub(crate) lease: leasehold::Lease,
    pub(crate) job: Option<OncePer>,
    pub(crate) client: LeaseClient,
}

/// Dropping it releases the lease in the background.
#[pyclass(frozen, module = "leasehold_lock._native")]
pub(crate) struct Lease {
    #[pyo3(get)]
    token: u64,
    is_exclusive: bool,
    held: Own<Held>,
}

struct Held {
    slot: Slot,
    states: watch::Receiver<LeaseState>,
    context: BackendContext,
}

/// Polls `future` in the scope of `leases`, where the library's rules for nested locks apply.
pub(crate) fn under<F: Future + Unpin>(leases: Vec<Slot>, mut future: F) -> impl Future<Output = F::Output> {
    fn call<T>(leases: &[Slot], work: &mut dyn FnMut() -> T) -> T {
        let Some((first, rest)) = leases.split_first() else { return work() };
        match &*locked(first) {
            Some(granted) => granted.lease.in_scope(|| call(rest, work)),
            None => call(rest, work),
        }
    }
    std::future::poll_fn(move |cx| call(&leases, &mut || future.poll_unpin(cx)))
}

fn released() -> Failure {
    Failure::Lost("the lease was released at the end of its block: lock again".into())
}

impl Lease {
    pub(crate) fn new(granted: Granted, options: &Options, context: BackendContext) -> Self {
        let (token, states) = (granted.lease.token().get(), granted.lease.states());
        let held = Held { slot: Arc::new(Mutex::new(Some(granted))), states, context };
        Lease { token, is_exclusive: options.is_exclusive(), held: Own::new(held) }
    }

    pub(crate) fn slot(&self) -> Option<Slot> {
        self.held.get().ok().map(|held| Arc::clone(&held.slot))
    }

    fn with<T>(&self, read: impl FnOnce(&Granted) -> T) -> Fallible<T> {
        locked(&self.held.get()?.slot).as_ref().map(read).ok_or_else(released)
    }
}

#[pymethods]
impl Lease {
    fn is_inherited(&self) -> bool {
        self.held.is_inherited()
    }

    fn check(&self) -> Fallible<()> {
        self.with(|it| it.lease.check())?.map_err(failure)
    }

    fn remaining(&self) -> f64 {
        self.with(|it| it.lease.remaining()).unwrap_or_default().as_secs_f64()
    }

    fn report_progress(&self) {
        let _ = self.with(|it| it.lease.report_progress());
    }

    fn mark_cut_off(&self) {
        let _ = self.with(|it| it.lease.mark_cut_off());
    }

    /// The label of a job's period, and its start and end in milliseconds since the Unix epoch.
    fn period(&self) -> Fallible<Option<(String, u64, u64)>> {
        let period = self.with(|it| it.job.as_ref().map(OncePer::period))?.transpose()?;
        Ok(period.and_then(|period| period.unix_ms.map(|span| (period.label, span.start, span.end))))
    }

    /// Results in whether the lease was lost, when it ends or after `timeout`.
    fn ended(&self, timeout: Option<&Bound<'_, PyAny>>, bell: &Bell) -> Fallible<Call> {
        let limit = timeout.map_or(Ok(Duration::MAX), |timeout| options::duration(timeout, "timeout"))?;
        let held = self.held.get()?;
        let (mut states, context) = (held.states.clone(), held.context.clone());
        Call::start(&held.context, bell, async move {
            let is_lost = async { states.wait_for(LeaseState::is_over).await.is_ok_and(|it| it.is_loss()) };
            Ok(context.timeout(limit, is_lost).await == Some(true))
        })
    }

    fn put(&self, key: &Bound<'_, PyAny>, value: &Bound<'_, PyAny>, bell: &Bell) -> Fallible<Call> {
        let refuse = |message: &str| Failure::Config(format!("{message}; nothing was written"));
        let key = options::text(key, "a value's key")?;
        let value = value.cast::<PyBytes>().map_err(|_| refuse("a value must be bytes"))?.as_bytes();
        leasehold::refuse_fenced("store", &key, value)?;
        if !self.is_exclusive {
            return Err(refuse(
                "only an exclusive lock fences out other writers: remove `shared` or `limit`",
            ));
        }
        if !leasehold::is_users_key(&key) {
            return Err(refuse("leasehold uses this key itself: choose another"));
        }
        self.check()?;
        let (client, name, token) =
            self.with(|it| (it.client.clone(), it.lease.name().clone(), it.lease.token()))?;
        let value = value.to_vec();
        Call::start(&self.held.get()?.context, bell, async move {
            match fenced_values(&client)?.put(&name, &key, &value, token).await? {
                Fenced::Accepted => Ok(()),
                Fenced::Stale(stale) => Err(failure(stale)),
            }
        })
    }

    /// Releases the lease, and fails if it did not last. If the work `has_succeeded`, it first records a job's period.
    fn complete(&self, has_succeeded: bool, bell: &Bell) -> Fallible<Call> {
        let held = self.held.get()?;
        let Granted { lease, job, .. } = locked(&held.slot).take().ok_or_else(released)?;
        // Both continue as pending writes if the call is cancelled.
        match job.filter(|_| has_succeeded) {
            Some(job) => Call::start(&held.context, bell, job.complete(lease).map_err(failure)),
            None => Call::start(&held.context, bell, lease.complete().map_err(failure)),
        }
    }

    /// Releases the lease in the background, if it is still held.
    fn abandon(&self) {
        drop(self.slot().and_then(|slot| locked(&slot).take()));
    }
}
