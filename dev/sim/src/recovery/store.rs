//! A server that forgets: the memory backend, rebuilt from the older part of its log.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::backend::{Forgetful, Incarnation, LatestIncarnation, Promotion, Replication};
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Clock, Declared, Facets, Fenced, FencedStore,
    FencedValue, Inspection, LeaseBackend, LeaseName, MemoryBackend, PollWaiter, Profile, ReleaseRequest,
    Released, RenewAnswer, Renewal, Token, Waiter, async_trait,
};

use crate::clock::{MachineClock, TrueTime};
use crate::net::Net;

static PROFILE: Profile = Profile::new("sim").with_joint_renewal(Declared::Yes).with_shared(Declared::Yes);

/// The uptime of the first server, and of each replica.
const OLD: Duration = Duration::from_secs(86_400);

/// What the servers of a run promise, and what they tell.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    /// No event loses a write, and the servers say so.
    pub(super) is_durable: bool,
    /// A server tells that it was promoted, as Redis and PostgreSQL do.
    pub(super) shows_promotions: bool,
    pub(super) grants_permits: bool,
    /// The note comes with the identity.
    pub(super) sends_note: bool,
    /// The control: without the facet, holders have to overlap.
    pub(super) has_delay: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Restart,
    Failover,
}

type Write = Box<dyn Fn(&MemoryBackend) + Send>;

pub(super) struct Server {
    setup: Setup,
    time: TrueTime,
    /// The memory backend's own time, which a replay sets back.
    own_time: TrueTime,
    memory: MemoryBackend,
    log: Vec<(u64, Write)>,
    /// How many events there were.
    events: usize,
    failovers: usize,
    /// The last event, and its time.
    last: Option<(Event, u64)>,
    /// When a client first wrote the note after each event, and before the first one.
    pub(super) noticed: Vec<Option<u64>>,
}

/// The one store of a run. Clones share it.
#[derive(Clone)]
pub(super) struct Store(Arc<Mutex<Server>>);

fn ready<T>(call: impl Future<Output = T>) -> T {
    call.now_or_never().expect("the memory backend never waits")
}

fn empty(time: &TrueTime) -> MemoryBackend {
    MemoryBackend::new(MachineClock::exact(time).into_context())
}

