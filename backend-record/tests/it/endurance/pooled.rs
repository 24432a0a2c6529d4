//! The record layer's counterpart for the matrix: native readers and permits behind a pool, as on PostgreSQL.
//!
//! It has the parts that such backends share: the rules of a call, the turns of a pool, and entries in a queue.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::call::Call;
use leasehold_backend_common::turns::{Priority, Turns};
use leasehold_backend_common::{Does, Errors, Pace};
use leasehold_conformance::endurance::Condition;
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Contention, ErrorKind, Facets, Fenced,
    FencedStore, FencedValue, ForceRelease, Inspection, LeaseAdmin, LeaseBackend, LeaseName, MemoryBackend,
    Mode, Page, Profile, QueueEntries, QueueEntry, ReleaseRequest, Released, RenewAnswer, Renewal, Semaphore,
    Token, WaitQueue, Waiter, Wakeup, Wakeups, async_trait,
};
use parking_lot::Mutex;

use super::State;
use super::matrix::CONNECTIONS;

const ERRORS: Errors = Errors::new("pooled");
const OP_TIMEOUT: Duration = Duration::from_secs(2);

/// One client. Clones share its connections.
#[derive(Clone)]
pub(super) struct Pooled {
    store: MemoryBackend,
    state: Arc<Mutex<State>>,
    wakeups: Arc<Wakeups>,
    entries: Arc<QueueEntries>,
    pace: Arc<Pace>,
    calls: Arc<Turns>,
    renewals: Arc<Turns>,
}

impl Pooled {
    pub(super) fn new(
        store: MemoryBackend,
        state: Arc<Mutex<State>>,
        wakeups: Arc<Wakeups>,
        context: BackendContext,
    ) -> Self {
        let (pace, entries) = (Arc::new(Pace::new(context, OP_TIMEOUT)), Arc::default());
        Pooled {
            store,
            state,
            wakeups,
            entries,
            pace,
            calls: Turns::new(CONNECTIONS),
            renewals: Turns::new(1),
        }
    }

    fn call(&self, op: &'static str) -> Call<'_> {
        Call::new(&self.pace).named(op)
    }

    async fn send<T>(
        &self,
        call: Call<'_>,
        does: Does,
        request: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        self.send_on(&self.calls, call.priority(), call, does, request).await
    }

    /// Waits for a connection, and keeps it for one round trip.
    async fn send_on<T>(
        &self,
        pool: &Arc<Turns>,
        priority: Priority,
        call: Call<'_>,
        does: Does,
        request: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        let (context, op, queued_at) = (call.context(), call.op(), call.context().now());
        let turn = call.queue(priority, pool.take(priority, call.began())).await;
        let _turn = turn.map_err(|why| why.error(ERRORS, op))?;
        self.pace.answered(queued_at, context.now());
        let is_stopped = || self.state.lock().outage == Some(Condition::Restart);
        if is_stopped() {
            return Err(ERRORS.refused(op, ErrorKind::Unavailable, "connection refused"));
        }
        let trip = pin!(async {
            let (answer, delay) = (request.await, self.state.lock().delay);
            if let Some((by, _)) = delay.filter(|(by, _)| !by.is_zero()) {
                context.sleep(by).await;
            }
            if is_stopped() {
                Err(ERRORS.unanswered(op, does, ErrorKind::Unavailable, "reset"))
            } else {
                answer
            }
        });
        let answer = call.request(trip, Result::is_ok).await.map_err(|why| why.error(ERRORS, op, does))?;
        answer.inspect(|_| self.pace.served(context.now()))
    }

    /// Notifies the waiters for `name`, and for the semaphore that it belongs to.
    fn wake(&self, name: &LeaseName) {
        self.wakeups.wake(name);
        Semaphore::of(name).inspect(|semaphore| self.wakeups.wake(&semaphore.queue()));
    }
}

#[async_trait]
impl LeaseBackend for Pooled {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let attempt = self.send(self.call("acquire"), Does::Write, self.store.acquire(request)).await?;
        if matches!(attempt, Attempt::Granted(_))
            && self.entries.take(&request.owner)
            && request.mode != Mode::Exclusive
        {
            self.wake(&request.name);
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let renew = async { Ok(self.store.renew(renewals).await) };
        let answers =
            self.send_on(&self.renewals, Priority::Renewal, self.call("renew"), Does::Write, renew).await;
        answers.unwrap_or_else(|error| vec![Err(error); renewals.len()])
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let release = async { self.store.release(request).await.inspect(|_| self.wake(&request.claim.name)) };
        self.send(self.call("release").releasing(), Does::Write, release).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.send(self.call("inspect"), Does::Read, self.store.inspect(name)).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        let wakeup = self.wakeups.subscribe(&request.name);
        let entry = self.entries.join(Arc::new(self.clone()), request, self.pace.context()).await;
        Ok(Box::new(Queued { wakeup, entry }))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.admin = Some(self);
        facets.fenced = Some(self);
        facets.grants_permits = true;
        facets.checks_rivals = true;
        facets.concurrent_calls = Some(CONNECTIONS);
        facets
    }

