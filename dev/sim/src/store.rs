//! The store of a run: what is done when a call arrives.
//!
//! Two mechanisms, as real stores have them: records with a ttl and counted tokens (Redis, SQLite, PostgreSQL), and
//! records that live as long as a session, with the store's own numbers as tokens (ZooKeeper, etcd). Beside them, the
//! resource that holders write to: it compares tokens, and keeps its mark whatever happens to the leases.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Claim, Clock, Contention, Effect, ErrorKind, Fenced,
    HolderInfo, HolderView, Inspection, LeaseName, LostCause, OwnerId, Record, ReleaseRequest, Released,
    RenewAnswer, Renewal, Stale, Token, Write,
};

use crate::clock::MachineClock;

/// The one store of a run. Clones share it.
#[derive(Clone)]
pub(crate) struct Store(Arc<Mutex<Inner>>);

pub(crate) struct Inner {
    clock: Arc<MachineClock>,
    records: BTreeMap<LeaseName, Record>,
    /// No later token is at or below this.
    floor: Option<Token>,
    /// Owners that were released: an attempt of theirs that arrives late is refused (I7).
    buried: HashSet<OwnerId>,
    /// When the release of an owner was sent that came first, by the clock of its process.
    released: HashMap<OwnerId, BootTime>,
    /// What a client asked for that none may ask for: the first of it. No holder sees it.
    pub(crate) broken: Option<String>,
    sessions: BTreeMap<u64, Session>,
    nodes: BTreeMap<LeaseName, Node>,
    /// Counts everything that changes sessions or nodes.
    transactions: u64,
    marks: BTreeMap<LeaseName, Token>,
}

struct Session {
    ttl: Duration,
    ends: BootTime,
}

struct Node {
    session: u64,
    owner: OwnerId,
    token: Token,
    info: HolderInfo,
}

/// What a session's attempt comes to.
pub(crate) enum Created {
    Node(Token),
    Held(Contention),
    NoSession,
}

