//! A store that misbehaves on command, for the tests of what a holder may rely on.

#![allow(dead_code)] // each test uses a part of it

use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, Mutex};

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, Facets, Grant, Inspection, LeaseBackend,
    LeaseName, MemoryBackend, OwnerId, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Token,
    Waiter, Watchdog, async_trait,
};

type Hook<A, R> = Mutex<Option<Box<dyn Fn(A) -> R + Send>>>;

/// The memory backend, with calls that misbehave on command.
pub(crate) struct Moody {
    inner: MemoryBackend,
    /// Called before a renewal; an error is its answer.
    renew: Hook<(), Result<(), BackendError>>,
    /// Called with the renewals of each call.
    pub(crate) renewals: Hook<Vec<Renewal>, ()>,
    /// Called before somebody looks.
    pub(crate) inspect: Hook<(), ()>,
    /// Called after a grant; its token is the one that the caller sees.
    pub(crate) token: Hook<Token, Token>,
    /// The floor of each acquire.
    pub(crate) floors: Mutex<Vec<Option<Token>>>,
    /// Called before an acquire, which yields afterwards, so that a timeout can end it.
    pub(crate) acquire: Hook<OwnerId, ()>,
    /// Called in place of a subscription, which then never ends.
    pub(crate) waiter: Hook<OwnerId, ()>,
    /// What is not answered.
    silent: Mutex<HashSet<&'static str>>,
}

impl Moody {
    pub(crate) fn new(watchdog: &Watchdog) -> Arc<Self> {
        Self::over(MemoryBackend::new(watchdog.context()))
    }

    pub(crate) fn over(inner: MemoryBackend) -> Arc<Self> {
        Arc::new(Moody {
            inner,
            renew: Mutex::default(),
            renewals: Mutex::default(),
            inspect: Mutex::default(),
            token: Mutex::default(),
            floors: Mutex::default(),
            acquire: Mutex::default(),
            waiter: Mutex::default(),
            silent: Mutex::default(),
        })
    }

    pub(crate) fn on_renew(&self, f: impl Fn(()) -> Result<(), BackendError> + Send + 'static) {
        *self.renew.lock().expect("hook") = Some(Box::new(f));
    }

    /// From now on `op` fails, and nobody knows what became of it; or it is answered again.
    pub(crate) fn silence(&self, op: &'static str, silent: bool) {
        let mut ops = self.silent.lock().expect("ops");
        if silent {
            ops.insert(op)
        } else {
            ops.remove(op)
        };
    }

    fn answers(&self, op: &'static str) -> Result<(), BackendError> {
        if self.silent.lock().expect("ops").contains(op) { Err(unknown()) } else { Ok(()) }
    }
}

/// Returns whether the hook is set.
fn call(hook: &Hook<OwnerId, ()>, owner: OwnerId) -> bool {
    hook.lock().expect("hook").as_ref().map(|f| f(owner)).is_some()
}

pub(crate) fn unknown() -> BackendError {
    BackendError::new(ErrorKind::Unavailable, Effect::Unknown, "moody", "renew", "the link is cut")
}

impl fmt::Debug for Moody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Moody")
    }
}

#[async_trait]
impl LeaseBackend for Moody {
    fn profile(&self) -> &Profile {
        self.inner.profile()
    }
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.answers("acquire")?;
        if call(&self.acquire, request.owner) {
            tokio::task::yield_now().await;
        }
        self.floors.lock().expect("floors").push(request.token_floor);
        let attempt = self.inner.acquire(request).await?;
        Ok(match (attempt, &*self.token.lock().expect("hook")) {
            (Attempt::Granted(grant), Some(f)) => Attempt::Granted(Grant::of(request, f(grant.token))),
            (attempt, _) => attempt,
        })
    }
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        if let Some(f) = &*self.renewals.lock().expect("hook") {
            f(renewals.to_vec());
        }
        let refused = match &*self.renew.lock().unwrap_or_else(std::sync::PoisonError::into_inner) {
            Some(f) => f(()).err(),
            None => None,
        };
        let refused = refused.or_else(|| self.answers("renew").err());
        match refused {
            Some(e) => renewals.iter().map(|_| Err(e.clone())).collect(),
            None => self.inner.renew(renewals).await,
        }
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.answers("release")?;
        self.inner.release(request).await
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        if let Some(f) = &*self.inspect.lock().expect("hook") {
            f(());
        }
        self.inner.inspect(name).await
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        if call(&self.waiter, request.owner) {
            std::future::pending::<()>().await;
        }
        self.inner.waiter(request).await
    }
    fn facets(&self) -> Facets<'_> {
        self.inner.facets()
    }
    async fn close(&self) {
        self.inner.close().await;
    }
}
