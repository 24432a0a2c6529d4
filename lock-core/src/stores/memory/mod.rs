//! The memory backend: leases among the tasks and threads of one process, and the plainest example of a
//! backend.
//!
//! Every call is one atomic step under one lock:
//!
//! 1. Read the record of the name ([`Contents`]).
//! 2. Ask the rules of a grant what to answer and what to write ([`Record`](crate::Record), [`ReaderList`](crate::ReaderList)).
//! 3. Write that, and answer.
//!
//! Waiters queue in `waiting`. Operations for people are in `admin`, values that refuse a late writer in `fenced`.
//!
//! # What can go wrong, and where it is handled
//! * The wall clock, of which tokens are made, steps back: a removed record leaves its token in a floor for all
//!   names.
//! * Names are used once and never released: their records are swept now and then.
//! * The future is dropped: none has an await, so that a call is done or was never made.

mod admin;
mod contents;
mod fenced;
mod member;
mod movable;
mod observe;
mod permits;
mod sweep;
mod waiting;

use std::convert::Infallible;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;

use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Convert, Declared, Durability, ErrorKind,
    Facets, Grant, Inspection, LeaseBackend, LeaseName, Mode, Profile, QueueEntries, ReleaseRequest,
    Released, RenewAnswer, Renewal, Semaphore, TokenError, WaitMode, Waiter, Wakeups,
};

pub(crate) use contents::Contents;

/// An in-memory backend for a single process. Clones share their leases.
///
/// Tokens strictly increase for the lifetime of the process. Across restarts, the wall clock is their floor.
/// No other state survives the process.
#[derive(Clone)]
pub struct MemoryBackend {
    store: Arc<Store>,
    context: BackendContext,
    profile: Profile,
    closed: Arc<AtomicBool>,
    grants_permits: bool,
}

#[derive(Default)]
struct Store {
    contents: Mutex<Contents>,
    wakeups: Arc<Wakeups>,
    entries: Arc<QueueEntries>,
}

impl MemoryBackend {
    /// The profile of every memory backend.
    pub const PROFILE: Profile = Profile::new("memory")
        .with_joint_renewal(crate::Declared::Yes)
        .with_reader_keep_for(crate::Declared::Yes)
        .with_shared(crate::Declared::Yes)
        .with_ttl_range(
            Duration::from_millis(20),
            Duration::from_secs(366 * 24 * 3600),
            Duration::from_nanos(1),
        )
        .with_margin(Duration::ZERO)
        .with_batch_max(4096)
        .with_wait(WaitMode::Notify)
        .with_strict_queue()
        .with_durability(Durability::Process);

    /// Creates an empty store.
    pub fn new(context: BackendContext) -> Self {
        Self::declaring(Self::PROFILE, context)
    }

    /// Creates an empty store with a custom profile, which rejects whatever that profile does not declare.
    /// For tests.
    pub fn declaring(profile: Profile, context: BackendContext) -> Self {
        MemoryBackend {
            store: Arc::default(),
            context,
            profile,
            closed: Arc::default(),
            grants_permits: true,
        }
    }

    /// Leaves permits to the client, which takes them one by one, as on most stores.
    #[must_use]
    pub fn without_permits(self) -> Self {
        MemoryBackend { grants_permits: false, ..self }
    }

    /// Returns a handle to the same store for another watchdog, to simulate a second process.
    #[must_use]
    pub fn shared_with(&self, context: BackendContext) -> Self {
        MemoryBackend { context, closed: Arc::default(), ..self.clone() }
    }

    /// Deletes the record of a name without notifying the holder or raising the floor, to simulate a restore
    /// or tampering. For tests.
    pub fn lose_record(&self, name: &LeaseName) {
        self.contents().records.remove(name);
    }

    pub(crate) fn contents(&self) -> MutexGuard<'_, Contents> {
        self.store.contents.locked()
    }

    /// What the store holds, unless this backend was closed.
    fn open(&self, op: &'static str) -> Result<MutexGuard<'_, Contents>, BackendError> {
        if self.closed.load(Ordering::Acquire) {
            // why: the store is not touched any more.
            return Err(self.refusal(ErrorKind::Closed, op, "the store was closed"));
        }
        Ok(self.contents())
    }

    /// Rejects what the profile does not declare. Returns the semaphore of a request for permits.
    fn refuse(&self, request: &AcquireRequest) -> Result<Option<Semaphore>, BackendError> {
        let is_permits = matches!(request.mode, Mode::Permits(_)) && self.grants_permits;
        match is_permits.then(|| Semaphore::of(&request.name)).flatten() {
            Some(semaphore) => self.profile.refuse_ttl(request.store_ttl).map(|()| Some(semaphore)),
            None => self.profile.refuse(request).map(|()| None),
        }
    }

    /// Refuses to keep a name taken where the profile does not declare it.
    fn refuse_keep_for(
        &self,
        op: &'static str,
        keep_for: Duration,
        name: &LeaseName,
    ) -> Result<(), BackendError> {
        if keep_for.is_zero() || self.profile.keep_for == Declared::Yes {
            return Ok(());
        }
        let message = "this store cannot keep a name after its release; nothing was released. Release it \
             immediately, or let it expire";
        // why: refused before the store is touched.
        Err(self.refusal(ErrorKind::Unsupported, op, message).with_name(name))
    }

    /// No larger token exists.
    fn no_token(&self, op: &'static str, error: TokenError) -> BackendError {
        // why: refused before anything is written.
        self.refusal(ErrorKind::TokenRegression, op, error.to_string())
    }

    /// The error of a call that wrote nothing: a step of this store is done as a whole or not at all.
    fn refusal(&self, kind: ErrorKind, op: &'static str, message: impl Into<String>) -> BackendError {
        BackendError::refusal(kind, self.profile.name, op, message)
    }
}

