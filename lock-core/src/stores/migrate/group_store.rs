//! A store as one migrating reader's group protocol sees it.
//!
//! A reader that already holds the source ignores waiting writers in the target. They wait for it anyway, and the migration
//! could not finish while they kept it out.

use std::sync::Mutex;

use async_trait::async_trait;

use super::backend::{is_sealed, marked, source_token};
use super::groups::{is_bookkeeping, is_gate};
use super::store::SideStore;
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendError, Facets, Grant, Inspection, LeaseBackend, LeaseName, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Token, Waiter,
};

#[derive(Debug)]
pub(super) struct GroupStore {
    store: SideStore,
    attempt: Mutex<Tokens>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Tokens {
    /// The reader's token in the source, if this is the target.
    source: Option<Token>,
    /// The floor of a new group.
    floor: Option<Token>,
}

impl GroupStore {
    pub(super) fn new(store: SideStore) -> Self {
        GroupStore { store, attempt: Mutex::default() }
    }

    /// Takes the floor out of the reader's next request: it binds a new group, and must not keep the reader from joining one.
    pub(super) fn prepare(&self, request: &mut AcquireRequest) {
        let source = source_token(&request.holder_info);
        *self.attempt.locked() = Tokens { source, floor: request.token_floor.take() };
    }
}

#[async_trait]
impl LeaseBackend for GroupStore {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let (mut request, Tokens { source, floor }) = (request.clone(), *self.attempt.locked());
        if request.is_joint {
            request.token_floor = request.token_floor.max(floor);
            if let Some(token) = source {
                request.holder_info = marked(&request.holder_info, token);
            }
        }
        match self.store.acquire(&request).await {
            // The last reader must still end its group. This lease only keeps new readers away, as the seal does.
            Err(e) if is_bookkeeping(&request.name) && is_sealed(&e, &request) => {
                Ok(Attempt::Granted(Grant::of(&request, Token::FIRST)))
            }
            attempt => attempt,
        }
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.store.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.store.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        if self.attempt.locked().source.is_none() {
            return self.store.inspect(name).await;
        }
        if is_gate(name) {
            return Ok(Inspection::free(name.clone()));
        }
        Ok(Inspection { waiting: Some(0), ..self.store.inspect(name).await? })
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.store.waiter(request).await
    }

    /// Without `observe`, which would bypass [`GroupStore::inspect`].
    fn facets(&self) -> Facets<'_> {
        Facets { observe: None, ..self.store.facets() }
    }

    /// The store belongs to the migrating backend.
    async fn close(&self) {}
}
