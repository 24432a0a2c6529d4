//! A process as the store sees it, and what a case asks of the store through it.

use std::time::{Duration, Instant};

use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Contention, Effect, ErrorKind, FencedStore,
    Grant, Inspection, Lease, LeaseAdmin, LeaseBackend, LeaseClient, LeaseName, OwnerId, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Settings, Token, TryAcquire, Watchdog, WatchdogStats,
};

use crate::case::check;
use crate::retry::CallRetries;
use crate::{Failed, Faulty};

/// A busy store is asked again so much later.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// A backend may give up an acquire when its ttl is over, and the shortest ttl can be less than a busy server needs to
/// answer. The same owner then asks again, which the contract allows.
const SHORT_RETRIES: u32 = 5;

/// A simulated process: a watchdog, a connection and a client. Clones share all state.
#[derive(Clone)]
pub struct Node {
    /// Renews the leases of `client`.
    pub watchdog: Watchdog,
    /// The connection; every call of `client` passes through it.
    pub store: Faulty,
    /// A client over `store`.
    pub client: LeaseClient,
    pub(crate) ttl: Duration,
    /// How long the store may be busy with what others ask of it.
    pub(crate) busy_for: Duration,
    pub(crate) retries: CallRetries,
}

impl Node {
    /// Changes whenever something is asked of the store, or of the watchdog.
    pub(crate) fn activity(&self) -> (u64, WatchdogStats) {
        (self.store.begun(), self.watchdog.stats())
    }

    /// The context that the backend was created with.
    pub fn context(&self) -> BackendContext {
        self.watchdog.context()
    }

    /// The store's guarantees and limits.
    pub fn profile(&self) -> &Profile {
        self.store.profile()
    }

    /// The TTL for leases that should expire during a case: about 9 s in virtual time, 1 s in real time, or
    /// the store's minimum.
    pub fn ttl(&self) -> Duration {
        self.ttl.max(self.profile().ttl_min)
    }

    /// A TTL that outlives the case.
    pub fn long_ttl(&self) -> Duration {
        Duration::from_secs(300).min(self.profile().ttl_max)
    }

    /// A request of a fresh owner, sent now.
    pub fn request(&self, name: &LeaseName, ttl: Duration) -> AcquireRequest {
        AcquireRequest::new(name.clone(), OwnerId::random(), ttl, self.context().now())
    }

