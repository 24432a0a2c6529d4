//! Renewals that outlast their caller.
//!
//! The watchdog gives each try a sixth of the TTL, although two thirds are left at the first one. Cancelling a try would
//! discard its answer and close its connection, and the next try would also have to pay for a login. A server that is
//! slower than one try would then never renew the lease.
//!
//! So a renewal that was sent keeps running, and the next try of the same leases takes whichever answer comes first. The
//! earlier answer carries its own anchor, so it promises no more than if its caller had waited for it.

use std::collections::HashMap;
use std::future::pending;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, poll_immediate, select};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use leasehold_core::{BackendError, BootTime, LeaseName, OwnerId, RenewAnswer, Renewal};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::Mode;
use crate::core::Store;
use crate::lease::renew::Call;

/// Overdue calls that may occupy a connection for renewals: the oldest, in case the server is slow, and the newest, in
/// case the oldest one's connection is dead.
pub(crate) const POOLED_MAX: usize = 2;
/// An answer serves a try that starts this much later: it may arrive in the watchdog's pause between two tries.
const FRESH_FOR: Duration = Duration::from_millis(250);

type Answers = Vec<Result<RenewAnswer, BackendError>>;

/// The overdue calls of a backend, oldest first.
#[derive(Default)]
pub(crate) struct Overdue(Mutex<Vec<Entry>>);

/// Dropping it cancels the call.
struct Entry {
    call: Arc<Call>,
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
            if self.leases.get(&key).is_some_and(|&own| is_void(&self.call.renewals[own], at)) {
                self.leases.remove(&key);
            }
        }
    }
}

impl Overdue {
    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn prune(&self, mut change: impl FnMut(&mut Entry)) {
        self.entries().retain_mut(|entry| {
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
        self.entries().clear();
    }

    /// The answers of the first overdue call that renews all of `renewals`; none if no call does.
    fn answers(&self, renewals: &[Renewal], now: BootTime) -> impl Future<Output = Option<Answers>> + use<> {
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
    fn supersede(&self, renewals: &[Renewal], answers: &Answers) {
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

/// A call that its caller drives. If it is dropped after it was sent, it becomes overdue.
struct Running<'a> {
    store: &'a Store,
    call: Arc<Call>,
    future: Option<BoxFuture<'static, Answers>>,
    /// An earlier call answered in its place.
    is_overtaken: bool,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let (store, call) = (self.store, Arc::clone(&self.call));
        let Some(future) = self.future.take().filter(|_| call.is_sent.load(Ordering::Relaxed)) else {
            return;
        };
        let is_pooled = store.config.mode == Mode::Rows;
        if is_pooled && !self.is_overtaken {
            store.renewals.went_silent();
        }
        let (context, (tell, done)) = (store.context.clone(), watch::channel(None));
        let task = store.context.io().spawn(async move {
            let answers = future.await;
            tell.send_replace(Some((answers, context.now())));
        });
        let leases = call.renewals.iter().map(key).zip(0..).collect();
        let mut entries = store.overdue.entries();
        let running = || entries.iter().enumerate().filter(|(_, entry)| !entry.task.is_finished());
        if let Some((newest, _)) = running().nth(POOLED_MAX - 1).filter(|_| is_pooled) {
            entries.remove(newest);
        }
        entries.push(Entry { call, leases, done, task: task.abort_handle() });
    }
}

impl Store {
    /// Renews a batch.
    pub(crate) async fn renew_all(self: &Arc<Self>, renewals: &[Renewal]) -> Answers {
        let shortest = renewals.iter().map(|r| r.store_ttl).min().unwrap_or_default();
        self.renewals.reconnect.pauses.hurry(shortest);
        self.holds_for(renewals.iter().map(|r| r.store_ttl).max().unwrap_or_default());
        let answers = self.first_answers(renewals, self.now() + self.config.op_timeout.min(shortest)).await;
        self.overdue.supersede(renewals, &answers);
        answers
    }

    async fn first_answers(self: &Arc<Self>, renewals: &[Renewal], give_up: BootTime) -> Answers {
        let has_sessions = self.config.mode == Mode::Advisory
            && renewals.iter().all(|renewal| self.sessions.held(renewal.claim.owner).is_some());
        let mut earlier = pin!(self.overdue.answers(renewals, self.now()));
        // On a lease's own session, another statement would only queue behind the overdue one.
        let known =
            if has_sessions { Some((&mut earlier).await) } else { poll_immediate(&mut earlier).await };
        let is_pending = match known {
            Some(Some(answers)) => return answers,
            known => known.is_none(),
        };
        let earlier = pin!(async {
            if is_pending && let Some(answers) = earlier.await { answers } else { pending().await }
        });
        let call = Arc::new(Call { renewals: renewals.to_vec(), give_up, is_sent: has_sessions.into() });
        let mut running = Running { store: self, call: Arc::clone(&call), future: None, is_overtaken: false };
        let store = Arc::clone(self);
        let future = running.future.insert(Box::pin(async move {
            match store.config.mode {
                Mode::Rows => store.renew_rows(&call).await,
                Mode::Advisory => store.renew_locks("renew", &call.renewals).await,
            }
        }));
        match select(future, earlier).await {
            Either::Left((answers, _)) => {
                running.future = None;
                answers
            }
            Either::Right((answers, _)) => {
                running.is_overtaken = true;
                answers
            }
        }
    }
}
