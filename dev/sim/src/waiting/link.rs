//! A process's backend. It waits as the Redis and PostgreSQL backends do, with the product's own queue client.

use std::fmt::{self, Debug};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use leasehold_core::backend::{ListWaiters, Movable, NameStream};
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Contention, Convert, Declared, Effect,
    ErrorKind, Facets, Fenced, FencedStore, FencedValue, ForceRelease, Grant, Inspection, LeaseAdmin,
    LeaseBackend, LeaseName, Observe, Order, Page, Profile, QueueEntries, QueueEntry, ReleaseRequest,
    Released, RenewAnswer, Renewal, Token, WaitMode, WaitQueue, Waiter, WaiterView, Wakeup, Wakeups, Watcher,
    async_trait,
};

use super::bell::{Bell, Session};
use super::plan::Workload;
use super::store::{Queues, Server, Store, Subscriber, ready};
use crate::counts::Counts;
use crate::net::Net;

static PROFILE: Profile = Profile::new("sim")
    .with_wait(WaitMode::Notify)
    .with_order(Order::Fifo)
    .with_joint_renewal(Declared::Yes)
    .with_shared(Declared::Yes)
    .with_keep_for(Declared::No);

/// One connection. Clones share it.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) subscriber: Subscriber,
    entries: Arc<QueueEntries>,
    net: Net,
    store: Store,
    pub(super) context: BackendContext,
    timeout: Duration,
    /// Whether it offers [`Observe`].
    observes: bool,
    checks_rivals: bool,
    /// Whether it offers what garbage collection needs.
    collects: bool,
    /// Set if its waiters block on their predecessors.
    session: Option<Arc<Session>>,
}

impl Link {
    pub(super) fn new(
        process: usize,
        net: &Net,
        store: &Store,
        context: BackendContext,
        workload: &Workload,
    ) -> Self {
        let Workload { timeout, observes, checks_rivals, .. } = *workload;
        let is_native = workload.hosts[process].is_native;
        let subscriber = Subscriber { process, is_native, wakeups: Wakeups::new() };
        let has_bell = is_native && store.lock().queues == Queues::Bell;
        Link {
            subscriber,
            entries: Arc::default(),
            net: net.clone(),
            store: store.clone(),
            context,
            timeout,
            observes,
            checks_rivals,
            collects: workload.collector.is_some(),
            session: has_bell.then(|| Arc::new(Session { store: store.clone(), process })),
        }
    }

    /// Sends `input` to the server, which applies it when it arrives.
    pub(super) async fn ask<I: Debug + Send + 'static, T: Debug + Send + 'static>(
        &self,
        op: &'static str,
        input: I,
        apply: impl FnOnce(&mut Server, &I) -> Result<T, BackendError> + Send + 'static,
    ) -> Result<T, BackendError> {
        let (store, process) = (self.store.clone(), self.subscriber.process);
        let arrive = move || {
            let mut server = store.lock();
            let output = apply(&mut server, &input);
            server.log(format_args!("p{process} {op} {input:?}: {output:?}"));
            output
        };
        self.net.ask(process, &self.context, self.timeout, op, arrive).await?
    }
}

#[async_trait]
impl LeaseBackend for Link {
    fn profile(&self) -> &Profile {
        &PROFILE
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let sent = request.clone();
        let attempt = self.ask("acquire", request.claim(), move |server, _| server.acquire(&sent)).await?;
        if matches!(attempt, Attempt::Granted(_)) {
            self.entries.take(&request.owner);
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let answers =
            self.ask("renew", renewals.to_vec(), |server, sent| Ok(ready(server.memory.renew(sent))));
        answers.await.unwrap_or_else(|error| vec![Err(error); renewals.len()])
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.entries.take(&request.claim.owner);
        self.ask("release", request.claim.clone(), |server, it| server.release(it)).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.ask("inspect", name.clone(), |server, name| server.inspect(name)).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        let wakeup = self.subscriber.wakeups.subscribe_as(request.name.as_str(), &request.owner);
        let bell = self.session.as_ref().map(|_| Arc::new(Bell::new(self.clone(), request.owner)));
        let queue: Arc<dyn WaitQueue> = match &bell {
            Some(bell) => Arc::clone(bell) as _,
            None => Arc::new(self.clone()),
        };
        let entry = self.entries.join(queue, request, &self.context).await;
        Ok(Box::new(Queued { wakeup, entry, bell, is_blocking: false }))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.fenced = Some(self);
        facets.convert = Some(self);
        facets.grants_permits = self.subscriber.is_native;
        facets.waiters = Some(self);
        facets.checks_rivals = self.checks_rivals;
        facets.observe = self.observes.then_some(self);
        if self.collects {
            facets.admin = Some(self);
            facets.movable = Some(self);
        }
        facets
    }

    async fn close(&self) {
        self.entries.flush(&self.context).await;
    }
}

#[async_trait]
impl ListWaiters for Link {
    async fn waiters(&self, name: &LeaseName) -> Result<Option<Vec<WaiterView>>, BackendError> {
        self.ask("waiters", name.clone(), |server, name| ready(server.memory.waiters(name))).await
    }
}

#[async_trait]
impl WaitQueue for Link {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        let subscriber = self.subscriber.clone();
        self.ask("join", claim.clone(), move |server, claim| server.join(claim, ttl, subscriber)).await
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        self.ask("leave", claim.clone(), |server, claim| server.leave(claim)).await
    }
}