    async fn close(&self) {
        self.entries.flush(self.pace.context()).await;
    }
}

#[async_trait]
impl WaitQueue for Pooled {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        self.send(self.call("waiter"), Does::Write, self.store.join(claim, ttl)).await
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        let leave = async { self.store.leave(claim).await.inspect(|()| self.wake(&claim.name)) };
        self.send_on(&self.renewals, Priority::New, self.call("waiter"), Does::Write, leave).await
    }
}

#[derive(Debug)]
struct Queued {
    wakeup: Wakeup,
    entry: QueueEntry,
}

#[async_trait]
impl Waiter for Queued {
    async fn wait(&mut self, seen: &Contention) {
        self.entry.wait(seen, self.wakeup.woken()).await;
    }

    fn is_blocked(&self) -> bool {
        self.entry.is_blocked()
    }

    fn is_first(&self) -> bool {
        self.entry.is_first()
    }

    async fn leave(&mut self) {
        self.entry.leave().await;
    }
}

/// Implements a facet with one request for each of the listed methods. The items in braces are taken as they are.
macro_rules! facet {
    ($trait:ident, $($does:ident $method:ident($($arg:ident: $type:ty),*) -> $output:ty;)* { $($item:tt)* }) => {
        #[async_trait]
        impl $trait for Pooled {
            $(async fn $method(&self, $($arg: $type),*) -> Result<$output, BackendError> {
                self.send(self.call(stringify!($method)), Does::$does, $trait::$method(&self.store, $($arg),*)).await
            })*

            $($item)*
        }
    };
}

facet! {
    FencedStore,
    Write advance(name: &LeaseName, token: Token) -> Fenced;
    Write put(name: &LeaseName, key: &str, value: &[u8], token: Token) -> Fenced;
    Read get(name: &LeaseName, key: &str) -> Option<FencedValue>;
    Write get_or_put(name: &LeaseName, key: &str, value: &[u8]) -> Option<FencedValue>;
    Read list(name: &LeaseName, prefix: &str) -> Vec<String>;
    Write purge(name: &LeaseName, token: Token) -> Fenced;
    {}
}

facet! {
    LeaseAdmin,
    Read list(prefix: &str, page: &Page) -> Vec<Inspection>;
    Write raise_floor(name: Option<&LeaseName>, token: Token) -> ();
    Write raise_epoch() -> u64;
    Write prepare() -> ();
    Read probe() -> ();
    {
        async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
            let release = async { self.store.force_release(request).await.inspect(|_| self.wake(&request.name)) };
            self.send(self.call("force_release"), Does::Write, release).await
        }
    }
}

impl fmt::Debug for Pooled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pooled")
    }
}
