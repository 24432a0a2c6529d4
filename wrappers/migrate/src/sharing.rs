//! One store of a migration, as read locks see it: they carry marks in the source, and floors in the target.

use leasehold_core::backend::guard::{READER_KEY, acquire_above};
use leasehold_core::backend::{
    AcquireRequest, Attempt, BackendContext, Declared, Facets, LeaseAdmin, LeaseBackend, Mode, Profile,
    ReleaseRequest, RenewAnswer, Renewal, TokenSource, Waiter, async_trait,
};
use leasehold_core::{
    BackendError, Contention, ErrorKind, HolderInfo, HolderView, Inspection, LeaseName, Released,
};

use super::backend::source_token;
use super::decide::Side;
use super::presence::Stores;
use super::store::SideStore;

/// The holder metadata by which the coordinator tells a migrating reader in the source from an unmigrated one. Its
/// value is the reader's TTL in nanoseconds.
const MIGRATING_KEY: &str = "leasehold:migrating";
/// The bytes of holder metadata that a reader's notes can take: this key, its fingerprint and its token in the source.
const NOTES_BYTES: usize = 160;

/// Whether a holder in the source is a reader that follows the migration.
pub(super) fn is_migrating_reader(holder: &HolderView) -> bool {
    holder.info.meta().any(|(key, _)| key == MIGRATING_KEY)
}

/// Refuses a reader whose holder metadata has no room for the notes, on which tokens and the switch depend.
pub(super) fn refuse_full_info(request: &AcquireRequest) -> Result<(), BackendError> {
    let most = HolderInfo::BYTES_MAX - NOTES_BYTES;
    if request.mode != Mode::Shared || request.holder_info.to_json().len() <= most {
        return Ok(());
    }
    let message = format!(
        "on a migration URL, the label and metadata of a shared lock may have {most} bytes together (encoded); nothing was sent. Shorten them"
    );
    // why: refused before anything was sent.
    Err(BackendError::refusal(ErrorKind::ConfigInvalid, "migrate", "acquire", message)
        .with_name(&request.name))
}

pub(super) fn has_shared_locks(store: &Profile) -> bool {
    store.shared == Declared::Yes
}

/// Whether a name has holders, and all are readers.
pub(super) fn is_read_locked(seen: &Inspection) -> bool {
    !seen.holders.is_empty() && seen.holders.iter().all(|holder| holder.is_shared)
}

/// One store, as the migrating backend locks it.
#[derive(Debug)]
pub(super) struct Sharing {
    side: Side,
    store: SideStore,
    context: BackendContext,
}

impl Sharing {
    pub(super) fn new(side: Side, stores: &Stores) -> Self {
        Sharing { side, store: stores.at(side).clone(), context: stores.context.clone() }
    }

    /// A shared request as this store gets it.
    fn noted(&self, request: &AcquireRequest) -> AcquireRequest {
        let mut request = request.clone();
        if self.side == Side::Source {
            let info = request.holder_info.with_note(MIGRATING_KEY, request.store_ttl.as_nanos().to_string());
            request.holder_info = info.with_note(READER_KEY, request.owner.fingerprint());
        }
        request
    }

    /// Overlapping readers share the first one's token. In the target, that has to exceed the token in the source: clients of
    /// the plain target URL may join them after the switch, and must get a token above those of earlier writers.
    async fn read_lock(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let source = source_token(&request.holder_info);
        let mut noted = self.noted(request);
        noted.token_floor = request.token_floor.max(source);
        match self.above_floor(noted).await? {
            // It has joined what is left of readers that have lost the source. A writer may have been there since.
            Attempt::Granted(grant) if Some(grant.token) <= source => {
                let release = ReleaseRequest::new(request.claim(), self.context.now());
                self.release(&release).await.map_err(BackendError::with_unknown_effect)?;
                let mut seen = Contention::default();
                seen.is_transient = true;
                Ok(Attempt::Held(seen))
            }
            attempt => Ok(attempt),
        }
    }

    /// In the target, the floor must not keep this reader from joining those that were there before the switch.
    async fn above_floor(&self, mut request: AcquireRequest) -> Result<Attempt, BackendError> {
        let floor = request.token_floor.take_if(|floor| self.side == Side::Target && !floor.is_seal());
        match floor {
            // Such a store meets a request's floor by giving up the reader's place.
            Some(floor) if self.store.connect().await?.profile().token == TokenSource::Native => {
                self.store.raise_floor(Some(&request.name), floor).await?;
                self.store.acquire(&request).await
            }
            _ => {
                request.token_floor = request.token_floor.max(source_token(&request.holder_info));
                acquire_above(&self.store, &request, floor).await
            }
        }
    }
}

#[async_trait]
impl LeaseBackend for Sharing {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        if request.mode != Mode::Shared {
            return self.store.acquire(request).await;
        }
        Box::pin(self.read_lock(request)).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        self.store.renew(renewals).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.store.release(request).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        if request.mode != Mode::Shared {
            return self.store.waiter(request).await;
        }
        self.store.waiter(&self.noted(request)).await
    }

    fn facets(&self) -> Facets<'_> {
        self.store.facets()
    }

    async fn close(&self) {
        self.store.close().await;
    }
}
