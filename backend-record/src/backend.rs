//! The backend: connecting, closing, and the way from each operation to its call.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{Absence, Forgetful, Incarnation};
use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Convert, Effect, ErrorKind, Facets, Grant,
    Inspection, LeaseBackend, LeaseName, Mode, Observe, Profile, ReleaseRequest, Released, RenewAnswer,
    Renewal, Waiter, Watcher, async_trait,
};

use crate::call::Client;
use crate::error::StoreError;
use crate::finish::Finisher;
use crate::format::Lease;
use crate::observe::RecordWatcher;
use crate::options::Options;
use crate::pool::{Connect, Connection, Does};
use crate::store::RecordStore;
use crate::wait::RecordWaiter;

const CLOSE_WITHIN: Duration = Duration::from_millis(500);

/// Leases in a [`RecordStore`].
#[derive(Clone, Debug)]
pub struct RecordBackend(Arc<Client>);

impl RecordBackend {
    /// Connects to a store. `connect` opens one connection, and is called whenever another is needed.
    ///
    /// # Errors
    /// `ConfigInvalid` for invalid options, or the error of `connect` or of the first read. No lease is affected.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects, except that the store may have been prepared.
    pub async fn connect<S, F>(
        options: Options,
        context: BackendContext,
        connect: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<Self, BackendError>
    where
        S: RecordStore,
        F: Future<Output = Result<S, StoreError>> + Send + 'static,
    {
        let mut client = Self::client(options, context, connect)?;
        let mut calls = client.call("connect", None);
        if client.options.prepares_on_connect
            && calls.read_meta().await.is_err_and(|error| error.kind() == ErrorKind::ConfigInvalid)
        {
            if !client.context.may_create() {
                // A connection that cannot be opened fails with the same kind.
                let free_connections = calls.send(Does::Read, |store| store.free_connections()).await?;
                client.learn_guarantees().await?;
                let backend = RecordBackend(Arc::new(client));
                backend.close().await;
                return Err(Absence {
                    profile: backend.profile().clone(),
                    has_audit_log: false,
                    free_connections,
                }
                .into());
            }
            calls.send(Does::Write, |store| store.prepare()).await?;
        }
        crate::handshake::run(&client).await?;
        client.learn_guarantees().await?;
        client.call("connect", None).read_meta().await?;
        Ok(RecordBackend(Arc::new(client)))
    }

    /// A backend for a simulated store, which sends nothing before its first call. Use [`RecordBackend::connect`] for a real
    /// one: this neither prepares the store, nor checks it, nor asks for its guarantees.
    ///
    /// # Errors
    /// [`ErrorKind::ConfigInvalid`] if `options` are invalid.
    pub fn lazy<S, F>(
        options: Options,
        context: BackendContext,
        connect: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<Self, BackendError>
    where
        S: RecordStore,
        F: Future<Output = Result<S, StoreError>> + Send + 'static,
    {
        Ok(RecordBackend(Arc::new(Self::client(options, context, connect)?)))
    }

    fn client<S, F>(
        options: Options,
        context: BackendContext,
        connect: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<Client, BackendError>
    where
        S: RecordStore,
        F: Future<Output = Result<S, StoreError>> + Send + 'static,
    {
        if options.keys_per_read.min(options.keys_per_write).min(options.calls_per_request) == 0
            || !(1..=1024).contains(&options.connections)
        {
            let message = "keys_per_read, keys_per_write and calls_per_request must be at least 1, and connections between 1 and 1024";
            // why: nothing was sent.
            return Err(BackendError::new(
                ErrorKind::ConfigInvalid,
                Effect::None,
                options.name,
                "connect",
                message,
            ));
        }
        let finisher = Finisher::new(&options, &context);
        let connect: Connect = Arc::new(move || {
            let connecting = connect();
            finisher.guard(Box::pin(async { Ok(Box::new(connecting.await?) as Connection) }))
        });
        Ok(Client::new(options, context, connect))
    }
}

#[async_trait]
impl LeaseBackend for RecordBackend {
    fn profile(&self) -> &Profile {
        &self.0.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.0.profile.refuse(request)?;
        let mut call = self.0.call("acquire", Some(&request.name));
        let attempt = if request.mode == Mode::Shared {
            let _turn = call.turn_at::<Lease>(&request.claim()).await?;
            Box::pin(call.share(request)).await?
        } else {
            call.acquire(request).await?
        };
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.0.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let claim = &request.claim;
        let mut call = self.0.call("release", Some(&claim.name)).releasing();
        let _turn = call.turn_at::<Lease>(claim).await?;
        let released = call.release(request).await?;
        if self.0.entries.take(&claim.owner) {
            // An entry that stays expires.
            let _ = call.leave(claim, None).await;
        }
        Ok(released)
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        Ok(self.0.call("inspect", Some(name)).inspect(std::slice::from_ref(name)).await?.remove(0))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.0.profile.refuse(request)?;
        self.0.call("waiter", Some(&request.name)).check_open()?;
        Ok(Box::new(RecordWaiter::new(&self.0, request).await))
    }

    fn facets(&self) -> Facets<'_> {
        let client = &*self.0;
        let mut facets = Facets::default();
        facets.concurrent_calls = Some(client.options.connections);
        facets.fenced = Some(client);
        facets.examine = Some(client);
        facets.observe = Some(self);
        facets.convert = Some(self);
        facets.forgetful = client.pool.server.get().is_some().then_some(self);
        facets.checks_rivals = true;
        facets.waiters = client.options.has_queue.then_some(client);
        if client.options.can_list {
            facets.admin = Some(client);
            facets.last_grants = Some(client);
            facets.movable = Some(client);
            facets.sweep = client.options.can_delete.then_some(client);
        }
        facets
    }

    async fn close(&self) {
        let _closing = Closing(&self.0);
        let Client { context, entries, pool, .. } = &*self.0;
        entries.flush(context).await;
        let (goodbyes, timer) = (pool.close(), context.clone());
        // An error means that the watchdog has stopped.
        let _ = context.io().spawn(async move { timer.timeout(CLOSE_WITHIN, goodbyes).await }).await;
    }
}

/// Closes the client when dropped, so that a cancelled `close` takes effect too.
struct Closing<'a>(&'a Client);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.watch.stop();
        drop(self.0.pool.close());
    }
}

impl Forgetful for RecordBackend {
    fn incarnation(&self, _: &LeaseName) -> Option<Arc<Incarnation>> {
        self.0.pool.server.get()
    }
}

#[async_trait]
impl Observe for RecordBackend {
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        self.0.call("inspect", None).inspect(names).await
    }

    async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError> {
        self.0.call("watch", None).check_open()?;
        Ok(Box::new(RecordWatcher::new(&self.0, names)))
    }
}

#[async_trait]
impl Convert for RecordBackend {
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, BackendError> {
        self.0.profile.refuse(to)?;
        self.0.call("convert", Some(&to.name)).convert(from, to).await
    }
}
