//! A process's connection to the store: the backend that its client is made with.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, BootTime, Claim, Contention, Declared, Expiry,
    Facets, Grant, Inspection, LeaseBackend, LeaseName, LostCause, OwnerId, Profile, ReleaseRequest,
    Released, RenewAnswer, Renewal, TokenSource, TtlChange, WaitMode, Waiter, Wakeup, Wakeups, async_trait,
};

use crate::counts::Counts;
use crate::net::Net;
use crate::plan::Kind;
use crate::store::{Created, Store};

/// Whom a release wakes: the waiters of each process.
pub(crate) type Ears = Arc<Vec<Arc<Wakeups>>>;

/// One connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) process: usize,
    pub(crate) net: Net,
    pub(crate) store: Store,
    pub(crate) ears: Ears,
    pub(crate) context: BackendContext,
    pub(crate) timeout: Duration,
    profile: Profile,
    session: Arc<Mutex<SessionState>>,
    /// One session at a time: a second one would be kept alive instead of that which has the nodes.
    opening: Arc<tokio::sync::Mutex<()>>,
}

/// The session of a process, as the process knows it.
#[derive(Default)]
struct SessionState {
    id: Option<u64>,
    /// Before the last heartbeat that was acknowledged.
    anchor: BootTime,
    ttl: Duration,
    /// When each owner was last asked for, by an attempt or a renewal, until it is released.
    asked: HashMap<OwnerId, BootTime>,
}

impl Link {
    pub(crate) fn new(
        kind: Kind,
        (process, net, store, ears): (usize, Net, Store, Ears),
        context: BackendContext,
        (ttl, timeout): (Duration, Duration),
    ) -> Self {
        let mut profile = Profile::new("sim").with_wait(WaitMode::Notify);
        if kind == Kind::Session {
            profile = profile.with_keep_for(Declared::No).with_ttl_range(ttl, ttl, Duration::from_millis(1));
            profile.expiry = Expiry::Session;
            profile.token = TokenSource::Native;
            profile.ttl_change = TtlChange::Refused;
        }
        let session = Arc::new(Mutex::new(SessionState { ttl, ..SessionState::default() }));
        Link { process, net, store, ears, context, timeout, profile, session, opening: Arc::default() }
    }

    fn session(&self) -> MutexGuard<'_, SessionState> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// One call, for as long as an operation may take.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        op: &'static str,
        apply: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BackendError> {
        self.net.ask(self.process, &self.context, self.timeout, op, apply).await
    }

