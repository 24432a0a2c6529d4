//! A held lease.

use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::{FutureExt, TryFutureExt};
use leasehold::{
    BackendContext, CancellationToken, EndReason, Fenced, FencedStore, LeaseClient, LeaseName, LeaseState,
    OncePer, WriteKind,
};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use tokio::sync::watch;

use crate::call::{Bell, Call};
use crate::failure::{Failure, Fallible, ending, failure, lease_failure};
use crate::options::{self, Options};
use crate::process::{Own, locked};
use crate::signals::Signals;

/// How long a job's call still waits for its record after SIGINT or SIGTERM, as the exit does.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
const SIGNAL_POLL: Duration = Duration::from_millis(250);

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

#[derive(Clone)]
struct Held {
    slot: Slot,
    is_fixed: bool,
    states: watch::Receiver<LeaseState>,
    /// A loss that the states do not show, because only the release or [`Held::check`] finds it.
    outcome: watch::Sender<Outcome>,
    /// The limit whose stop margin has stopped the work.
    stopped_by: Arc<OnceLock<EndReason>>,
    /// Of a leader: its client's `close()` ends the term at once.
    closing: Option<CancellationToken>,
    signals: Signals,
    context: BackendContext,
}

enum Outcome {
    Open,
    Released,
    Lost(String),
}

/// The first outcome is final (I6).
fn settle(outcome: &watch::Sender<Outcome>, new: Outcome) {
    outcome.send_if_modified(|outcome| matches!(outcome, Outcome::Open).then(|| *outcome = new).is_some());
}

/// A release under way. However it ends, nobody waits for a loss any longer.
struct Releasing(watch::Sender<Outcome>);

impl Drop for Releasing {
    fn drop(&mut self) {
        settle(&self.0, Outcome::Released);
    }
}

impl Held {
    fn refuse_lost(&self) -> Fallible<()> {
        match &*self.outcome.borrow() {
            Outcome::Lost(message) => Err(Failure::Lost(message.clone())),
            _ => Ok(()),
        }
    }

    /// How long the work may go on without a renewal. As under `Lease::run`, it has to stop at the stop margin.
    fn check(&self) -> Fallible<Duration> {
        self.refuse_lost()?;
        let slot = locked(&self.slot);
        let lease = &slot.as_ref().ok_or_else(released)?.lease;
        let message = match lease.ensure(lease.stop_margin()) {
            Err(over) => ending(&over, self.is_fixed),
            Ok(()) if self.closing.as_ref().is_some_and(CancellationToken::is_cancelled) => {
                format!(
                    "the term of {:?} has ended, because its client was closed: stop the work",
                    lease.name()
                )
            }
            Ok(()) => return Ok(lease.remaining().saturating_sub(lease.stop_margin())),
        };
        if let Some((_, limit)) =
            lease.limit().filter(|(end, _)| *end <= self.context.now() + lease.stop_margin())
        {
            self.stopped_by.get_or_init(|| limit);
        }
        lease.mark_cut_off();
        settle(&self.outcome, Outcome::Lost(message.clone()));
        Err(Failure::Lost(message))
    }

    /// Completes when the work has to stop, or the release has ended.
    async fn is_lost(&self) -> bool {
        let (mut states, mut outcome) = (self.states.clone(), self.outcome.subscribe());
        let closing = self.closing.clone().unwrap_or_default();
        while let Ok(left) = self.check() {
            let is_over = pin!(async { states.wait_for(LeaseState::is_over).await.is_ok() });
            self.context.timeout(left, select(is_over, pin!(closing.cancelled()))).await;
        }
        if states.borrow().is_loss() {
            return true;
        }
        outcome
            .wait_for(|it| !matches!(it, Outcome::Open))
            .await
            .is_ok_and(|it| matches!(*it, Outcome::Lost(_)))
    }

    /// Completes if the program was told to stop, and the store still lacks the job's record a little later.
    async fn gives_up_record(&self, client: &LeaseClient, name: &LeaseName) -> Failure {
        while !self.signals.has_any() {
            self.context.sleep(SIGNAL_POLL).await;
        }
        loop {
            self.context.sleep(STOP_TIMEOUT).await;
            let mut writes = client.pending_writes().into_iter();
            if let Some(write) = writes.find(|it| it.kind == WriteKind::Record && it.name == *name) {
                return Failure::Unavailable(format!(
                    "a signal ended the wait for {write}. The job has finished, but can run again unless that record arrives before the exit"
                ));
            }
        }
    }
}

