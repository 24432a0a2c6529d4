//! Acquire, renew, release and inspect.

use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Effect, Facets, Inspection, LeaseBackend, LeaseName,
    LostCause, OwnerId, PollWaiter, Profile, Record, ReleaseRequest, Released, RenewAnswer, Renewal, Token,
    TokenError, Waiter, async_trait,
};

use crate::backend::PROFILE;
use crate::error::Error;
use crate::rows::{Check, Decision, Row};
use crate::{Bug, SqlBackend};

impl SqlBackend {
    fn stored_owner(&self, owner: OwnerId) -> OwnerId {
        if self.has(Bug::OwnerIsTheClient) { self.client_id } else { owner }
    }

    fn stored_ttl(&self, ttl: Duration) -> Duration {
        match self.has(Bug::TtlWrapsAt32Bits) {
            true => Duration::from_millis(u64::from(ttl.as_millis() as u32)),
            false => ttl,
        }
    }

    fn anchor(&self, sent_at: BootTime) -> BootTime {
        if self.has(Bug::AnchorAfterResponse) { self.context.now() } else { sent_at }
    }

    fn decide_acquire(&self, request: &AcquireRequest, row: Row) -> Decision<Result<Attempt, TokenError>> {
        let mut request = request.clone();
        request.owner = self.stored_owner(request.owner);
        request.store_ttl = self.stored_ttl(request.store_ttl);
        let mut found = row.record.clone();
        if self.has(Bug::ExpiryByContendersTtl)
            && let Some(record) = found.as_mut().filter(|r| r.owner.is_some_and(|o| o != request.owner))
        {
            record.expires = row.written + request.store_ttl;
        }
        let clock_us = if self.has(Bug::ReleaseResetsCounter) { 0 } else { row.clock_us };
        let acquire = |floor| Record::acquire(found.clone(), &request, row.now, clock_us, floor);
        let mut decided = acquire(row.floor);
        if decided.is_err() && self.has(Bug::TokenOverflowsSeal) {
            let highest = row.inspection().token_floor.max(request.token_floor);
            decided = Token::new(highest.map_or(0, Token::get) + 1).and_then(|next| acquire(Some(next)));
        }
        let (attempt, write) = match decided {
            Ok(decided) => decided,
            Err(error) => return (Err(error), None),
        };
        let is_retry = row.live().is_some_and(|record| record.owner == Some(request.owner));
        if is_retry && request.token_floor.is_none() && self.has(Bug::RetryKeepsOldExpiry) {
            return (Ok(attempt), None);
        }
        let ignores = if row.version == 0 { Bug::FoundRowTakenForInserted } else { Bug::AffectedRowsIgnored };
        let check = if self.has(ignores) {
            Check::ResultIgnored
        } else if self.has(Bug::FloorReadBeforeWrite) {
            Check::NotTheFloor
        } else {
            self.check_unless(Bug::AcquireReadsThenWrites)
        };
        (Ok(attempt), row.after(write).map(|row| (row, check)))
    }

    fn decide_renewal(&self, renewal: &Renewal, row: Row) -> Decision<Result<RenewAnswer, TokenError>> {
        let mut renewal = renewal.clone();
        renewal.claim.owner = self.stored_owner(renewal.claim.owner);
        renewal.store_ttl = self.stored_ttl(renewal.store_ttl);
        let mut found = row.record.clone();
        if let Some(record) = &mut found
            && let Some(owner) = record.owner
        {
            if self.has(Bug::RenewalIgnoresOwner) {
                renewal.claim.owner = owner;
            }
            if self.has(Bug::RenewalIgnoresExpiry) && owner == renewal.claim.owner {
                record.expires = BootTime::MAX;
            }
        }
        let revoked = row.revoked.clone().filter(|revoked| revoked.owner == renewal.claim.owner);
        match (Record::renew(found, &renewal, row.now, row.clock_us), revoked) {
            (Err(error), _) => (Err(error), None),
            (Ok((RenewAnswer::Lost(_), _)), Some(revoked)) => {
                (Ok(RenewAnswer::Lost(LostCause::Revoked { by: revoked.by, reason: revoked.reason })), None)
            }
            (Ok((answer, write)), _) => {
                let check = self.check_unless(Bug::RenewalReadsThenWrites);
                (Ok(answer), row.after(write).map(|row| (row, check)))
            }
        }
    }

