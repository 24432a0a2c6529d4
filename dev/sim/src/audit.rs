//! Compares what the record layer answers without a write with the primary's records.
//!
//! A false loss, refusal or release harms no exclusion, so the histories allow it during faults.

use std::fmt;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Claim, Facets, Inspection, LeaseBackend, LeaseName, Profile,
    ReleaseRequest, Released, RenewAnswer, Renewal, Waiter, async_trait,
};
use leasehold_record::{Body, RecordBackend};

use crate::counts::Counts;
use crate::records::Records;

pub(crate) struct Audited {
    inner: RecordBackend,
    records: Records,
}

impl fmt::Debug for Audited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl Audited {
    pub(crate) fn new(inner: RecordBackend, records: Records) -> Self {
        Audited { inner, records }
    }

    /// Reports `answer` if the record was `before` throughout the call, and `contradicts` it.
    fn check(
        &self,
        name: &LeaseName,
        before: Option<&Body>,
        answer: &str,
        contradicts: impl Fn(&Body) -> bool,
    ) {
        let Some(record) = self.records.lease(name).filter(|now| before.is_some_and(|it| it.id == now.id))
        else {
            return;
        };
        Counts::add("checked: answer without a write");
        if contradicts(&record) {
            let record = String::from_utf8_lossy(&record.bytes);
            self.records.broken.get_or_init(|| format!("proof: {answer}, although the primary has {record}"));
        }
    }

    /// Whether `record` is the claim's grant, with more time left than any clock could take from it.
    fn is_held(&self, record: &Body, claim: &Claim) -> bool {
        let has_token = |token: u64| String::from_utf8_lossy(&record.bytes).contains(&token.to_string());
        record.holder.as_ref().is_some_and(|holder| {
            holder.fingerprint == Some(claim.owner.fingerprint())
                && claim.token.is_some_and(|token| has_token(token.get()))
                && self.records.age_of(holder.stamp_us) + self.profile().expiry_lag < holder.ttl * 9 / 10
        })
    }
}

#[async_trait]
impl LeaseBackend for Audited {
    fn profile(&self) -> &Profile {
        self.inner.profile()
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let before = self.records.lease(&request.name);
        let attempt = self.inner.acquire(request).await?;
        if matches!(&attempt, Attempt::Held(held) if held.holder.is_some()) {
            self.check(&request.name, before.as_ref(), "an acquire is refused", |record| {
                record.holder.is_none()
            });
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let before: Vec<_> = renewals.iter().map(|renewal| self.records.lease(&renewal.claim.name)).collect();
        let answers = self.inner.renew(renewals).await;
        for ((Renewal { claim, .. }, before), answer) in renewals.iter().zip(before).zip(&answers) {
            if matches!(answer, Ok(RenewAnswer::Lost(_))) {
                self.check(&claim.name, before.as_ref(), "a lease is lost", |record| {
                    self.is_held(record, claim)
                });
            }
        }
        answers
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let (claim, before) = (&request.claim, self.records.lease(&request.claim.name));
        let released = self.inner.release(request).await?;
        self.check(&claim.name, before.as_ref(), "a release is done", |record| self.is_held(record, claim));
        Ok(released)
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.inner.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.inner.waiter(request).await
    }

    fn facets(&self) -> Facets<'_> {
        self.inner.facets()
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}