impl Store {
    pub(crate) fn new(clock: Arc<MachineClock>) -> Self {
        Store(Arc::new(Mutex::new(Inner {
            clock,
            records: BTreeMap::new(),
            floor: None,
            buried: HashSet::new(),
            released: HashMap::new(),
            broken: None,
            sessions: BTreeMap::new(),
            nodes: BTreeMap::new(),
            transactions: 1,
            marks: BTreeMap::new(),
        })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn late(name: &LeaseName) -> BackendError {
    // why: the owner was released, and nothing is granted to it any more.
    let message = "the owner of this attempt was released before it arrived";
    BackendError::new(ErrorKind::Unavailable, Effect::None, "sim", "acquire", message).with_name(name)
}

fn exhausted(name: &LeaseName) -> BackendError {
    // why: the grant is refused before the record is written.
    let message = "no larger token exists";
    BackendError::new(ErrorKind::TokenRegression, Effect::None, "sim", "acquire", message).with_name(name)
}

/// The store with a ttl in each record.
impl Inner {
    pub(crate) fn acquire(&mut self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let name = &request.name;
        if self.buried.contains(&request.owner) {
            return Err(late(name));
        }
        let (now, clock_us) = (self.clock.now(), self.clock.unix_micros());
        let found = self.records.remove(name);
        let before = found.clone();
        let (answer, write) =
            Record::acquire(found, request, now, clock_us, self.floor).map_err(|_| exhausted(name))?;
        self.write(name, before, write);
        Ok(answer)
    }

    pub(crate) fn renew(&mut self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        for renewal in renewals {
            // One that was sent before may arrive later.
            let released = self.released.get(&renewal.claim.owner);
            if released.is_some_and(|released| renewal.sent_at > *released) {
                let name = &renewal.claim.name;
                self.broken.get_or_insert(format!("a renewal of {name:?} was sent after its release"));
            }
        }
        let (now, clock_us) = (self.clock.now(), self.clock.unix_micros());
        let answers = renewals.iter().map(|renewal| {
            let name = &renewal.claim.name;
            let found = self.records.remove(name);
            let before = found.clone();
            let (answer, write) =
                Record::renew(found, renewal, now, clock_us).map_err(|_| exhausted(name))?;
            self.write(name, before, write);
            Ok(answer)
        });
        answers.collect()
    }

    pub(crate) fn release(&mut self, request: &ReleaseRequest) -> Released {
        self.buried.insert(request.claim.owner);
        self.released.entry(request.claim.owner).or_insert(request.sent_at);
        let name = &request.claim.name;
        let found = self.records.remove(name);
        let before = found.clone();
        let (answer, write) = Record::release(found, request, self.clock.now());
        self.write(name, before, write);
        answer
    }

    fn write(&mut self, name: &LeaseName, before: Option<Record>, write: Write) {
        let record = match write {
            Write::Nothing => before,
            Write::Put(record) => Some(record),
            Write::Remove(token) => {
                self.floor = self.floor.max(Some(token));
                None
            }
        };
        if let Some(record) = record {
            self.records.insert(name.clone(), record);
        }
    }

    pub(crate) fn inspect(&mut self, name: &LeaseName) -> Inspection {
        self.expire_sessions();
        if let Some(node) = self.nodes.get(name) {
            let mut inspection = Inspection::free(name.clone());
            inspection.holders.push(node.view());
            return inspection;
        }
        Record::inspect(self.records.get(name), name, self.clock.now(), self.floor)
    }
}

impl Node {
    fn view(&self) -> HolderView {
        let mut view = HolderView::new(&self.owner, self.token);
        view.info = self.info.clone();
        view
    }
}

/// The store with sessions.
impl Inner {
    fn expire_sessions(&mut self) {
        let now = self.clock.now();
        self.sessions.retain(|_, session| now < session.ends);
        let sessions = &self.sessions;
        self.nodes.retain(|_, node| sessions.contains_key(&node.session));
    }

    pub(crate) fn open(&mut self, ttl: Duration) -> u64 {
        self.transactions += 1;
        let ends = self.clock.now() + ttl;
        self.sessions.insert(self.transactions, Session { ttl, ends });
        self.transactions
    }

    /// Keeps a session alive: whether each owner still has its node; none when the session has ended.
    pub(crate) fn beat(&mut self, session: u64, claims: &[Claim]) -> Option<Vec<Result<(), LostCause>>> {
        self.expire_sessions();
        let now = self.clock.now();
        let alive = self.sessions.get_mut(&session)?;
        alive.ends = now + alive.ttl;
        let answers = claims.iter().map(|claim| match self.nodes.get(&claim.name) {
            Some(node) if node.owner == claim.owner && node.session == session => Ok(()),
            Some(node) => Err(LostCause::taken(&node.view())),
            None => Err(LostCause::ExpiredInStore),
        });
        Some(answers.collect())
    }

    pub(crate) fn create(&mut self, session: u64, request: &AcquireRequest) -> Result<Created, BackendError> {
        self.expire_sessions();
        if self.buried.contains(&request.owner) {
            return Err(late(&request.name));
        }
        if !self.sessions.contains_key(&session) {
            return Ok(Created::NoSession);
        }
        if let Some(node) = self.nodes.get(&request.name) {
            let own = node.owner == request.owner && node.session == session;
            return Ok(if own {
                Created::Node(node.token)
            } else {
                Created::Held(Contention::new(Some(node.view()), None))
            });
        }
        self.transactions += 1;
        let native = self.transactions.max(request.token_floor.map_or(0, |floor| floor.get() + 1));
        self.transactions = native;
        let token = Token::new(native).map_err(|_| exhausted(&request.name))?;
        let node = Node { session, owner: request.owner, token, info: request.holder_info.clone() };
        self.nodes.insert(request.name.clone(), node);
        Ok(Created::Node(token))
    }

    pub(crate) fn delete(&mut self, claim: &Claim) -> Released {
        self.expire_sessions();
        self.buried.insert(claim.owner);
        match self.nodes.get(&claim.name) {
            Some(node) if node.owner == claim.owner => {
                self.nodes.remove(&claim.name);
                Released::Released
            }
            Some(node) => Released::NotHeld { by: Some(node.view()) },
            None => Released::AlreadyReleased,
        }
    }
}

/// The resource.
impl Inner {
    /// A write under a token: accepted unless a larger one was seen.
    pub(crate) fn present(&mut self, name: &LeaseName, token: Token) -> Fenced {
        let highest = self.marks.entry(name.clone()).or_insert(token);
        if *highest > token {
            return Fenced::Stale(Stale { presented: token, highest: *highest });
        }
        *highest = token;
        Fenced::Accepted
    }
}
