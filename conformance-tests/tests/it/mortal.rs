//! A store whose client dies at a chosen point: before a call reaches the store, or before its answer comes back.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::{StreamExt, stream};
use leasehold_core::backend::{Movable, NameStream};
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, Facets, Fenced, FencedStore, FencedValue,
    ForceRelease, Inspection, LeaseAdmin, LeaseBackend, LeaseName, MemoryBackend, Page, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Token, Waiter, async_trait,
};
use tokio::sync::{Notify, Semaphore};

/// How many points a client passes before it dies.
#[derive(Debug)]
pub(crate) struct Life {
    left: AtomicUsize,
    pub(crate) died: Notify,
    /// Closed when the client turns out to have been frozen only.
    frozen: Semaphore,
}

impl Life {
    pub(crate) fn of(points: usize) -> Arc<Self> {
        Arc::new(Life { left: AtomicUsize::new(points), died: Notify::new(), frozen: Semaphore::new(0) })
    }

    /// Lets the client continue, to its end.
    pub(crate) fn thaw(&self) {
        self.frozen.close();
    }

    /// The calls so far of a client with `usize::MAX` points.
    pub(crate) fn calls(&self) -> usize {
        (usize::MAX - self.left.load(Ordering::Relaxed)) / 2
    }

    pub(crate) fn was_thawed(&self) -> bool {
        self.frozen.is_closed()
    }

    async fn point(&self) {
        // A call takes its time.
        tokio::task::yield_now().await;
        let one_less = |left: usize| left.checked_sub(1);
        if self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_err() {
            self.died.notify_one();
            drop(self.frozen.acquire().await);
        }
    }
}

#[derive(Debug)]
pub(crate) struct Mortal {
    store: MemoryBackend,
    life: Arc<Life>,
    /// Whether its login has the right to raise floors.
    pub(crate) may_raise: bool,
    /// Whether it acknowledges a seal without applying it.
    pub(crate) ignores_seals: bool,
    /// A name that this store cannot keep.
    pub(crate) illegal: Option<LeaseName>,
    /// Whether reads of fenced values, the migration's record among them, get no answer.
    pub(crate) is_unreadable: bool,
}

impl Mortal {
    pub(crate) fn new(store: &MemoryBackend, life: &Arc<Life>) -> Self {
        Mortal {
            store: store.clone(),
            life: Arc::clone(life),
            may_raise: true,
            ignores_seals: false,
            illegal: None,
            is_unreadable: false,
        }
    }
}

macro_rules! passing {
    ($self:ident, $call:expr) => {{
        $self.life.point().await;
        let answer = $call.await;
        $self.life.point().await;
        answer
    }};
}

#[async_trait]
impl LeaseBackend for Mortal {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        passing!(self, self.store.acquire(request))
    }
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        passing!(self, self.store.renew(renewals))
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        passing!(self, self.store.release(request))
    }
    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        if self.illegal.as_ref() == Some(name) {
            // why: it was refused.
            let (kind, store) = (ErrorKind::Unsupported, self.store.profile().name);
            return Err(
                BackendError::new(kind, Effect::None, store, "inspect", "no legal name").with_name(name)
            );
        }
        passing!(self, self.store.inspect(name))
    }
    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.store.waiter(request).await
    }
    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.admin = Some(self);
        facets.fenced = Some(self);
        facets.movable = Some(self);
        facets
    }
    async fn close(&self) {
        self.store.close().await;
    }
}

#[async_trait]
impl LeaseAdmin for Mortal {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        passing!(self, LeaseAdmin::list(&self.store, prefix, page))
    }
    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        passing!(self, self.store.force_release(request))
    }
    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        if !self.may_raise {
            // why: it was refused.
            let (kind, name) = (ErrorKind::PermissionDenied, self.store.profile().name);
            return Err(BackendError::new(kind, Effect::None, name, "raise_floor", "this login may not"));
        }
        if self.ignores_seals && token.native() == Token::NATIVE_MAX {
            return Ok(());
        }
        passing!(self, self.store.raise_floor(name, token))
    }
    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        passing!(self, self.store.raise_epoch())
    }
    async fn prepare(&self) -> Result<(), BackendError> {
        self.store.prepare().await
    }
    async fn probe(&self) -> Result<(), BackendError> {
        self.store.probe().await
    }
}

#[async_trait]
impl FencedStore for Mortal {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        passing!(self, self.store.advance(name, token))
    }
    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        passing!(self, self.store.put(name, key, value, token))
    }
    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        if self.is_unreadable {
            // why: a read changes nothing.
            return Err(BackendError::new(
                ErrorKind::Unavailable,
                Effect::None,
                "memory",
                "get",
                "no answer",
            ));
        }
        passing!(self, self.store.get(name, key))
    }
    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        passing!(self, FencedStore::list(&self.store, name, prefix))
    }
    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        passing!(self, self.store.purge(name, token))
    }
}

#[async_trait]
impl Movable for Mortal {
    async fn epoch(&self) -> Result<u64, BackendError> {
        passing!(self, self.store.epoch())
    }
    fn fenced_names(&self) -> NameStream<'_> {
        let point = || stream::once(self.life.point()).filter_map(|()| std::future::ready(None));
        point().chain(self.store.fenced_names()).chain(point()).boxed()
    }
}
