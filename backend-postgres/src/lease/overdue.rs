//! Renewals that outlast their caller.
//!
//! The watchdog gives each try a sixth of the TTL, although two thirds are left at the first one. Cancelling a try would
//! discard its answer and close its connection, and the next try would also have to pay for a login. A server that is
//! slower than one try would then never renew the lease.
//!
//! So a renewal that was sent keeps running, and the next try of the same leases takes whichever answer comes first. The
//! earlier answer carries its own anchor, so it promises no more than if its caller had waited for it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use leasehold_core::{BackendContext, BackendError, BootTime, LeaseName, OwnerId, RenewAnswer, Renewal};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// Overdue calls that may occupy a connection for renewals: the oldest, in case the server is slow, and the newest, in
/// case the oldest one's connection is dead.
pub(crate) const POOLED_MAX: usize = 2;
/// An answer serves a try that starts this much later: it may arrive in the watchdog's pause between two tries.
const FRESH_FOR: Duration = Duration::from_millis(250);

pub(crate) type Answers = Vec<Result<RenewAnswer, BackendError>>;

/// One call of [`LeaseBackend::renew`](leasehold_core::LeaseBackend::renew).
pub(crate) struct Batch {
    pub(crate) renewals: Vec<Renewal>,
    pub(crate) deadline: BootTime,
    /// Whether it has had a connection.
    pub(crate) is_sent: AtomicBool,
}

/// The overdue calls of a backend, oldest first.
#[derive(Default)]
pub(crate) struct Overdue(Mutex<Vec<Entry>>);

/// Dropping it cancels the call.
struct Entry {
    batch: Arc<Batch>,
    /// The leases that it may still answer for, with their places in the call.
    leases: HashMap<(LeaseName, OwnerId), usize>,
    /// The answers and when they arrived.
    done: watch::Receiver<Option<(Answers, BootTime)>>,
    task: AbortHandle,
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn key(renewal: &Renewal) -> (LeaseName, OwnerId) {
    (renewal.claim.name.clone(), renewal.claim.owner)
}

impl Entry {
    /// Forgets those of `renewals` for which `is_void` holds, given the renewal in this call and the place in `renewals`.
    fn forget_if(&mut self, renewals: &[Renewal], is_void: impl Fn(&Renewal, usize) -> bool) {
        for (at, key) in renewals.iter().map(key).enumerate() {
            if self.leases.get(&key).is_some_and(|&own| is_void(&self.batch.renewals[own], at)) {
                self.leases.remove(&key);
            }
        }
    }
}

impl Overdue {
    fn prune(&self, mut change: impl FnMut(&mut Entry)) {
        self.0.lock().retain_mut(|entry| {
            change(entry);
            !entry.leases.is_empty()
        });
    }

    /// An acquire or a release sets the grant's end, which voids earlier answers.
    pub(crate) fn forget(&self, name: &LeaseName, owner: OwnerId) {
        self.prune(|entry| _ = entry.leases.remove(&(name.clone(), owner)));
    }

    /// Cancels all calls.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Keeps a call running whose caller has gone. If it `is_pooled`, it may replace the newest one.
    pub(crate) fn adopt(
        &self,
        context: &BackendContext,
        batch: Arc<Batch>,
        future: BoxFuture<'static, Answers>,
        is_pooled: bool,
    ) {
        let (clock, (tell, done)) = (context.clone(), watch::channel(None));
        let task = context.io().spawn(async move {
            let answers = future.await;
            tell.send_replace(Some((answers, clock.now())));
        });
        let leases = batch.renewals.iter().map(key).zip(0..).collect();
        let mut entries = self.0.lock();
        let running = || entries.iter().enumerate().filter(|(_, entry)| !entry.task.is_finished());
        if let Some((newest, _)) = running().nth(POOLED_MAX - 1).filter(|_| is_pooled) {
            entries.remove(newest);
        }
        entries.push(Entry { batch, leases, done, task: task.abort_handle() });
    }

    /// The answers of the first overdue call that renews all of `renewals`; none if no call does.
    pub(crate) fn answers(
        &self,
        renewals: &[Renewal],
        now: BootTime,
    ) -> impl Future<Output = Option<Answers>> + use<> {
        let mut calls = FuturesUnordered::new();
        self.prune(|entry| {
            if entry.done.borrow().as_ref().is_some_and(|(_, at)| now.since(*at) > FRESH_FOR) {
                entry.leases.clear();
            }
            entry.forget_if(renewals, |own, at| {
                (own.store_ttl, own.token_floor) != (renewals[at].store_ttl, renewals[at].token_floor)
            });
            let places: Option<Vec<usize>> =
                renewals.iter().map(|renewal| entry.leases.get(&key(renewal)).copied()).collect();
            calls.extend(places.map(|places| renewed(entry.done.clone(), places)));
        });
        async move {
            while let Some(answers) = calls.next().await {
                if answers.is_some() {
                    return answers;
                }
            }
            None
        }
    }

    /// Forgets the calls that cannot improve on these answers.
    pub(crate) fn supersede(&self, renewals: &[Renewal], answers: &Answers) {
        self.prune(|entry| {
            entry.forget_if(renewals, |own, at| match &answers[at] {
                Ok(RenewAnswer::Renewed { anchor, .. }) => own.sent_at <= *anchor,
                Ok(_) => true,
                Err(_) => false,
            });
        });
    }
}

/// The answers at `places`, if each is a renewal.
async fn renewed(
    mut done: watch::Receiver<Option<(Answers, BootTime)>>,
    places: Vec<usize>,
) -> Option<Answers> {
    let done = done.wait_for(Option::is_some).await.ok()?;
    let (answers, _) = done.as_ref()?;
    let answer =
        |at: usize| matches!(answers[at], Ok(RenewAnswer::Renewed { .. })).then(|| answers[at].clone());
    places.into_iter().map(answer).collect()
}
