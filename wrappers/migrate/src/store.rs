//! One store of a migration: connected on demand, and named in every error.

use std::fmt;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared};
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use leasehold_core::backend::guard::{MigrationRecord, Part, Place, unsupported};
use leasehold_core::backend::{
    AcquireRequest, Attempt, BackendContext, BootTime, Facets, Fenced, FencedStore, FencedValue,
    ForceRelease, LeaseAdmin, LeaseBackend, Movable, NameStream, Page, Profile, ReleaseRequest, RenewAnswer,
    Renewal, Waiter, async_trait, with_recovery_delay,
};
use leasehold_core::{BackendError, ErrorKind, Inspection, LeaseName, Released, Token};
use parking_lot::Mutex;

use super::decide::{Side, Stage};

/// Connects to one store of a migration. It is called again after a failure, when the store is needed. Until the migration
/// starts, the target is only read now and then, and dropped after each read.
pub type Connector = Box<
    dyn Fn() -> Pin<Box<dyn Future<Output = Result<Arc<dyn LeaseBackend>, BackendError>> + Send>>
        + Send
        + Sync,
>;

/// How a store is connected.
pub(super) struct Link {
    pub(super) connector: Connector,
    /// Nobody else uses what the connector returns, so a store that is not kept may be closed.
    pub(super) is_private: bool,
    pub(super) context: BackendContext,
}

/// The profile of a store that is not connected yet.
static UNKNOWN: Profile = Profile::new("migrate");

pub(super) const fn word(side: Side) -> &'static str {
    match side {
        Side::Source => "source",
        Side::Target => "target",
    }
}

/// The source or the target. It has every facet that a migration needs.
#[derive(Clone)]
pub(super) struct SideStore(Arc<Inner>);

type Connecting = Shared<BoxFuture<'static, Result<(), BackendError>>>;
type Reading = Result<Option<MigrationRecord>, BackendError>;

struct Inner {
    side: Side,
    store: OnceLock<Arc<dyn LeaseBackend>>,
    link: Option<Link>,
    /// The attempt in flight, which all callers share.
    connecting: Mutex<Option<Connecting>>,
    /// A call has asked for the store, so the next connection is kept.
    is_needed: AtomicBool,
    /// What the last connection that no call had asked for has read, and when.
    peeked: Mutex<Option<(Reading, BootTime)>>,
    /// The profile that the first such connection had.
    peeked_profile: OnceLock<Profile>,
    /// That connection, once the migration has started: a call will probably need it.
    spare: Mutex<Option<Arc<dyn LeaseBackend>>>,
    /// Held by the call that uses the I/O thread's connection.
    io_turn: tokio::sync::Mutex<()>,
    is_closed: AtomicBool,
}

impl SideStore {
    /// # Errors
    /// [`ErrorKind::Unsupported`] if the store cannot take part in a migration.
    pub(super) fn connected(
        side: Side,
        store: Arc<dyn LeaseBackend>,
        context: &BackendContext,
    ) -> Result<Self, BackendError> {
        let this = Self::of(side, None);
        let store = usable(store, context).map_err(|e| this.named(e))?;
        this.0.store.get_or_init(|| store);
        Ok(this)
    }

    /// Starts to connect in the background. The target is kept only if it is needed: see [`SideStore::peek`].
    pub(super) fn connecting(side: Side, link: Link) -> Self {
        let this = Self::of(side, Some(link));
        drop(this.attempt());
        this
    }

    fn of(side: Side, link: Option<Link>) -> Self {
        let (store, connecting, peeked, peeked_profile, spare, io_turn, is_closed) = Default::default();
        let is_needed = AtomicBool::new(side == Side::Source);
        let inner = Inner {
            side,
            store,
            link,
            connecting,
            is_needed,
            peeked,
            peeked_profile,
            spare,
            io_turn,
            is_closed,
        };
        SideStore(Arc::new(inner))
    }

    /// The store's profile, if it has ever been connected.
    pub(super) fn known_profile(&self) -> Option<&Profile> {
        self.connected_store().map(|store| store.profile()).or(self.0.peeked_profile.get())
    }

    /// The store, if it is connected.
    pub(super) fn connected_store(&self) -> Option<&dyn LeaseBackend> {
        self.0.store.get().map(|store| &**store)
    }