pub(crate) fn slots(leases: &[PyRef<'_, Lease>]) -> Vec<Slot> {
    leases.iter().filter_map(|lease| Some(Arc::clone(&lease.held.get().ok()?.slot))).collect()
}

pub(crate) fn fenced_values(client: &LeaseClient) -> Fallible<&dyn FencedStore> {
    let missing = || Failure::Config("this store keeps no fenced values: use another store".into());
    client.backend().facets().fenced.ok_or_else(missing)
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
    Failure::Lost("the lease was released: lock again".into())
}

impl Lease {
    pub(crate) fn new(
        granted: Granted,
        options: &Options,
        context: BackendContext,
        closing: Option<CancellationToken>,
        signals: Signals,
    ) -> Self {
        let (token, states) = (granted.lease.token().get(), granted.lease.states());
        let (slot, outcome) = (Arc::new(Mutex::new(Some(granted))), watch::Sender::new(Outcome::Open));
        let held = Held {
            slot,
            is_fixed: options.is_fixed,
            states,
            outcome,
            closing,
            signals,
            context,
            stopped_by: Arc::default(),
        };
        Lease { token, is_exclusive: options.is_exclusive(), held: Own::new(held) }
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
        self.held.get()?.check().map(drop)
    }

    fn remaining(&self) -> f64 {
        self.held.get().and_then(Held::check).unwrap_or_default().as_secs_f64()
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
        let own = held.clone();
        Call::start(&held.context, bell, async move {
            Ok(own.context.timeout(limit, own.is_lost()).await == Some(true))
        })
    }

    /// Results in the option whose limit has ended the lease, or in `None` after any other end.
    fn overrun(&self, bell: &Bell) -> Fallible<Call> {
        let held = self.held.get()?;
        let (mut states, stopped_by) = (held.states.clone(), Arc::clone(&held.stopped_by));
        Call::start(&held.context, bell, async move {
            let reason = match states.wait_for(LeaseState::is_over).await.as_deref() {
                Ok(LeaseState::Ended(EndReason::Released)) => stopped_by.get().copied(),
                Ok(LeaseState::Ended(reason)) => Some(*reason),
                _ => None,
            };
            Ok(match reason {
                Some(EndReason::MaxHold) => Some("max_hold"),
                Some(EndReason::Deadline) => Some("deadline"),
                Some(EndReason::NoProgress) => Some("progress_every"),
                _ => None,
            })
        })
    }

    fn is_over(&self) -> bool {
        self.with(|it| it.lease.check().is_err()).unwrap_or(true)
    }

    fn put(&self, key: &Bound<'_, PyAny>, value: &Bound<'_, PyAny>, bell: &Bell) -> Fallible<Call> {
        let refuse = |message: &str| Failure::Config(format!("{message}; nothing was written"));
        let key = options::text(key, "a value's key")?;
        let value = value.cast::<PyBytes>().map_err(|_| refuse("a value must be bytes"))?.as_bytes();
        leasehold::backend::refuse_fenced("store", &key, value)?;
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
        let Granted { lease, job, client } = locked(&held.slot).take().ok_or_else(released)?;
        let (releasing, lasted) = (Releasing(held.outcome.clone()), held.refuse_lost());
        let is_fixed = held.is_fixed;
        // Both continue as pending writes if the call is cancelled.
        let completing = match job.filter(|_| has_succeeded) {
            Some(job) => {
                let (held, name) = (held.clone(), lease.name().clone());
                let recording = job.complete(lease).map_err(move |error| lease_failure(error, is_fixed));
                Either::Left(Box::pin(async move {
                    let stopped = pin!(held.gives_up_record(&client, &name).map(Err));
                    select(pin!(recording), stopped).await.factor_first().0
                }))
            }
            None => Either::Right(lease.complete().map_err(move |error| lease_failure(error, is_fixed))),
        };
        let settled = move |completed: Fallible<()>| {
            if let Err(Failure::Lost(message)) = &completed {
                settle(&releasing.0, Outcome::Lost(message.clone()));
            }
            drop(releasing);
            lasted.and(completed)
        };
        Call::start(&held.context, bell, completing.map(settled))
    }

    /// Releases the lease in the background, if it is still held.
    fn abandon(&self) {
        let Ok(held) = self.held.get() else { return };
        let granted = locked(&held.slot).take();
        if granted.map(drop).is_some() {
            settle(&held.outcome, Outcome::Released);
        }
    }

    /// As `abandon`, for work that was interrupted. It can be the callback of a weak reference.
    #[pyo3(signature = (_reference = None))]
    fn interrupt(&self, _reference: Option<&Bound<'_, PyAny>>) {
        self.mark_cut_off();
        self.abandon();
    }
}