    /// Tells every process that a name may be free. Each message may get lost.
    fn tell_of(&self, name: LeaseName) -> impl FnOnce() + Send + 'static {
        let (net, ears) = (self.net.clone(), Arc::clone(&self.ears));
        move || {
            for process in 0..ears.len() {
                let (ears, name) = (Arc::clone(&ears), name.clone());
                net.notify(process, move || ears[process].wake(&name));
            }
        }
    }

    /// A session with a heartbeat that is younger than half a ttl, and that heartbeat.
    async fn fresh_session(&self) -> Result<(u64, BootTime), BackendError> {
        let _one = self.opening.lock().await;
        let now = self.context.now();
        let (id, anchor, ttl) = {
            let session = self.session();
            (session.id, session.anchor, session.ttl)
        };
        if let Some(id) = id {
            if now.since(anchor) < ttl / 2 {
                return Ok((id, anchor));
            }
            let store = self.store.clone();
            if self.ask("beat", move || store.lock().beat(id, &[])).await?.is_some() {
                return Ok((id, self.acknowledged(id, now)));
            }
            self.forget(id);
        }
        let (store, sent_at) = (self.store.clone(), self.context.now());
        let id = self.ask("open", move || store.lock().open(ttl)).await?;
        let mut session = self.session();
        session.id = Some(id);
        session.anchor = sent_at;
        Ok((id, sent_at))
    }

    /// A heartbeat of `id` that was sent at `sent_at` was answered: the youngest one counts.
    fn acknowledged(&self, id: u64, sent_at: BootTime) -> BootTime {
        let mut session = self.session();
        if session.id == Some(id) {
            session.anchor = session.anchor.max(sent_at);
            session.anchor
        } else {
            sent_at
        }
    }

    /// The session has ended.
    fn forget(&self, id: u64) {
        let mut session = self.session();
        if session.id == Some(id) {
            session.id = None;
        }
    }

    async fn create(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.session().asked.insert(request.owner, request.sent_at);
        loop {
            let (id, _) = self.fresh_session().await?;
            let (store, asked) = (self.store.clone(), request.clone());
            match self.ask("acquire", move || store.lock().create(id, &asked)).await?? {
                Created::NoSession => self.forget(id),
                Created::Held(contention) => return Ok(Attempt::Held(contention)),
                Created::Node(token) => {
                    let session = self.session();
                    if session.id != Some(id) {
                        // Its node goes with the session that was given up meanwhile.
                        drop(session);
                        continue;
                    }
                    let mut grant = Grant::of(request, token);
                    // The session's countdown began with its last heartbeat, not with this call (I3).
                    grant.anchor = session.anchor;
                    grant.ttl = session.ttl;
                    return Ok(Attempt::Granted(grant));
                }
            }
        }
    }

    async fn beat(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let all =
            |answer: Result<RenewAnswer, BackendError>| renewals.iter().map(|_| answer.clone()).collect();
        let sent_at = self.context.now();
        let (id, ttl) = {
            let mut session = self.session();
            session.asked.extend(renewals.iter().map(|renewal| (renewal.claim.owner, sent_at)));
            (session.id, session.ttl)
        };
        let Some(id) = id else { return all(Ok(RenewAnswer::Lost(LostCause::SessionEnded))) };
        let claims: Vec<Claim> = renewals.iter().map(|renewal| renewal.claim.clone()).collect();
        let store = self.store.clone();
        match self.ask("renew", move || store.lock().beat(id, &claims)).await {
            Err(error) => all(Err(error)),
            Ok(None) => {
                self.forget(id);
                all(Ok(RenewAnswer::Lost(LostCause::SessionEnded)))
            }
            Ok(Some(answers)) => {
                let anchor = self.acknowledged(id, sent_at);
                let answer = |found: Result<(), LostCause>| match found {
                    // A node that was seen after this heartbeat was sent lives as long as the session.
                    Ok(()) => RenewAnswer::Renewed { anchor: anchor.min(sent_at), ttl, revoke: None },
                    Err(cause) => RenewAnswer::Lost(cause),
                };
                answers.into_iter().map(|found| Ok(answer(found))).collect()
            }
        }
    }

    /// A release got no answer. Its client tries again until the grant has run out by itself; then it is for the store
    /// to end it, whatever else keeps the session alive (I11). What a client never releases, or gives up earlier,
    /// stays: so a client that cleans up too little is found.
    fn unreleased(&self, claim: Claim) {
        let mut session = self.session();
        let asked = session.asked.get(&claim.owner).copied();
        if asked.is_some_and(|asked| self.context.now().since(asked) >= session.ttl) {
            session.asked.remove(&claim.owner);
            drop(session);
            drop(self.context.io().spawn(self.clone().expire(claim)));
        }
    }

    /// Ends a grant whose time is over, however many tries that takes: expiry does not fail.
    async fn expire(self, claim: Claim) {
        loop {
            let (store, over) = (self.store.clone(), claim.clone());
            if self.ask("expire", move || store.lock().delete(&over)).await.is_ok() {
                return;
            }
            self.context.sleep_until(self.context.now() + self.timeout).await;
        }
    }
}

#[async_trait]
impl LeaseBackend for Link {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.profile.refuse(request)?;
        if self.profile.expiry == Expiry::Session {
            return self.create(request).await;
        }
        let (store, request) = (self.store.clone(), request.clone());
        self.ask("acquire", move || store.lock().acquire(&request)).await?
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let answers = if self.profile.expiry == Expiry::Session {
            self.beat(renewals).await
        } else {
            let (store, asked) = (self.store.clone(), renewals.to_vec());
            let answers = self.ask("renew", move || store.lock().renew(&asked)).await;
            answers.unwrap_or_else(|error| renewals.iter().map(|_| Err(error.clone())).collect())
        };
        // These come after the holder's own deadline (I3), so they are not the cause that it reports.
        for answer in &answers {
            if let Ok(RenewAnswer::Lost(cause)) = answer {
                Counts::add_for("renewal refused", cause.word());
            }
        }
        answers
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let tell = self.tell_of(request.claim.name.clone());
        let (store, request) = (self.store.clone(), request.clone());
        let session = self.profile.expiry == Expiry::Session;
        let claim = request.claim.clone();
        let answer = self
            .ask("release", move || {
                let answer = if session {
                    store.lock().delete(&request.claim)
                } else {
                    store.lock().release(&request)
                };
                if matches!(answer, Released::Released) {
                    tell();
                }
                answer
            })
            .await;
        match &answer {
            Ok(_) => _ = self.session().asked.remove(&claim.owner),
            Err(_) => self.unreleased(claim),
        }
        answer
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let (store, name) = (self.store.clone(), name.clone());
        self.ask("inspect", move || store.lock().inspect(&name)).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        let woken = self.ears[self.process].subscribe(&request.name);
        Ok(Box::new(Listening { woken, context: self.context.clone() }))
    }

    fn facets(&self) -> Facets<'_> {
        Facets::default()
    }

    async fn close(&self) {}
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").field("process", &self.process).finish_non_exhaustive()
    }
}

