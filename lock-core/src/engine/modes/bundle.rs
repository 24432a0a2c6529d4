//! Several permits as one lease, which has the name and the token of the first.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::join_all;

use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Contention, Facets, Grant, HolderInfo,
    Inspection, LeaseBackend, LeaseClient, LeaseName, Mode, Profile, ReleaseRequest, Released, RenewAnswer,
    Renewal, TtlChange, Waiter,
};

/// How many permits are acquired or released concurrently.
const CONCURRENT_MAX: usize = 32;

/// Acquires all of `claims` as exclusive leases. After a refusal, returns it with the number of claims that may be held.
pub(super) async fn acquire_all(
    store: &dyn LeaseBackend,
    context: &BackendContext,
    claims: &[Claim],
    request: &AcquireRequest,
) -> Result<Result<Grant, (Contention, usize)>, BackendError> {
    let ask = |claim: &Claim, holder_info: &HolderInfo| AcquireRequest {
        name: claim.name.clone(),
        owner: claim.owner,
        mode: Mode::Exclusive,
        limit_record: None,
        rival: request.rival.clone().filter(|_| claim.name == claims[0].name),
        holder_info: holder_info.clone(),
        sent_at: context.now(),
        ..request.clone()
    };
    // Each round of requests has the client's whole timeout. The attempt still ends within its TTL.
    context.restart_timeouts(context.now());
    let first = ask(&claims[0], &request.holder_info);
    let mut all = match store.acquire(&first).await? {
        Attempt::Granted(grant) => grant,
        Attempt::Held(seen) => return Ok(Err((seen, 0))),
    };
    let link = AcquireRequest { owner: all.owner, ..first }.further_info();
    let mut asked = 1;
    for chunk in claims[1..].chunks(CONCURRENT_MAX) {
        context.restart_timeouts(context.now());
        let requests: Vec<_> = chunk.iter().map(|claim| ask(claim, &link)).collect();
        asked += chunk.len();
        let attempts = join_all(requests.iter().map(|request| store.acquire(request))).await;
        // An error comes first: after a refusal, the caller would not release an unknown outcome twice.
        for attempt in attempts.into_iter().collect::<Result<Vec<_>, _>>()? {
            match attempt {
                Attempt::Granted(grant) => {
                    (all.anchor, all.ttl) = (all.anchor.min(grant.anchor), all.ttl.min(grant.ttl));
                    all.further.push(grant.claim());
                }
                Attempt::Held(_) if mutant!(BundleIsPartial) => {}
                Attempt::Held(seen) => return Ok(Err((seen, asked))),
            }
        }
    }
    Ok(Ok(all))
}

/// Releases each of `claims` as `request` says. The outcome is `Released` only if all were still held.
pub(super) async fn release_all(
    store: &dyn LeaseBackend,
    context: &BackendContext,
    claims: &[Claim],
    request: &ReleaseRequest,
) -> Result<Released, BackendError> {
    let mut outcome = if claims.is_empty() { Released::AlreadyReleased } else { Released::Released };
    for chunk in claims.chunks(CONCURRENT_MAX) {
        context.restart_timeouts(context.now());
        let release = async |claim| store.release(&ReleaseRequest { claim, ..request.clone() }).await;
        for released in join_all(chunk.iter().cloned().map(release)).await {
            match released.map_err(BackendError::with_unknown_effect)? {
                Released::Released => {}
                lost => outcome = lost,
            }
        }
    }
    Ok(outcome)
}

/// A backend for one lease, which applies its renewals and its release to the further permits too.
#[derive(Debug)]
pub(super) struct Bundle {
    store: Arc<dyn LeaseBackend>,
    context: BackendContext,
    profile: Profile,
    further: Vec<Claim>,
}

impl Bundle {
    pub(super) fn new(client: &LeaseClient, further: Vec<Claim>) -> Self {
        let mut profile = client.profile().clone().with_batch_max(1);
        profile.ttl_change = TtlChange::Refused;
        let (store, context) = (Arc::clone(client.backend()), client.0.watchdog.context());
        Bundle { store, context, profile, further }
    }

    fn claims(&self, first: Claim) -> Vec<Claim> {
        [first].into_iter().chain(self.further.iter().cloned()).collect()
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
        self.store.acquire(request).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        join_all(renewals.iter().map(|renewal| self.renew_all(renewal))).await.into_iter().flatten().collect()
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        release_all(&*self.store, &self.context, &self.claims(request.claim.clone()), request).await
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
