//! A correct backend with polling waiters, whose calls a test can delay or time out.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_conformance::{Factory, Store};
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Contention, Effect, ErrorKind, Facets, Fenced,
    FencedStore, FencedValue, ForceRelease, Inspection, LeaseAdmin, LeaseBackend, LeaseName, MemoryBackend,
    Order, Page, PollWaiter, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Token, WaitMode,
    Waiter, async_trait,
};

/// What happens to a call before it reaches the store.
pub(crate) enum Step {
    Pass,
    Delay(Duration),
    TimeOut,
}

type Hook = Arc<dyn Fn(&str, &str) -> Step + Send + Sync>;

/// How the backend behaves.
#[derive(Clone)]
pub(crate) struct Setup {
    /// Gets the operation and its lease name.
    pub(crate) before: Hook,
    /// Appears in the backend's `Debug` output.
    pub(crate) namespace: &'static str,
    /// Maps a name to its key in the store. A correct backend keeps the name.
    pub(crate) key: fn(&LeaseName) -> LeaseName,
    /// Added to each pause of a waiter.
    pub(crate) poll_delay: Duration,
    pub(crate) is_virtual: bool,
    /// Its waiting writers do not stop readers, so not every case for them passes.
    pub(crate) shared: leasehold_core::Declared,
}

impl Setup {
    pub(crate) fn with(before: impl Fn(&str, &str) -> Step + Send + Sync + 'static) -> Self {
        Setup {
            before: Arc::new(before),
            namespace: "default",
            key: LeaseName::clone,
            poll_delay: Duration::ZERO,
            is_virtual: false,
            shared: leasehold_core::Declared::No,
        }
    }

    pub(crate) fn factory(self) -> Factory {
        Arc::new(move || {
            let (setup, first) = (self.clone(), Mutex::<Option<MemoryBackend>>::default());
            let store = Store::new("polling", move |context: BackendContext| {
                let mut profile =
                    MemoryBackend::PROFILE.with_wait(WaitMode::Poll).with_order(Order::Unordered);
                profile.shared = setup.shared;
                (profile.name, profile.has_unqueued_waiters) = ("polling", true);
                let mut first = first.lock().expect("not poisoned");
                let first = first.get_or_insert_with(|| {
                    MemoryBackend::declaring(profile, context.clone()).without_permits()
                });
                let backend =
                    Polling { memory: first.shared_with(context.clone()), context, setup: setup.clone() };
                async { Ok(backend) }
            });
            Box::new(if self.is_virtual { store.on_context_clock() } else { store })
        })
    }
}

struct Polling {
    memory: MemoryBackend,
    context: BackendContext,
    setup: Setup,
}

impl fmt::Debug for Polling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Polling").field("namespace", &self.setup.namespace).finish_non_exhaustive()
    }
}

impl Polling {
    async fn send(&self, op: &'static str, name: &str) -> Result<(), BackendError> {
        match (self.setup.before)(op, name) {
            Step::Pass => {}
            Step::Delay(delay) => self.context.sleep_until(self.context.now() + delay).await,
            Step::TimeOut => {
                return Err(BackendError::new(
                    ErrorKind::Timeout,
                    Effect::Unknown,
                    "polling",
                    op,
                    "no response",
                ));
            }
        }
        Ok(())
    }
}

#[async_trait]
impl LeaseBackend for Polling {
    fn profile(&self) -> &Profile {
        self.memory.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.profile().refuse(request)?;
        self.send("acquire", request.name.as_str()).await?;
        let mut keyed = request.clone();
        keyed.name = (self.setup.key)(&request.name);
        let mut attempt = self.memory.acquire(&keyed).await?;
        if let Attempt::Granted(grant) = &mut attempt {
            grant.name = request.name.clone();
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let mut answers = Vec::new();
        // One by one, as a first backend would.
        for renewal in renewals {
            match self.send("renew", renewal.claim.name.as_str()).await {
                Ok(()) => answers.extend(self.memory.renew(std::slice::from_ref(renewal)).await),
                Err(error) => answers.push(Err(error)),
            }
        }
        answers
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.send("release", request.claim.name.as_str()).await?;
        self.memory.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.send("inspect", name.as_str()).await?;
        let mut seen = self.memory.inspect(name).await?;
        seen.waiting = None;
        Ok(seen)
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.profile().refuse(request)?;
        // Fails once the backend is closed.
        self.memory.probe().await?;
        Ok(Box::new(Poller(
            PollWaiter::new(self.context.clone()),
            self.context.clone(),
            self.setup.poll_delay,
        )))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.admin = Some(self);
        facets.fenced = Some(self);
        facets
    }

    async fn close(&self) {
        self.memory.close().await;
    }
}

#[derive(Debug)]
struct Poller(PollWaiter, BackendContext, Duration);

#[async_trait]
impl Waiter for Poller {
    async fn wait(&mut self, seen: &Contention) {
        let Poller(waiter, context, delay) = self;
        waiter.wait(seen).await;
        context.sleep_until(context.now() + *delay).await;
    }
}

#[async_trait]
impl LeaseAdmin for Polling {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        self.send("list", prefix).await?;
        LeaseAdmin::list(&self.memory, prefix, page).await
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        self.send("force_release", request.name.as_str()).await?;
        self.memory.force_release(request).await
    }

    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        self.send("raise_floor", name.map_or("", LeaseName::as_str)).await?;
        self.memory.raise_floor(name, token).await
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        self.send("raise_epoch", "").await?;
        self.memory.raise_epoch().await
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        self.send("prepare", "").await?;
        self.memory.prepare().await
    }

    async fn probe(&self) -> Result<(), BackendError> {
        self.send("probe", "").await?;
        self.memory.probe().await
    }
}

#[async_trait]
impl FencedStore for Polling {
    async fn advance(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.send("advance", name.as_str()).await?;
        self.memory.advance(name, token).await
    }

    async fn put(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        self.send("put", name.as_str()).await?;
        self.memory.put(name, key, value, token).await
    }

    async fn get(&self, name: &LeaseName, key: &str) -> Result<Option<FencedValue>, BackendError> {
        self.send("get", name.as_str()).await?;
        self.memory.get(name, key).await
    }

    async fn list(&self, name: &LeaseName, prefix: &str) -> Result<Vec<String>, BackendError> {
        self.send("keys", name.as_str()).await?;
        FencedStore::list(&self.memory, name, prefix).await
    }

    async fn purge(&self, name: &LeaseName, token: Token) -> Result<Fenced, BackendError> {
        self.send("purge", name.as_str()).await?;
        self.memory.purge(name, token).await
    }
}
