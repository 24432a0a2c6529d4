//! The recovery delay: after a server may have lost grants, it gives no new grant for one TTL.
//!
//! 1. For each [incarnation](Incarnation), the client reads the store's [note](Note), works out when grants may last have been
//!    lost, and writes that back.
//! 2. An acquire within its TTL of that time fails as [recovering](BackendError::recovers_in), and is not sent.
//! 3. The check is repeated after the response, because the request may have reached a new server. A refusal by that server is no
//!    proof of a holder either: it may have forgotten the release.
//! 4. A grant stores its TTL. If a longer one has survived the event, the name's last holder probably had that TTL too, and the name
//!    waits for as long.
//!
//! Renewals and releases pass, so surviving leases go on.

mod note;

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, WeakShared};

use crate::backend::{Forgetful, Incarnation};
use crate::contract::incarnation::RecoveryDelay;
use crate::kit::events;
use crate::kit::watch::inspect_many;
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, BootTime, Contention, ErrorKind, Facets,
    HolderView, Inspection, LeaseBackend, LeaseName, Mode, Profile, ReleaseRequest, Released, RenewAnswer,
    Renewal, Semaphore, Waiter, deadline,
};
use note::Note;

/// For how long a note that came with the identity is trusted enough to be replaced.
const NOTE_FRESH_FOR: Duration = Duration::from_secs(1);
/// Each look at a new server has its own timeout, so their number is limited.
const LOOKS_MAX: usize = 4;

/// `store` with the recovery delay, if it is [forgetful](crate::backend::Forgetful). A client adds the delay by itself, so only a
/// wrapper that does not pass that facet on calls this for its parts.
pub fn with_recovery_delay(store: Arc<dyn LeaseBackend>, context: &BackendContext) -> Arc<dyn LeaseBackend> {
    if store.facets().forgetful.is_none() {
        return store;
    }
    Arc::new(Recovering { store, context: context.clone(), shards: Mutex::default() })
}

struct Recovering {
    store: Arc<dyn LeaseBackend>,
    context: BackendContext,
    shards: Mutex<HashMap<u32, Shard>>,
}

type Judging = BoxFuture<'static, Result<Option<Arc<Verdict>>, BackendError>>;

#[derive(Default)]
struct Shard {
    verdict: Option<Arc<Verdict>>,
    /// Concurrent acquires share the requests. The handle is weak, so that those end with the last caller.
    judging: Option<(Arc<Incarnation>, WeakShared<Judging>)>,
}

/// What follows from one incarnation.
struct Verdict {
    server: Arc<Incarnation>,
    note: Note,
    /// See [`Note::age`].
    age: Option<Duration>,
    survivors: Mutex<Survivors>,
}

/// The TTLs of surviving records, for the names that were asked for during their delay.
#[derive(Default)]
struct Survivors {
    ttls: HashMap<LeaseName, Duration>,
    /// When the last of those delays ends.
    needed_until: BootTime,
}

fn is_same(one: &Incarnation, other: &Incarnation) -> bool {
    (&one.process, &one.lineage, one.survives_restart, one.replication)
        == (&other.process, &other.lineage, other.survives_restart, other.replication)
}

/// The TTL that the delay of `request` is based on. `None` for a lease that only guards leasehold's own fenced values.
fn ttl_of(request: &AcquireRequest) -> Option<Duration> {
    let is_internal = request.name.as_str().starts_with(LeaseName::RESERVED);
    match request.mode {
        Mode::Exclusive if is_internal => None,
        _ if request.holder_info.is_detached() => Some(deadline::DEFAULT_TTL),
        _ => Some(request.store_ttl),
    }
}

/// The leases that `request` may be granted.
fn leases_of(request: &AcquireRequest) -> Vec<LeaseName> {
    match (request.mode, Semaphore::of(&request.name)) {
        (Mode::Permits(permits), Some(semaphore)) => semaphore.permits(permits.span),
        _ => vec![request.name.clone()],
    }
}

fn longest_ttl<'a>(holders: impl IntoIterator<Item = &'a HolderView>) -> Duration {
    holders.into_iter().filter_map(|holder| holder.info.ttl()).max().unwrap_or_default()
}

/// A login that may not use the note still has what the server and this client know.
fn unless_refused<T: Default>(result: Result<T, BackendError>) -> Result<T, BackendError> {
    result.or_else(|error| if error.is_outage() { Err(error.for_unsent_call()) } else { Ok(T::default()) })
}