#[async_trait]
impl LeaseBackend for MemoryBackend {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let semaphore = self.refuse(request)?;
        let (now, clock_us) = (self.context.now(), self.context.clock().unix_micros());
        let mut contents = self.open("acquire")?;
        contents.sweep(now);
        let (name, floor) = (&request.name, contents.floor);
        let attempt = match (&semaphore, request.mode) {
            (Some(semaphore), Mode::Permits(permits)) => {
                contents.acquire_permits(semaphore, permits, request, (now, clock_us))
            }
            _ => match contents.refusal(&request.claim(), now) {
                Some(seen) => Ok(Attempt::Held(seen)),
                None => {
                    contents.decide(name, now, |it, found| it.acquire(found, request, now, clock_us, floor))
                }
            },
        };
        let mut attempt = attempt.map_err(|e| self.no_token("acquire", e).with_name(name))?;
        if let Attempt::Granted(grant) = &mut attempt {
            grant.is_unrivalled = request.rival.as_ref().is_some_and(|rival| contents.lacks(rival, now));
            let was_queued = contents.queues.remove(name, request.owner);
            drop(contents);
            if was_queued && semaphore.is_some() {
                self.wake_next(name, now);
            }
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let (now, clock_us) = (self.context.now(), self.context.clock().unix_micros());
        let mut contents = match self.open("renew") {
            Ok(contents) => contents,
            Err(e) => return renewals.iter().map(|_| Err(e.clone())).collect(),
        };
        let mut renew = |renewal: &Renewal| {
            let name = &renewal.claim.name;
            let answer = contents.decide(name, now, |it, found| it.renew(found, renewal, now, clock_us));
            let answer = answer.map_err(|e| self.no_token("renew", e).with_name(name))?;
            Ok(match (answer, contents.revoked.get(&renewal.claim.owner)) {
                (RenewAnswer::Lost(_), Some(revoked)) => RenewAnswer::Lost(revoked.clone()),
                (answer, _) => answer,
            })
        };
        renewals.iter().map(&mut renew).collect()
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let name = &request.claim.name;
        self.refuse_keep_for("release", request.keep_for, name)?;
        let mut contents = self.open("release")?;
        // Caller and store share one clock: its reading serves here.
        let now = request.sent_at;
        let Ok(released) =
            contents.decide(name, now, |it, found| Ok::<_, Infallible>(it.release(found, request, now)));
        if matches!(released, Released::Released) {
            drop(contents);
            self.wake_after_end(name, now);
        } else {
            drop(contents);
            self.remove_entry(&request.claim);
        }
        Ok(released)
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let now = self.context.now();
        let contents = self.open("inspect")?;
        let inspection = contents.inspect(name, now);
        drop(contents);
        Ok(self.with_waiters(inspection))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.refuse(request)?;
        self.open("waiter").map(drop)?;
        Ok(Box::new(waiting::MemoryWaiter::new(self, request).await))
    }

    fn facets(&self) -> Facets<'_> {
        Facets {
            admin: Some(self),
            sweep: Some(self),
            fenced: Some(self),
            movable: Some(self),
            member: Some(self),
            observe: Some(self),
            waiters: Some(self),
            convert: (self.profile.shared == Declared::Yes).then_some(self),
            grants_permits: self.grants_permits,
            checks_rivals: true,
            ..Facets::default()
        }
    }

    async fn close(&self) {
        // The store itself stays for handles made by `shared_with`.
        self.closed.store(true, Ordering::Release);
    }
}

#[async_trait]
impl Convert for MemoryBackend {
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, BackendError> {
        self.profile.refuse(to)?;
        let now = self.context.now();
        let mut contents = self.open("convert")?;
        let Ok(grant) =
            contents.decide(&to.name, now, |it, found| Ok::<_, Infallible>(it.convert(found, from, to, now)));
        drop(contents);
        self.wake_next(&to.name, now);
        Ok(grant)
    }
}

impl MemoryBackend {
    fn with_waiters(&self, inspection: Inspection) -> Inspection {
        let waiting = Some(self.store.wakeups.waiting(&inspection.name) as u64);
        Inspection { waiting, ..inspection }
    }
}

impl fmt::Debug for MemoryBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryBackend").finish_non_exhaustive()
    }
}