    fn decide_release(&self, request: &ReleaseRequest, row: Row) -> Decision<Released> {
        let mut request = request.clone();
        request.claim.owner = self.stored_owner(request.claim.owner);
        if self.has(Bug::ReleaseIgnoresOwner)
            && let Some(owner) = row.record.as_ref().and_then(|record| record.owner)
        {
            request.claim.owner = owner;
        }
        let (released, write) = Record::release(row.record.clone(), &request, row.now);
        if let Some(mut row) = row.clone().after(write) {
            if self.has(Bug::ReleaseResetsCounter) && request.keep_for.is_zero() {
                row.record = None;
            }
            return (released, Some((row, self.check_unless(Bug::ReleaseReadsThenWrites))));
        }
        // The write of an abandoned acquire may still be in flight. A new version makes it fail.
        let may_be_in_flight = request.claim.token.is_none() && row.live().is_none();
        (released, (may_be_in_flight && !self.has(Bug::AbandonedAcquireLands)).then_some((row, Check::All)))
    }
}

#[async_trait]
impl LeaseBackend for SqlBackend {
    fn profile(&self) -> &Profile {
        &PROFILE
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        PROFILE.refuse(request)?;
        let call = async { Ok(self.change(&request.name, |row| self.decide_acquire(request, row)).await??) };
        let mut attempt = self.writing("acquire", call).await.map_err(|e| e.with_name(&request.name))?;
        if let Attempt::Granted(grant) = &mut attempt {
            (grant.owner, grant.ttl) = (request.owner, request.store_ttl);
            grant.anchor = self.anchor(request.sent_at);
        }
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let mut renewals: Vec<&Renewal> = renewals.iter().collect();
        if self.has(Bug::BatchInTableOrder) {
            renewals.sort_by(|a, b| a.claim.name.cmp(&b.claim.name));
        }
        let names: Vec<&LeaseName> = renewals.iter().map(|renewal| &renewal.claim.name).collect();
        let call = self.change_all(&self.renewals, &names, |at, row| self.decide_renewal(renewals[at], row));
        let answers = match self.writing("renew", call).await {
            Ok(answers) => answers,
            Err(_) if self.has(Bug::RenewalErrorIsLoss) && !self.renewals.is_closed() => {
                return vec![Ok(RenewAnswer::Lost(LostCause::ExpiredInStore)); names.len()];
            }
            Err(error) => return names.iter().map(|name| Err(error.clone().with_name(name))).collect(),
        };
        let result = |(answer, renewal): (Result<RenewAnswer, TokenError>, &Renewal)| match answer {
            Ok(RenewAnswer::Renewed { anchor, revoke, .. }) => {
                Ok(RenewAnswer::Renewed { anchor: self.anchor(anchor), ttl: renewal.store_ttl, revoke })
            }
            Ok(lost) => Ok(lost),
            Err(error) => {
                Err(Error::from(error).report("renew", Effect::Unknown).with_name(&renewal.claim.name))
            }
        };
        answers.into_iter().zip(renewals).map(result).collect()
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let name = &request.claim.name;
        let call = self.change(name, |row| self.decide_release(request, row));
        self.writing("release", call).await.map_err(|error| error.with_name(name))
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let call = async { Ok(self.read(&mut self.calls.get().await?, &[name]).await?[0].inspection()) };
        self.reading("inspect", call).await.map_err(|error| error.with_name(name))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        PROFILE.refuse(request)?;
        if self.calls.is_closed() {
            // why: a waiter writes nothing.
            return Err(Error::Closed.report("waiter", Effect::None));
        }
        Ok(Box::new(PollWaiter::new(self.context.clone())))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.admin = Some(self);
        facets.fenced = Some(self);
        facets.movable = Some(self);
        facets
    }

    async fn close(&self) {
        self.calls.close();
        self.renewals.close();
    }
}