/// Reads the note of `server`, which had `name`, and brings it up to date. Returns `None` if another server has answered.
async fn judge(
    store: &dyn Forgetful,
    context: &BackendContext,
    name: &LeaseName,
    server: Arc<Incarnation>,
    known: Option<&Note>,
) -> Result<Option<Arc<Verdict>>, BackendError> {
    let revise = |stored: Option<&[u8]>| {
        let stored = Note::decode(stored);
        let note = Note::of(&server, stored.as_ref(), known);
        (stored.as_ref() == Some(&note), note)
    };
    // Another client may have noticed the event since, and replacing its note would start the delay again.
    let is_fresh = context.now().since(server.read.end) < NOTE_FRESH_FOR;
    let (is_current, note) = match server.note.as_ref().map(|stored| revise(stored.as_deref())) {
        Some((is_current, note)) if is_current || is_fresh => (is_current, note),
        _ => {
            let stored = unless_refused(store.recall(&server).await)?;
            context.restart_timeouts(context.now());
            // A successor's note would look like one more event, and replacing it would start the delay again.
            if store.incarnation(name).is_some_and(|now| !is_same(&now, &server)) {
                return Ok(None);
            }
            revise(stored.as_deref())
        }
    };
    if !is_current && context.may_create() {
        unless_refused(store.remember(&server, &note.encode()).await)?;
        context.restart_timeouts(context.now());
    }
    Ok(Some(Arc::new(Verdict { age: note.age(&server), note, server, survivors: Mutex::default() })))
}

impl Incarnation {
    /// What is left of the recovery delay for a grant that has no TTL and passes through no client. It counts as the default TTL.
    /// There is no delay without a [note](Incarnation::note), since no client has then left a lease.
    pub fn recovers_in(&self) -> Option<Duration> {
        let stored = Note::decode(self.note.as_ref()?.as_deref())?;
        let age = Note::of(self, Some(&stored), None).age(self)?;
        (deadline::DEFAULT_TTL + deadline::drift(deadline::DEFAULT_TTL)).checked_sub(age)
    }
}

impl Verdict {
    /// When a delay of `ttl` ends, if that is after `now`.
    fn delays_until(&self, ttl: Duration, now: BootTime) -> Option<BootTime> {
        let until = self.server.read.end + ttl.saturating_add(deadline::drift(ttl)).checked_sub(self.age?)?;
        (now < until).then_some(until)
    }

    fn survivor_of(&self, name: &LeaseName, now: BootTime) -> Option<Duration> {
        let mut survivors = self.survivors.locked();
        if now >= survivors.needed_until {
            survivors.ttls = HashMap::new();
        }
        survivors.ttls.get(name).copied()
    }

    /// Keeps the TTL of the `survivor` of `name` until `until`. Returns whether no delay was under way.
    fn keep(&self, name: &LeaseName, survivor: Duration, until: BootTime) -> bool {
        let mut survivors = self.survivors.locked();
        let is_first = survivors.ttls.is_empty();
        survivors.ttls.insert(name.clone(), survivor);
        survivors.needed_until = survivors.needed_until.max(until);
        is_first
    }

    fn refusal(&self, backend: &'static str, left: Duration) -> BackendError {
        let cause = match self.note.is_first() {
            true => "the server has just started, and may have lost its leases with its data",
            false => {
                "the server has restarted or failed over, and may have forgotten leases that are still held"
            }
        };
        let seconds = left.as_millis().div_ceil(1000);
        let mut message =
            format!("{cause}; nothing is granted for another {seconds}s, until they have expired");
        if let Some(parameter) = self.server.opt_out {
            let condition = if self.note.is_first() { "the server is new" } else { "every write is fenced" };
            message.push_str(&format!(". If {condition}, {parameter} in the store URL skips this delay"));
        }
        // why: the caller marks the error if the request was sent.
        BackendError::refusal(ErrorKind::Unavailable, backend, "acquire", message).with_recovery(left)
    }
}

impl Recovering {
    /// The verdict on the server that has `name` now.
    async fn verdict(&self, name: &LeaseName) -> Result<Option<Arc<Verdict>>, BackendError> {
        for _ in 0..LOOKS_MAX {
            let Some(server) = self.store.facets().forgetful.and_then(|store| store.incarnation(name)) else {
                return Ok(None);
            };
            let (known, judging) = {
                let mut shards = self.shards.locked();
                let shard = shards.entry(server.shard).or_default();
                let known = match &shard.verdict {
                    Some(verdict) if is_same(&verdict.server, &server) => {
                        return Ok(Some(Arc::clone(verdict)));
                    }
                    known => known.clone(),
                };
                let under_way = shard.judging.as_ref().filter(|(judged, _)| is_same(judged, &server));
                let judging = under_way.and_then(|(_, judging)| judging.upgrade()).unwrap_or_else(|| {
                    let judging = self.judging(name.clone(), Arc::clone(&server), known.clone()).shared();
                    shard.judging = judging.downgrade().map(|weak| (Arc::clone(&server), weak));
                    judging
                });
                (known, judging)
            };
            let verdict = judging.await?;
            // The next round checks that the server has not changed meanwhile.
            let mut shards = self.shards.locked();
            let shard = shards.entry(server.shard).or_default();
            if verdict.is_none() {
                shard.judging = None;
            } else if shard.verdict.as_ref().map(Arc::as_ptr) == known.as_ref().map(Arc::as_ptr) {
                shard.verdict = verdict;
            }
        }
        let message = "the server's identity keeps changing: check that its address leads to one primary";
        Err(BackendError::refusal(ErrorKind::Unavailable, self.profile().name, "acquire", message))
    }

