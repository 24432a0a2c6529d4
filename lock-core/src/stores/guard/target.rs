//! Keeps clients away from the target of an unfinished migration, where they would not exclude the source's clients.
//!
//! The check reads the target's record. A login with permissions for leases only cannot, so the coordinator also holds a
//! marker lease in the target, on stores whose leases can last long enough.
//!
//! The same guard refuses a client whose `min_epoch` lacks an epoch that the store could not make durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream;

use super::min_epoch::with_min_epoch;
use super::record::reserved;
use super::seal::is_unfinished_target;
use crate::contract::movable::{Movable, NameStream};
use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, ErrorKind, Facets, Inspection, LeaseBackend,
    LeaseName, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Waiter,
};

/// How long a connect waits for the check. After that the first acquire repeats it.
const CHECK_WITHIN: Duration = Duration::from_secs(1);

/// The name of the lease that marks the target of an unfinished migration, for logins that cannot read the record.
pub fn marker_name() -> LeaseName {
    reserved("target")
}

/// Makes a connected store ready for a client: it grants no token in an epoch below `min_epoch`, and nothing while it is
/// [the target of an unfinished migration](guard_target), or if `min_epoch` is below its
/// [volatile epoch](crate::LeaseAdmin::volatile_epoch). Every function that connects a client ends with this one.
///
/// # Errors
/// [`ErrorKind::ConfigInvalid`] for an epoch above [`Token::EPOCH_MAX`](crate::Token::EPOCH_MAX), or a retryable error of a
/// read. The store is then closed, and nothing was written.
///
/// # Cancel safety
/// Dropping the future has no side effects.
pub async fn safeguard(
    store: Arc<dyn LeaseBackend>,
    min_epoch: u64,
    context: &BackendContext,
) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    safeguard_after(store, min_epoch, context, Duration::ZERO).await
}

/// As [`safeguard`], for a store that `took` this long to connect. The check may take as long: on a slow link, giving it up
/// would cost the connection.
pub async fn safeguard_after(
    store: Arc<dyn LeaseBackend>,
    min_epoch: u64,
    context: &BackendContext,
    took: Duration,
) -> Result<Arc<dyn LeaseBackend>, BackendError> {
    let store = with_min_epoch(min_epoch, store).await?;
    let missing_epoch =
        store.facets().admin.map(|admin| admin.volatile_epoch()).filter(|epoch| *epoch > min_epoch);
    if missing_epoch.is_some() {
        return Ok(Arc::new(Guarded { store, is_clear: AtomicBool::new(false), missing_epoch }));
    }
    Ok(guard_within(store, context, CHECK_WITHIN.max(took)).await)
}

/// Returns `store`, or a backend that refuses to acquire there while it is the target of an unfinished migration. Other
/// operations work, and the migration's own clients and coordinators are exempt.
/// [`safeguard`] includes this.
///
/// Costs one read. A store that was not such a target is not checked again.
///
/// # Cancel safety
/// Dropping the future has no side effects.
pub async fn guard_target(store: Arc<dyn LeaseBackend>, context: &BackendContext) -> Arc<dyn LeaseBackend> {
    guard_within(store, context, CHECK_WITHIN).await
}

async fn guard_within(
    store: Arc<dyn LeaseBackend>,
    context: &BackendContext,
    limit: Duration,
) -> Arc<dyn LeaseBackend> {
    let asked_at = context.now();
    let is_clear = matches!(context.timeout(limit, is_reserved(&*store)).await, Some(Ok(false)));
    let was_read = is_clear && store.facets().fenced.is_some() && store.facets().movable.is_some();
    if let Some(reported) = context.reported.as_ref().filter(|_| was_read) {
        reported.first_read.get_or_init(|| context.now().since(asked_at));
    }
    if is_clear {
        store
    } else {
        Arc::new(Guarded { store, is_clear: AtomicBool::new(false), missing_epoch: None })
    }
}

/// Fails only if a retry may succeed.
async fn is_reserved(store: &dyn LeaseBackend) -> Result<bool, BackendError> {
    let found = match is_unfinished_target(store).await {
        Err(e) if e.kind() == ErrorKind::PermissionDenied => {
            store.inspect(&marker_name()).await.map(|marker| marker.free_in.is_some())
        }
        found => found,
    };
    // No command repairs a damaged record, so it must not stop clients that arrived long ago.
    found.or_else(|e| if e.is_retryable() { Err(e) } else { Ok(false) })
}

/// The refusal of a store that cannot take part in a migration, because it has no `what`.
pub fn unsupported(backend: &'static str, what: &str) -> BackendError {
    let message = format!("this store has no {what}; it cannot take part in a migration");
    // why: nothing was sent.
    BackendError::refusal(ErrorKind::Unsupported, backend, "migrate", message)
}

#[derive(Debug)]
struct Guarded {
    store: Arc<dyn LeaseBackend>,
    is_clear: AtomicBool,
    /// The `min_epoch` that this client would need.
    missing_epoch: Option<u64>,
}

impl Guarded {
    async fn check(&self, name: &LeaseName) -> Result<(), BackendError> {
        if let Some(epoch) = self.missing_epoch {
            let message = format!(
                "the server could not make epoch {epoch} durable, so tokens would fall after a crash; nothing was granted. Set min_epoch={epoch} in the store URL, or pass it where a client is built without a URL"
            );
            // why: nothing was sent.
            let error =
                BackendError::refusal(ErrorKind::ConfigInvalid, self.profile().name, "acquire", message);
            return Err(error.with_name(name));
        }
        if self.is_clear.load(Ordering::Relaxed) || !is_reserved(&*self.store).await? {
            self.is_clear.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let message = "this store is the target of an unfinished migration, and does not exclude the source's clients yet; nothing was granted. Use the migration's URL until `leasehold migrate finish` has succeeded. If the migration was aborted, repeat the abort";
        // why: the record was only read.
        let error = BackendError::refusal(ErrorKind::ConfigInvalid, self.profile().name, "acquire", message);
        Err(error.with_name(name))
    }

    fn movable(&self) -> Result<&dyn Movable, BackendError> {
        self.store.facets().movable.ok_or_else(|| unsupported(self.profile().name, "way to be sealed"))
    }
}

#[async_trait]
impl LeaseBackend for Guarded {
    fn profile(&self) -> &Profile {
        self.store.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.check(&request.name).await?;
        self.store.acquire(request).await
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
        self.check(&request.name).await?;
        self.store.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        Facets { movable: Some(self), ..self.store.facets() }
    }

    async fn close(&self) {
        self.store.close().await;
    }
}

#[async_trait]
impl Movable for Guarded {
    async fn epoch(&self) -> Result<u64, BackendError> {
        self.movable()?.epoch().await
    }

    async fn has_granted(&self) -> Result<bool, BackendError> {
        self.movable()?.has_granted().await
    }

    fn fenced_names(&self) -> NameStream<'_> {
        self.movable().map_or_else(|e| Box::pin(stream::iter([Err(e)])) as _, Movable::fenced_names)
    }

    fn unguarded(&self) -> Option<Arc<dyn LeaseBackend>> {
        Some(Arc::clone(&self.store))
    }
}