#[async_trait]
impl FencedStore for Link {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.ask("advance", name.clone(), move |server, name| ready(server.memory.advance(name, token))).await
    }

    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        let (place, value) = ((name.clone(), key.to_owned()), value.to_vec());
        self.ask("put", place, move |server, (name, key)| ready(server.memory.put(name, key, &value, token)))
            .await
    }

    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        let place = (name.clone(), key.to_owned());
        self.ask("get", place, |server, (name, key)| ready(server.memory.get(name, key))).await
    }

    /// The other processes emulate permits, and take the guard.
    async fn get_or_put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
    ) -> Result<Option<FencedValue>, BackendError> {
        if !self.subscriber.is_native {
            return self.get(name, key).await;
        }
        let (place, value) = ((name.clone(), key.to_owned()), value.to_vec());
        self.ask("get_or_put", place, move |server, (name, key)| {
            let is_new = ready(server.memory.get(name, key))?.is_none();
            let found = ready(server.memory.get_or_put(name, key, &value))?;
            if is_new {
                Counts::add(if found.is_some() {
                    "first limit without the guard"
                } else {
                    "first limit left to the guard"
                });
            }
            Ok(found)
        })
        .await
    }

    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        let place = (name.clone(), prefix.to_owned());
        self.ask("list", place, |server, (name, prefix)| {
            ready(FencedStore::list(&server.memory, name, prefix))
        })
        .await
    }

    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.ask("purge", name.clone(), move |server, name| ready(server.memory.purge(name, token))).await
    }
}

/// Only fenced values are collected: the server keeps a copy of the queues, which a sweep would outdate.
#[async_trait]
impl LeaseAdmin for Link {
    async fn list(&self, _: &str, _: &Page) -> Result<Vec<Inspection>, BackendError> {
        Err(not_simulated("list"))
    }

    async fn force_release(&self, _: &ForceRelease) -> Result<Released, BackendError> {
        Err(not_simulated("force_release"))
    }

    async fn raise_floor(&self, _: Option<&LeaseName>, _: Token) -> Result<(), BackendError> {
        Err(not_simulated("raise_floor"))
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        Err(not_simulated("raise_epoch"))
    }

    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        let forget = move |server: &mut Server, name: &LeaseName| {
            let is_removed = ready(server.memory.forget_fenced(name, mark))?;
            if is_removed && name.as_str().contains("limit") {
                Counts::add("limit removed");
            }
            Ok(is_removed)
        };
        self.ask("forget", name.clone(), forget).await
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        Err(not_simulated("prepare"))
    }

    async fn probe(&self) -> Result<(), BackendError> {
        Err(not_simulated("probe"))
    }
}

fn not_simulated(op: &'static str) -> BackendError {
    // why: nothing is sent.
    BackendError::new(ErrorKind::Unsupported, Effect::None, "sim", op, "this operation is not simulated")
}

#[async_trait]
impl Movable for Link {
    async fn epoch(&self) -> Result<u64, BackendError> {
        self.ask("epoch", (), |server, _| ready(Movable::epoch(&server.memory))).await
    }

    fn fenced_names(&self) -> NameStream<'_> {
        let names = self.ask("fenced_names", (), |server, _| {
            let mut names: Vec<LeaseName> = ready(server.memory.fenced_names().try_collect())?;
            // Runs must repeat, whatever order the store has.
            names.sort_unstable();
            Ok(names)
        });
        names.map_ok(|names| stream::iter(names).map(Ok::<_, BackendError>)).try_flatten_stream().boxed()
    }
}

#[async_trait]
impl Convert for Link {
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, BackendError> {
        let to = to.clone();
        self.ask("convert", from.clone(), move |server, from| server.convert(from, &to)).await
    }
}

#[async_trait]
impl Observe for Link {
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        self.ask("inspect", names.to_vec(), |server, names| server.inspect_many(names, None)).await
    }

    async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError> {
        let wakeup = self.subscriber.wakeups.watch(names.iter().map(LeaseName::as_str));
        Ok(Box::new(Watching { link: self.clone(), names: names.to_vec(), wakeup }))
    }
}

#[derive(Debug)]
struct Watching {
    link: Link,
    names: Vec<LeaseName>,
    wakeup: Wakeup,
}

#[async_trait]
impl Watcher for Watching {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        let watcher = Some(self.link.subscriber.clone());
        self.link.ask("watch", self.names.clone(), |server, names| server.inspect_many(names, watcher)).await
    }

    async fn changed(&mut self) {
        self.wakeup.woken().await;
    }

    /// Any answer must be harmless.
    fn released(&self) -> Option<usize> {
        fastrand::choice(0..self.names.len() * 2).filter(|at| *at < self.names.len())
    }
}

impl Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").field("process", &self.subscriber.process).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Queued {
    wakeup: Wakeup,
    entry: QueueEntry,
    bell: Option<Arc<Bell>>,
    is_blocking: bool,
}

#[async_trait]
impl Waiter for Queued {
    async fn wait(&mut self, seen: &Contention) {
        let woken = self.wakeup.woken();
        match &self.bell {
            // The block has ended with a cancelled wait. The store notifies nobody until the next join, which this prompts.
            Some(_) if self.is_blocking => self.entry.wait(seen, std::future::ready(())).await,
            Some(bell) => {
                self.is_blocking = true;
                self.entry.wait(seen, bell.beside(woken)).await
            }
            None => self.entry.wait(seen, woken).await,
        };
        self.is_blocking = false;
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