    fn judging(&self, name: LeaseName, server: Arc<Incarnation>, known: Option<Arc<Verdict>>) -> Judging {
        let (store, context) = (Arc::clone(&self.store), self.context.clone());
        Box::pin(async move {
            let Some(store) = store.facets().forgetful else { unreachable!("it has shown an incarnation") };
            judge(store, &context, &name, server, known.as_ref().map(|known| &known.note)).await
        })
    }

    /// The longest TTL among the holders that `request` competes with.
    async fn inspect_survivors(&self, request: &AcquireRequest) -> Result<Duration, BackendError> {
        let seen = inspect_many(&*self.store, &leases_of(request)).await?;
        Ok(longest_ttl(seen.iter().flat_map(|seen| &seen.holders)))
    }

    /// Fails while `request` has to wait for the server of `lease`. `holder` has just refused the request.
    async fn check(
        &self,
        lease: &LeaseName,
        request: &AcquireRequest,
        ttl: Duration,
        holder: Option<&HolderView>,
    ) -> Result<(), BackendError> {
        let name = &request.name;
        let Some(verdict) = self.verdict(lease).await?.filter(|it| it.age.is_some()) else { return Ok(()) };
        let now = self.context.now();
        let survivor = match verdict.survivor_of(name, now) {
            // Nothing has survived on a first server, and a local client may have been granted any TTL there.
            _ if verdict.note.is_first() => Duration::ZERO,
            None if verdict.delays_until(ttl, now).is_some() => {
                Box::pin(self.inspect_survivors(request)).await?
            }
            known => known.unwrap_or_default().max(longest_ttl(holder)),
        };
        let Some(until) = verdict.delays_until(ttl.max(survivor), now) else { return Ok(()) };
        let backend = self.profile().name;
        let refusal = verdict.refusal(backend, until.since(self.context.now()));
        if verdict.keep(name, survivor, until) {
            events::recovering(backend, &refusal);
        }
        Err(refusal)
    }
}

#[async_trait]
impl RecoveryDelay for Recovering {
    async fn confirm_refusal(&self, request: &AcquireRequest, seen: &Contention) -> Result<(), BackendError> {
        let Some(ttl) = ttl_of(request) else { return Ok(()) };
        // In a sharded store they are on several servers. Only a server in its delay costs a request.
        for lease in leases_of(request).iter().chain(&seen.rival) {
            self.check(lease, request, ttl, seen.holder.as_ref()).await?;
        }
        Ok(())
    }

    async fn time_since_loss(&self, name: &LeaseName) -> Result<Option<Duration>, BackendError> {
        let verdict = self.verdict(name).await?;
        Ok(verdict.and_then(|it| Some(it.age? + self.context.now().since(it.server.read.end))))
    }
}

#[async_trait]
impl LeaseBackend for Recovering {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let Some(ttl) = ttl_of(request) else { return self.store.acquire(request).await };
        let name = &request.name;
        let named = |error: BackendError| error.in_op("acquire").with_name(name);
        self.check(name, request, ttl, None).await.map_err(named)?;
        let with_ttl = AcquireRequest { holder_info: request.holder_info.with_ttl(ttl), ..request.clone() };
        let attempt = self.store.acquire(&with_ttl).await?;
        match &attempt {
            Attempt::Held(seen) => self.check(name, request, ttl, seen.holder.as_ref()).await,
            Attempt::Granted(_) => {
                self.check(name, request, ttl, None).await.map_err(BackendError::with_unknown_effect)
            }
        }
        .map_err(named)?;
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.store.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.store.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.store.waiter(request).await
    }

    /// Without the facet, so that nobody adds the delay a second time.
    fn facets(&self) -> Facets<'_> {
        Facets { forgetful: None, recovery: Some(self), ..self.store.facets() }
    }

    async fn close(&self) {
        self.store.close().await;
    }
}

impl fmt::Debug for Recovering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}
