//! Several permits as one lease, which has the name and the token of the first.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures_util::future::join_all;

use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Facets, HolderInfo, Inspection,
    LeaseBackend, LeaseClient, LeaseName, OwnerId, Profile, ReleaseRequest, Released, RenewAnswer, Renewal,
    TtlChange, Waiter,
};

/// How many permits are acquired or released concurrently.
const CONCURRENT_MAX: usize = 32;
/// How much of the holder's label the further permits carry.
const LABEL_CHARS_MAX: usize = 256;

/// A backend for one try, which applies each call to the other permits too.
#[derive(Debug)]
pub(super) struct Bundle {
    store: Arc<dyn LeaseBackend>,
    context: BackendContext,
    profile: Profile,
    others: Mutex<Vec<Claim>>,
}

impl Bundle {
    pub(super) fn new(client: &LeaseClient, others: &[LeaseName]) -> Self {
        let mut profile = client.profile().clone().with_batch_max(1);
        profile.ttl_change = TtlChange::Refused;
        let others = others.iter().map(|name| Claim::new(name.clone(), OwnerId::random(), None)).collect();
        let (store, context) = (Arc::clone(client.backend()), client.0.watchdog.context());
        Bundle { store, context, profile, others: Mutex::new(others) }
    }

    /// Gives the next round of requests the client's whole timeout. An acquire still ends within its TTL.
    fn begin_round(&self) {
        self.context.restart_timeouts(self.context.now());
    }

    fn claims(&self, first: Claim) -> Vec<Claim> {
        [first].into_iter().chain(self.others.locked().iter().cloned()).collect()
    }

    async fn acquire_all(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let mut all = match self.store.acquire(request).await? {
            Attempt::Granted(grant) => grant,
            refused => return Ok(refused),
        };
        // The first permit has the metadata, which may leave no room for the link to it.
        let label: String = request.holder_info.label().chars().take(LABEL_CHARS_MAX).collect();
        let link = [(HolderInfo::BUNDLE_KEY, request.owner.fingerprint())];
        let holder_info = HolderInfo::new(label, link).unwrap_or_default();
        let (asked, mut granted) = (self.others.locked().clone(), Vec::new());
        for claims in asked.chunks(CONCURRENT_MAX) {
            self.begin_round();
            let acquire = async |Claim { name, owner, .. }| {
                let holder_info = holder_info.clone();
                self.store.acquire(&AcquireRequest { name, owner, holder_info, ..request.clone() }).await
            };
            for attempt in join_all(claims.iter().cloned().map(acquire)).await {
                let grant = match attempt? {
                    Attempt::Granted(grant) => grant,
                    _ if mutant!(BundleIsPartial) => continue,
                    refused => {
                        return self
                            .release(&ReleaseRequest::new(all.claim(), request.sent_at))
                            .await
                            .map(|_| refused);
                    }
                };
                (all.anchor, all.ttl) = (all.anchor.min(grant.anchor), all.ttl.min(grant.ttl));
                granted.push(grant.claim());
            }
        }
        *self.others.locked() = granted;
        Ok(Attempt::Granted(all))
    }

    async fn renew_all(&self, first: &Renewal) -> Option<Result<RenewAnswer, BackendError>> {
        let claims = self.claims(first.claim.clone()).into_iter();
        let renewals: Vec<_> = claims.map(|claim| Renewal { claim, ..first.clone() }).collect();
        let batches = renewals.chunks(self.store.profile().batch_max.max(1));
        join_all(batches.map(|batch| self.store.renew(batch)))
            .await
            .into_iter()
            .flatten()
            .reduce(RenewAnswer::of_both)
    }
}

#[async_trait]
impl LeaseBackend for Bundle {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        // An unknown effect makes the client release, which frees the permits that were granted.
        self.acquire_all(request).await.map_err(BackendError::with_unknown_effect)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        join_all(renewals.iter().map(|renewal| self.renew_all(renewal))).await.into_iter().flatten().collect()
    }

    /// The outcome is `Released` only if all permits were still held.
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let mut outcome = Released::Released;
        for claims in self.claims(request.claim.clone()).chunks(CONCURRENT_MAX) {
            self.begin_round();
            let release =
                async |claim| self.store.release(&ReleaseRequest { claim, ..request.clone() }).await;
            for released in join_all(claims.iter().cloned().map(release)).await {
                match released.map_err(BackendError::with_unknown_effect)? {
                    Released::Released => {}
                    lost => outcome = lost,
                }
            }
        }
        Ok(outcome)
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.store.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        self.store.facets()
    }

    /// The store belongs to the user's client.
    async fn close(&self) {}
}