    /// One attempt.
    ///
    /// # Errors
    /// The backend's error.
    pub async fn attempt(&self, request: &AcquireRequest) -> Result<Attempt, Failed> {
        let mut request = request.clone();
        let started = Instant::now();
        let mut retries = if request.store_ttl < self.ttl() { SHORT_RETRIES } else { 0 };
        loop {
            request.sent_at = self.context().now();
            let answer = self.store.acquire(&request).await;
            // A timeout may close the connection, and the reconnect has no more time than the call had.
            let is_late = |kind| matches!(kind, ErrorKind::Timeout | ErrorKind::Unavailable);
            if let Err(error) = &answer
                && retries > 0
                && is_late(error.kind())
            {
                self.retries.note(error);
                retries -= 1;
                continue;
            }
            if !self.retries_while_busy(&answer, started) {
                return Ok(answer?);
            }
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    }

    /// An attempt that must be granted.
    ///
    /// # Errors
    /// [`Failed`] when it is refused.
    pub async fn granted(&self, request: &AcquireRequest) -> Result<Grant, Failed> {
        let (name, ttl) = (&request.name, request.store_ttl);
        let grant = match self.attempt(request).await? {
            Attempt::Granted(grant) => grant,
            Attempt::Held(seen) => return Err(unexpected_refusal(name, &seen)),
        };
        check!(grant.name == *name, "expected a grant of {name:?}, got one of {:?}", grant.name);
        check!(grant.owner == request.owner, "expected a grant to the requesting owner, got another owner's");
        check!(grant.ttl >= ttl, "expected a TTL of at least {ttl:?}, got {:?}", grant.ttl);
        Ok(grant)
    }

    /// A grant of `name` to a fresh owner.
    ///
    /// # Errors
    /// [`Failed`] when it is refused.
    pub async fn grant(&self, name: &LeaseName, ttl: Duration) -> Result<Grant, Failed> {
        self.granted(&self.request(name, ttl)).await
    }

    /// An attempt of a fresh owner that must be refused.
    ///
    /// # Errors
    /// [`Failed`] when it is granted.
    pub async fn refused(&self, name: &LeaseName, ttl: Duration) -> Result<Contention, Failed> {
        let request = self.request(name, ttl);
        match self.attempt(&request).await? {
            Attempt::Held(seen) => Ok(seen),
            Attempt::Granted(grant) => {
                let message = format!(
                    "expected a refusal, but the name was granted beside a holder, with token {}",
                    grant.token
                );
                Err(Failed::second_grant(name, message))
            }
        }
    }

    /// Checks whether `name` is free, by acquiring and releasing it.
    ///
    /// # Errors
    /// The backend's error.
    pub async fn is_free(&self, name: &LeaseName) -> Result<Option<Token>, Failed> {
        match self.attempt(&self.request(name, self.long_ttl())).await? {
            Attempt::Held(_) => Ok(None),
            Attempt::Granted(grant) => {
                self.release(&grant.claim()).await?;
                Ok(Some(grant.token))
            }
        }
    }

    /// One release.
    ///
    /// # Errors
    /// The backend's error.
    pub async fn release(&self, claim: &Claim) -> Result<Released, Failed> {
        self.release_keeping(claim, Duration::ZERO).await
    }

    /// One release that keeps the name taken for `keep_for`.
    ///
    /// # Errors
    /// The backend's error.
    pub async fn release_keeping(&self, claim: &Claim, keep_for: Duration) -> Result<Released, Failed> {
        let started = Instant::now();
        loop {
            let mut request = ReleaseRequest::new(claim.clone(), self.context().now());
            request.keep_for = keep_for;
            let answer = self.store.release(&request).await;
            if !self.retries_while_busy(&answer, started) {
                return Ok(answer?);
            }
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    }

    /// Whether to repeat the call because a shared store is busy. Records the retry.
    fn retries_while_busy<T>(&self, answer: &Result<T, BackendError>, started: Instant) -> bool {
        let Err(error) = answer else { return false };
        let is_busy =
            error.is_retryable() && error.effect() == Effect::None && started.elapsed() < self.busy_for;
        if is_busy {
            self.retries.note(error);
        }
        is_busy
    }

    /// One renewal alone in its batch.
    ///
    /// # Errors
    /// The backend's error, or [`Failed`] unless there is exactly one result.
    pub async fn renew(&self, claim: &Claim, ttl: Duration) -> Result<RenewAnswer, Failed> {
        let renewal = [Renewal::new(claim.clone(), ttl, self.context().now())];
        let mut answers = self.store.renew(&renewal).await;
        check!(answers.len() == 1, "expected one result for one renewal, got {}", answers.len());
        Ok(answers.remove(0)?)
    }

    /// The current state of a name in the store.
    ///
    /// # Errors
    /// The backend's error.
    pub async fn store_inspect(&self, name: &LeaseName) -> Result<Inspection, Failed> {
        let started = Instant::now();
        loop {
            let answer = self.store.inspect(name).await;
            if !self.retries_while_busy(&answer, started) {
                return Ok(answer?);
            }
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    }

    /// The admin facet, if there is one.
    pub fn store_admin(&self) -> Option<&dyn LeaseAdmin> {
        self.store.facets().admin
    }

    /// The admin facet.
    ///
    /// # Errors
    /// [`Failed`] without one: the case needs [`crate::Need::Admin`].
    pub fn admin(&self) -> Result<&dyn LeaseAdmin, Failed> {
        self.store.facets().admin.ok_or_else(|| Failed::new("no admin facet"))
    }

    /// The fenced values.
    ///
    /// # Errors
    /// [`Failed`] without them: the case needs [`crate::Need::Fenced`].
    pub fn fenced(&self) -> Result<&dyn FencedStore, Failed> {
        self.store.facets().fenced.ok_or_else(|| Failed::new("no fenced values"))
    }

    /// As [`Node::admin`], for a call that the case stalls while time passes: [`Bench::settle`](crate::Bench::settle) does not wait for it.
    pub(crate) fn admin_to_stall(&self) -> Result<&dyn LeaseAdmin, Failed> {
        self.store.behind().facets().admin.ok_or_else(|| Failed::new("no admin facet"))
    }

    /// As [`Node::admin_to_stall`], for the fenced values.
    pub(crate) fn fenced_to_stall(&self) -> Result<&dyn FencedStore, Failed> {
        self.store.behind().facets().fenced.ok_or_else(|| Failed::new("no fenced values"))
    }

    /// Settings with [`Node::ttl`].
    pub fn settings(&self) -> Settings {
        Settings::new().ttl(self.ttl())
    }

    /// Acquires a lease with one attempt, which must be granted.
    ///
    /// # Errors
    /// [`Failed`] when it is refused.
    pub async fn lease(&self, name: &LeaseName, settings: &Settings) -> Result<Lease, Failed> {
        match self.client.try_acquire(name, settings).await? {
            TryAcquire::Granted(lease) => Ok(lease),
            TryAcquire::Held(seen) => Err(unexpected_refusal(name, &seen)),
        }
    }
}

#[track_caller]
fn unexpected_refusal(name: &LeaseName, seen: &Contention) -> Failed {
    let holder =
        seen.holder.as_ref().map_or("no holder".to_owned(), |holder| format!("token {}", holder.token));
    Failed::new(format!("expected a grant, but the name was refused; the refusal shows {holder}"))
        .about([name])
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("store", &self.store).finish_non_exhaustive()
    }
}