/// Woken by a notification; looks again when the holder it saw has run out, and now and then.
#[derive(Debug)]
struct Listening {
    woken: Wakeup,
    context: BackendContext,
}

/// Between two looks of a waiter that hears nothing.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(1);

#[async_trait]
impl Waiter for Listening {
    async fn wait(&mut self, seen: &Contention) {
        let end = self.context.now() + seen.remaining.unwrap_or(LOOK_EVERY).min(LOOK_EVERY);
        tokio::select! {
            biased;
            () = self.woken.woken() => {}
            () = self.context.sleep_until(end) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::{Lease, Settings, TryAcquire};

    use super::*;
    use crate::clock::{MachineClock, TrueTime};
    use crate::plan::{SECOND, Weather};
    use crate::process::Process;
    use crate::run::World;

    const TTL_NS: u64 = 2 * SECOND;
    const TTL: Duration = Duration::from_nanos(TTL_NS);

    /// One process, whose session lives on whatever becomes of its grants.
    struct Alone {
        time: TrueTime,
        world: World,
        process: Process,
        link: Link,
    }

    impl Alone {
        fn new() -> Self {
            fastrand::seed(1);
            let time = TrueTime::default();
            let clock = MachineClock::new(&time, SECOND * 1_000, 0);
            let world = World {
                net: Net::new(time.clone(), fastrand::Rng::with_seed(1), Weather::default(), 1),
                store: Store::new(Arc::clone(&clock)),
                records: None,
                ears: Arc::new(vec![Wakeups::new()]),
                kind: Kind::Session,
                ttl: TTL,
                timeout: TTL / 4,
            };
            let (process, link) = world.connect(0, clock);
            Alone { time, world, process, link }
        }

        /// Lets so many quarters of a ttl pass.
        fn pass(&mut self, quarters: u32) {
            for _ in 0..quarters {
                let end = self.time.get() + TTL_NS / 4;
                while self.time.get() < end {
                    self.world.net.happen();
                    self.process.run(false);
                    let next = self.world.net.next().min(self.process.next_wake());
                    self.time.set(next.clamp(self.time.get(), end));
                }
                let session = self.link.session().id;
                if let Some(id) = session {
                    self.world.store.lock().beat(id, &[]);
                }
            }
        }

        /// One try; none where the name is taken.
        fn try_acquire(&mut self) -> Option<Lease> {
            let (client, answer) = (self.process.client.clone(), Arc::new(Mutex::new(None)));
            let answered = Arc::clone(&answer);
            self.process.spawn(async move {
                let tried = client.try_acquire(&name(), &Settings::new().ttl(TTL)).await;
                *answered.lock().expect("ours") = Some(tried);
            });
            self.pass(1);
            let tried = answer.lock().expect("ours").take();
            match tried {
                Some(Ok(TryAcquire::Granted(lease))) => Some(lease),
                Some(Ok(TryAcquire::Held(_))) => None,
                other => panic!("{other:?}"),
            }
        }

        fn is_taken(&self) -> bool {
            self.world.store.lock().inspect(&name()).holder().is_some()
        }
    }

    fn name() -> LeaseName {
        "n".parse().expect("legal")
    }

    #[test]
    fn a_grant_that_cannot_be_released_ends_with_its_time() {
        let mut alone = Alone::new();
        let lease = alone.try_acquire().expect("nobody has it");
        // For longer than its client tries to release it.
        alone.world.net.cut(0, TTL_NS * 3 / 2);
        drop(lease);
        alone.pass(6);
        assert!(alone.is_taken(), "a release has arrived");
        alone.pass(4);
        assert!(alone.try_acquire().is_some());
    }

    #[test]
    fn a_grant_that_nobody_releases_stays_as_long_as_its_session() {
        let mut alone = Alone::new();
        let link = alone.link.clone();
        alone.process.spawn(async move {
            let request = AcquireRequest::new(name(), OwnerId::random(), TTL, link.context.now());
            assert!(matches!(link.acquire(&request).await, Ok(Attempt::Granted(_))));
        });
        alone.pass(40);
        assert!(alone.try_acquire().is_none());
        assert!(alone.try_acquire().is_none());
    }
}
