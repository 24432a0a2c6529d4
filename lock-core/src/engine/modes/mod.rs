//! How a reader or a holder of permits reaches the store.
//!
//! The engine states the mode in its request, and waits as for any lock. A store that implements the mode gets that request as
//! it is. On a store that does not grant [`permits`], an [`Adapter`] fulfils the same contract with a lease per permit. Their
//! order is weaker, because such a store's queue does not know what a waiter wants.

mod bundle;
mod permits;
mod preview;
mod readers;
mod turn;

use std::fmt::{self, Debug};
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use async_trait::async_trait;

use super::acquire::Role;
use crate::{
    AcquireRequest, Attempt, BackendError, Claim, Contention, Facets, Grant, Inspection, LeaseBackend,
    LeaseClient, LeaseName, Mode, Permits, Profile, ReleaseRequest, Released, RenewAnswer, Renewal,
    Semaphore, Settings, Waiter,
};

/// The longest wait between two attempts. No store announces a new limit.
pub(crate) const REFRESH: Duration = Duration::from_secs(2);

/// What one acquisition does in place of the store's `acquire`, `release` and `waiter`.
#[async_trait]
trait Adapter: Send + Sync {
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError>;

    /// Takes back whatever the attempts of an owner may have been granted.
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError>;

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError>;

    /// Its place in the queue of a gate, if it has one.
    fn place(&self) -> Option<&turn::Place> {
        None
    }
}

/// A semaphore's limit, as one caller knows it.
#[async_trait]
pub(crate) trait Limits: Send + Sync {
    /// What to ask for, and the stored value that this follows from.
    fn terms(&self) -> (Permits, Arc<[u8]>);

    /// Reads the limit again. False if the caller cannot use it.
    async fn revise(&self, is_arriving: bool) -> Result<bool, BackendError>;
}

/// Whether a refusal can only end when the caller's own work does.
pub(crate) type Deadlock = Box<dyn Fn(&Contention) -> bool + Send + Sync>;

/// One acquisition in a mode other than the exclusive one. As a backend, it serves that acquisition's attempts.
pub(crate) struct Route {
    client: LeaseClient,
    adapter: Box<dyn Adapter>,
    semaphore: Option<(LeaseName, Arc<dyn Limits>)>,
    /// The name under which the client's tasks queue locally, and remember a wait.
    pub(crate) local: LeaseName,
    pub(crate) is_emulated: bool,
    /// Set if the caller runs under a lease of the same name.
    pub(crate) deadlock: Option<Deadlock>,
}

impl Route {
    /// A reader, which `converts` an exclusive grant or else waits for its turn.
    pub(crate) fn reader(client: &LeaseClient, name: &LeaseName, converts: Option<Claim>) -> Self {
        let adapter = Box::new(readers::ReadLock { store: Arc::clone(client.backend()), converts });
        let (client, local) = (client.clone(), name.clone());
        Route { client, adapter, semaphore: None, local, is_emulated: false, deadlock: None }
    }

    /// A caller of `semaphore` that gave `limit`.
    pub(crate) fn permits(
        client: &LeaseClient,
        semaphore: Semaphore,
        settings: &Settings,
        limit: u32,
        limits: Arc<dyn Limits>,
        is_emulated: bool,
    ) -> Self {
        // A recent wait says nothing about a caller with another limit.
        let local = LeaseName::new(format!("{}#{limit}", semaphore.limit()));
        let (queue, local) = (semaphore.queue(), local.unwrap_or_else(|_| semaphore.limit()));
        let adapter: Box<dyn Adapter> = match is_emulated {
            true => Box::new(permits::Emulated::new(client, semaphore, settings, limit == 1)),
            false => Box::new(permits::Native::new(client, semaphore)),
        };
        let (client, semaphore) = (client.clone(), Some((queue, limits)));
        Route { client, adapter, semaphore, local, is_emulated, deadlock: None }
    }

    pub(crate) fn role(&self) -> Role {
        if self.semaphore.is_some() { Role::Permit } else { Role::Reader }
    }

    /// Whether an attempt can take several calls of the store. One for permits does if it has to read or store the limit.
    pub(crate) fn has_several_calls(&self) -> bool {
        self.semaphore.is_some()
    }

    /// Puts the mode into a request. `spared` tasks of this client wait for permits outside the store's queue.
    pub(crate) fn prepare(&self, request: &mut AcquireRequest, spared: u32) {
        let Some((queue, limits)) = &self.semaphore else { return request.mode = Mode::Shared };
        let (permits, record) = limits.terms();
        request.name = queue.clone();
        (request.mode, request.limit_record) = (Mode::Permits(Permits { spared, ..permits }), Some(record));
    }

    /// What the next request for permits will ask for.
    pub(crate) fn terms(&self) -> Option<Permits> {
        self.semaphore.as_ref().map(|(_, limits)| limits.terms().0)
    }

    /// See [`Limits::revise`].
    pub(crate) async fn revise(&self, is_arriving: bool) -> Result<bool, BackendError> {
        match &self.semaphore {
            Some((_, limits)) => limits.revise(is_arriving).await,
            None => Ok(false),
        }
    }

    /// Continues a waiter's acquire of the gate, also between its waits.
    pub(crate) fn drive(&self, cx: &mut Context<'_>) {
        self.adapter.place().inspect(|place| place.drive(cx));
    }

    /// The client that renews and releases `grant`, if that consists of several leases.
    pub(crate) fn keeper(&self, grant: &Grant) -> Option<LeaseClient> {
        let bundle = || Arc::new(bundle::Bundle::new(&self.client, grant.further.clone()));
        (!grant.further.is_empty()).then(|| self.client.over(bundle()))
    }
}

#[async_trait]
impl LeaseBackend for Route {
    fn profile(&self) -> &Profile {
        self.client.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.adapter.acquire(request).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.client.backend().renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.adapter.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.client.backend().inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.adapter.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        self.client.backend().facets()
    }

    /// The store belongs to the user's client.
    async fn close(&self) {}
}

impl Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Route").field("local", &self.local).finish_non_exhaustive()
    }
}

/// A store's waiter that returns after [`REFRESH`] at the latest.
#[derive(Debug)]
struct Refreshing(Box<dyn Waiter>);

#[async_trait]
impl Waiter for Refreshing {
    async fn wait(&mut self, seen: &Contention) {
        let longest = if seen.is_transient { crate::PollWaiter::PAUSE_MAX } else { REFRESH };
        let remaining = Some(seen.remaining.map_or(longest, |left| left.min(longest)));
        self.0.wait(&Contention { remaining, ..seen.clone() }).await;
    }

    fn lag(&self) -> Option<Duration> {
        self.0.lag()
    }

    fn is_blocked(&self) -> bool {
        self.0.is_blocked()
    }

    fn is_first(&self) -> bool {
        self.0.is_first()
    }

    async fn leave(&mut self) {
        self.0.leave().await;
    }
}