impl Store {
    pub(super) fn new(time: &TrueTime, setup: Setup) -> Self {
        let own_time = TrueTime::default();
        Store(Arc::new(Mutex::new(Server {
            setup,
            time: time.clone(),
            memory: empty(&own_time),
            own_time,
            log: Vec::new(),
            events: 0,
            failovers: 0,
            last: None,
            noticed: vec![None],
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Server> {
        let server = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        server.own_time.set(server.time.get());
        server
    }
}

impl Server {
    /// Another process takes over with the writes before `kept_until`.
    pub(super) fn suffer(&mut self, event: Event, kept_until: u64) {
        self.log.retain(|(at, _)| *at < kept_until);
        self.memory = empty(&self.own_time);
        for (at, write) in &self.log {
            self.own_time.set(*at);
            write(&self.memory);
        }
        self.events += 1;
        self.failovers += usize::from(event == Event::Failover);
        self.last = Some((event, self.time.get()));
        self.noticed.push(None);
    }

    fn write<T>(&mut self, write: impl Fn(&MemoryBackend) -> T + Send + 'static) -> T {
        let output = write(&self.memory);
        self.log.push((self.time.get(), Box::new(move |memory| drop(write(memory)))));
        output
    }

    /// The caller fills in when it was read.
    fn incarnation(&self) -> Incarnation {
        let clock = MachineClock::exact(&self.time);
        let mut seen =
            Incarnation::new(self.events.to_string(), clock.unix_micros() / 1000, Default::default());
        seen.lineage = self.failovers.to_string();
        (seen.uptime, seen.promotion) = match self.last {
            None => (OLD, Promotion::Never),
            Some((Event::Restart, at)) => (Duration::from_nanos(self.time.get() - at), Promotion::Never),
            Some((Event::Failover, _)) => (OLD, Promotion::Ago(Duration::ZERO)),
        };
        if !self.setup.shows_promotions {
            seen.promotion = Promotion::Unknown;
        }
        if self.setup.is_durable {
            (seen.survives_restart, seen.replication) = (true, Replication::Synchronous);
        }
        if self.setup.sends_note {
            let found = ready(self.memory.get(&Incarnation::note_name(), &seen.note_key()));
            seen.note = found.ok().map(|found| found.map(|found| found.value));
        }
        seen
    }
}

/// A process's backend. It learns of a new server from that server's first response, so its requests arrive unchecked.
pub(super) struct Link {
    pub(super) process: usize,
    pub(super) net: Net,
    pub(super) store: Store,
    pub(super) context: BackendContext,
    pub(super) timeout: Duration,
    pub(super) setup: Setup,
    pub(super) latest: LatestIncarnation,
}

impl Link {
    async fn ask<T: Send + 'static>(
        &self,
        op: &'static str,
        apply: impl FnOnce(&mut Server) -> Result<T, BackendError> + Send + 'static,
    ) -> Result<T, BackendError> {
        let (store, asked_at) = (self.store.clone(), self.context.now());
        let arrive = move || {
            let mut server = store.lock();
            (apply(&mut server), server.incarnation())
        };
        let (output, mut seen) = self.net.ask(self.process, &self.context, self.timeout, op, arrive).await?;
        seen.read = asked_at..self.context.now();
        if self.latest.get().is_none_or(|latest| latest.process != seen.process) {
            self.latest.set(seen);
        }
        output
    }
}

#[async_trait]
impl LeaseBackend for Link {
    fn profile(&self) -> &Profile {
        &PROFILE
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let request = request.clone();
        self.ask("acquire", |server| server.write(move |memory| ready(memory.acquire(&request)))).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let sent = renewals.to_vec();
        let answers = self.ask("renew", |server| Ok(server.write(move |memory| ready(memory.renew(&sent)))));
        answers.await.unwrap_or_else(|error| vec![Err(error); renewals.len()])
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let claim = request.claim.clone();
        self.ask("release", |server| {
            // The memory backend takes the time of a release from its request.
            let request = ReleaseRequest::new(claim, MachineClock::exact(&server.time).now());
            server.write(move |memory| ready(memory.release(&request)))
        })
        .await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let name = name.clone();
        self.ask("inspect", move |server| ready(server.memory.inspect(&name))).await
    }

    async fn waiter(&self, _: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        Ok(Box::new(PollWaiter::new(self.context.clone())))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.fenced = Some(self);
        facets.grants_permits = self.setup.grants_permits;
        facets.forgetful = self.setup.has_delay.then_some(self);
        facets
    }

    async fn close(&self) {}
}

impl Forgetful for Link {
    fn incarnation(&self, _: &LeaseName) -> Option<Arc<Incarnation>> {
        self.latest.get()
    }
}

#[async_trait]
impl FencedStore for Link {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        let name = name.clone();
        self.ask("advance", move |server| server.write(move |memory| ready(memory.advance(&name, token))))
            .await
    }

    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        let (name, key, value) = (name.clone(), key.to_owned(), value.to_vec());
        self.ask("put", move |server| {
            let names_it =
                String::from_utf8_lossy(&value).contains(&format!(r#""process":"{}""#, server.events));
            if name == Incarnation::note_name() && names_it {
                server.noticed[server.events].get_or_insert(server.time.get());
            }
            server.write(move |memory| ready(memory.put(&name, &key, &value, token)))
        })
        .await
    }

    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        let (name, key) = (name.clone(), key.to_owned());
        self.ask("get", move |server| ready(server.memory.get(&name, &key))).await
    }

    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        let (name, prefix) = (name.clone(), prefix.to_owned());
        self.ask("list", move |server| ready(FencedStore::list(&server.memory, &name, &prefix))).await
    }

    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        let name = name.clone();
        self.ask("purge", move |server| server.write(move |memory| ready(memory.purge(&name, token)))).await
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").field("process", &self.process).finish_non_exhaustive()
    }
}