    /// Where this store keeps its part of the migration's record.
    pub(super) fn place(&self) -> Place<'_> {
        let part = if self.0.side == Side::Source { Part::Out } else { Part::In };
        Place { store: self, backend: self.profile().name, part }
    }

    /// The store, once it is connected.
    pub(super) async fn connect(&self) -> Result<&dyn LeaseBackend, BackendError> {
        if let Some(store) = self.connected_store() {
            return Ok(store);
        }
        self.0.is_needed.store(true, Ordering::SeqCst);
        // The attempt in flight may only be one to peek.
        while let Some(attempt) = self.attempt() {
            attempt.await.map_err(|e| self.named(e))?;
        }
        self.connected_store().ok_or_else(|| self.named(closed()))
    }

    /// Reads the record of a target that may not be needed yet, and keeps no connection for that before the start. So an
    /// answer that is at most `age` old is used instead.
    pub(super) async fn peek(&self, age: Duration) -> Reading {
        let oldest = self.0.link.as_ref().map(|link| link.context.now().before(age));
        let recent = || self.0.peeked.lock().clone().filter(|(_, at)| Some(*at) >= oldest);
        while self.connected_store().is_none() {
            if let Some((found, _)) = recent() {
                return found;
            }
            let Some(attempt) = self.attempt() else { break };
            attempt.await.map_err(|e| self.named(e))?;
        }
        self.place().read().await
    }

    /// Gives up a connection that only reads have used.
    pub(super) fn drop_spare(&self) {
        // One that a call still uses ends with that call.
        let spare = self.0.spare.lock().take().filter(|store| Arc::strong_count(store) == 1);
        if let (Some(store), Some(Link { is_private: true, context, .. })) = (spare, &self.0.link) {
            context.io().spawn(async move { store.close().await });
        }
    }

    /// Joins or starts an attempt to connect; none if it is connected or closed.
    fn attempt(&self) -> Option<Connecting> {
        let Link { context, .. } = self.0.link.as_ref().filter(|_| self.connected_store().is_none())?;
        let mut connecting = self.0.connecting.lock();
        if self.connected_store().is_some() || self.0.is_closed.load(Ordering::SeqCst) {
            return None;
        }
        let start = || {
            // On the I/O thread, so that a caller's timeout does not cancel it.
            let task = context.io().spawn(self.clone().connect_once());
            task.unwrap_or_else(|_| Err(closed())).boxed().shared()
        };
        Some(connecting.get_or_insert_with(start).clone())
    }

    async fn connect_once(self) -> Result<(), BackendError> {
        let Some(link) = &self.0.link else { return Ok(()) };
        let connected = self.open(link).await;
        let attempt = self.0.connecting.lock().take();
        drop(attempt);
        if self.0.is_closed.load(Ordering::SeqCst) {
            self.close().await;
        }
        connected
    }

    async fn open(&self, link: &Link) -> Result<(), BackendError> {
        let (is_needed, spare) = (self.0.is_needed.load(Ordering::SeqCst), self.0.spare.lock().take());
        let store = match spare {
            Some(store) => store,
            None => usable((link.connector)().await?, &link.context)?,
        };
        if is_needed {
            self.0.store.get_or_init(|| store);
            return Ok(());
        }
        let place = Place { store: values(&*store)?, backend: store.profile().name, part: Part::In };
        let (asked_at, found) = (link.context.now(), place.read().await.map_err(|e| self.named(e)));
        let has_started = matches!(&found, Ok(Some(record)) if record.stage != Stage::Source);
        self.0.peeked_profile.get_or_init(|| store.profile().clone());
        *self.0.peeked.lock() = Some((found, asked_at));
        *self.0.spare.lock() = Some(store);
        if !has_started && !self.0.is_needed.load(Ordering::SeqCst) {
            self.drop_spare();
        }
        Ok(())
    }

    /// Stores keep a connection for each runtime that calls them, and the I/O thread has one, to follow the migration. So a
    /// call is polled as if it ran there, and opens no second one. Only one call at a time is, and not on a store that
    /// serves only one: a caller that stalls must not block that thread's own calls.
    pub(super) async fn on_io_connection<T>(&self, call: impl Future<Output = T>) -> T {
        let link = self.0.link.as_ref().filter(|_| self.facets().concurrent_calls != Some(1));
        let Some((link, _turn)) = link.zip(self.0.io_turn.try_lock().ok()) else { return call.await };
        let mut call = pin!(call);
        std::future::poll_fn(|cx| {
            let _entered = link.context.io().enter();
            call.as_mut().poll(cx)
        })
        .await
    }

    pub(super) fn named(&self, error: BackendError) -> BackendError {
        error.with_context(format_args!("{} store", word(self.0.side)))
    }
}

fn closed() -> BackendError {
    // why: nothing was sent.
    BackendError::refusal(ErrorKind::Closed, "migrate", "connect", "the client is closed")
}

/// The store without its guard and with its recovery delay, if it has every facet that a migration needs.
fn usable(
    store: Arc<dyn LeaseBackend>,
    context: &BackendContext,
) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    let store = store.facets().movable.and_then(Movable::unguarded).unwrap_or(store);
    admin(&*store)?;
    values(&*store)?;
    movable(&*store)?;
    Ok(with_recovery_delay(store, context))
}

fn admin(store: &dyn LeaseBackend) -> Result<&dyn LeaseAdmin, BackendError> {
    store.facets().admin.ok_or_else(|| unsupported(store.profile().name, "list of its names"))
}

fn values(store: &dyn LeaseBackend) -> Result<&dyn FencedStore, BackendError> {
    store.facets().fenced.ok_or_else(|| unsupported(store.profile().name, "fenced values"))
}

fn movable(store: &dyn LeaseBackend) -> Result<&dyn Movable, BackendError> {
    store.facets().movable.ok_or_else(|| unsupported(store.profile().name, "way to be sealed"))
}

/// Connects, calls the store or one of its facets, and names the store in an error.
macro_rules! call {
    ($self:ident $(.$facet:ident)? => $($call:tt)+) => {{
        let store = $self.connect().await?;
        $(let store = $facet(store)?;)?
        $self.on_io_connection(store.$($call)+).await.map_err(|e| $self.named(e))
    }};
}

#[async_trait]
impl LeaseBackend for SideStore {
    fn profile(&self) -> &Profile {
        self.known_profile().unwrap_or(&UNKNOWN)
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        call!(self => acquire(request))
    }

    /// Takes a batch of any size: the client's profile may predate this store's.
    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let store = match self.connect().await {
            Ok(store) => store,
            Err(e) => return renewals.iter().map(|_| Err(e.clone())).collect(),
        };
        let batches = renewals.chunks(store.profile().batch_max.max(1)).map(|batch| store.renew(batch));
        let answers = futures_util::future::join_all(batches).await.into_iter().flatten();
        answers.map(|answer| answer.map_err(|e| self.named(e))).collect()
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        call!(self => release(request))
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        // Every job looks at a name first, and may only wait afterwards.
        let spare = self.0.spare.lock().clone();
        let Some(spare) = spare else { return call!(self => inspect(name)) };
        self.on_io_connection(spare.inspect(name)).await.map_err(|e| self.named(e))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        call!(self => waiter(request))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = self.connected_store().map(|store| store.facets()).unwrap_or_default();
        facets.admin = Some(self);
        facets.fenced = Some(self);
        facets.movable = Some(self);
        facets
    }

    async fn close(&self) {
        self.0.is_closed.store(true, Ordering::SeqCst);
        let spare = self.0.spare.lock().take();
        if let Some(store) = self.connected_store().or(spare.as_deref()) {
            store.close().await;
        }
    }
}

#[async_trait]
impl LeaseAdmin for SideStore {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        call!(self.admin => list(prefix, page))
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        call!(self.admin => force_release(request))
    }

    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        call!(self.admin => raise_floor(name, token))
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        call!(self.admin => raise_epoch())
    }

    async fn persist_epoch(&self) -> Result<(), BackendError> {
        call!(self.admin => persist_epoch())
    }

    fn volatile_epoch(&self) -> u64 {
        self.connected_store().and_then(|store| store.facets().admin).map_or(0, LeaseAdmin::volatile_epoch)
    }

    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        call!(self.admin => collect_garbage())
    }

    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        call!(self.admin => forget_fenced(name, mark))
    }

    async fn count_names(&self, enough: u64) -> Result<Option<u64>, BackendError> {
        call!(self.admin => count_names(enough))
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        call!(self.admin => prepare())
    }

    async fn probe(&self) -> Result<(), BackendError> {
        call!(self.admin => probe())
    }
}

#[async_trait]
impl FencedStore for SideStore {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        call!(self.values => advance(name, token))
    }

    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        call!(self.values => put(name, key, value, token))
    }

    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        call!(self.values => get(name, key))
    }

    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        call!(self.values => list(name, prefix))
    }

    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        call!(self.values => purge(name, token))
    }
}

#[async_trait]
impl Movable for SideStore {
    async fn epoch(&self) -> Result<u64, BackendError> {
        call!(self.movable => epoch())
    }

    async fn has_granted(&self) -> Result<bool, BackendError> {
        call!(self.movable => has_granted())
    }

    fn fenced_names(&self) -> NameStream<'_> {
        let names = async { Ok(movable(self.connect().await?)?.fenced_names().map_err(|e| self.named(e))) };
        names.try_flatten_stream().boxed()
    }
}

impl fmt::Debug for SideStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.store.get() {
            Some(store) => store.fmt(f),
            None => f.write_str("(not connected)"),
        }
    }
}
