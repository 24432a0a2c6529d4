//! Defects that split a call into a read and a later write. Each method returns `None` unless its defect is planted.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use super::Defective;
use crate::mutant::{Mutant, is_planted, planted};
use crate::{
    AcquireRequest, Attempt, BackendError, Effect, ErrorKind, FencePost, Fenced, FencedValue, ForceRelease,
    LeaseName, Record, ReleaseRequest, Released, RenewAnswer, Renewal, Token, Write,
};

impl Defective {
    /// The way of a write to the store. A harness with a gate can hold it.
    async fn next_request(&self) {
        drop(self.front.inspect(&"any name".parse().expect("a legal name")).await);
    }

    fn read(&self, name: &LeaseName) -> Option<Record> {
        self.store.contents().records.get(name).cloned()
    }

    /// Writes without comparing anything.
    fn write(&self, name: &LeaseName, write: Write) {
        let mut contents = self.store.contents();
        match write {
            Write::Nothing => {}
            Write::Put(record) => drop(contents.records.insert(name.clone(), record)),
            Write::Remove(token) => {
                contents.records.remove(name);
                contents.floor = contents.floor.max(Some(token));
            }
        }
    }

    pub(super) async fn racy_acquire(
        &self,
        request: &AcquireRequest,
    ) -> Option<Result<Attempt, BackendError>> {
        static LOCKED: Mutex<BTreeSet<LeaseName>> = Mutex::new(BTreeSet::new());
        let locked = || LOCKED.lock().unwrap_or_else(PoisonError::into_inner);
        let name = &request.name;
        match planted()? {
            Mutant::ReleaseOvertakesAcquire => {
                *self.in_flight.lock().await = Some(request.clone());
                self.next_request().await;
                *self.in_flight.lock().await = None;
                None
            }
            Mutant::StalledLockBlocksTheName => {
                if !locked().insert(name.clone()) {
                    // why: nothing was read or written.
                    let (kind, message) = (ErrorKind::Unavailable, "another client has locked the record");
                    return Some(Err(BackendError::new(kind, Effect::None, "memory", "acquire", message)));
                }
                self.next_request().await;
                locked().remove(name);
                None
            }
            defect @ (Mutant::AcquireInTwoSteps | Mutant::TokenChosenBeforeTheGrant) => {
                let (floor, clock_us) = (self.store.contents().floor, self.context.clock().unix_micros());
                let (attempt, write) =
                    Record::acquire(self.read(name), request, self.now(), clock_us, floor).ok()?;
                self.next_request().await;
                let is_taken = self.read(name).is_some_and(|record| record.is_live(self.now()));
                if defect == Mutant::TokenChosenBeforeTheGrant && is_taken {
                    return None;
                }
                self.write(name, write);
                Some(Ok(attempt))
            }
            _ => None,
        }
    }

    pub(super) async fn racy_renewal(&self, renewal: &Renewal) -> Option<RenewAnswer> {
        is_planted(Mutant::RenewInTwoSteps).then_some(())?;
        let name = &renewal.claim.name;
        let (answer, _) = Record::renew(self.read(name), renewal, self.now(), 0).ok()?;
        if matches!(answer, RenewAnswer::Renewed { .. }) {
            self.next_request().await;
            // Only the expiry, as `UPDATE … SET expires` does.
            let expires = self.now() + renewal.store_ttl;
            self.edit(name, |record| record.into_iter().for_each(|record| record.expires = expires));
        }
        Some(answer)
    }

    pub(super) async fn racy_release(&self, request: &ReleaseRequest) -> Option<Released> {
        if let Some(overtaken) = self.in_flight.lock().await.take() {
            let released = self.front.release(request).await.ok();
            drop(self.front.acquire(&overtaken).await);
            return released;
        }
        is_planted(Mutant::ReleaseInTwoSteps).then_some(())?;
        let (released, write) = Record::release(self.read(&request.claim.name), request, self.now());
        self.next_request().await;
        self.write(&request.claim.name, write);
        Some(released)
    }

    pub(super) async fn racy_forced_release(&self, request: &ForceRelease) -> Option<Released> {
        is_planted(Mutant::ForceReleaseInTwoSteps).then_some(())?;
        let record = self.read(&request.name).filter(|record| record.token == request.token)?;
        self.next_request().await;
        self.write(&request.name, record.end(request.keep_for, self.now()));
        Some(Released::Released)
    }

    /// Removes the expired record of `name`, or all expired records, if `defect` is planted.
    pub(super) async fn racy_removal(&self, defect: Mutant, name: Option<&LeaseName>) {
        if !is_planted(defect) {
            return;
        }
        let mut expired = self.store.contents().records.clone();
        expired.retain(|of, record| !record.is_live(self.now()) && name.is_none_or(|name| name == of));
        for (name, record) in expired {
            self.next_request().await;
            self.write(&name, Write::Remove(record.token));
        }
    }

    pub(super) async fn racy_raise(&self, token: Token) -> Option<()> {
        is_planted(Mutant::RaiseInTwoSteps).then_some(())?;
        let floor = self.store.contents().floor.max(Some(token));
        self.next_request().await;
        self.store.contents().floor = floor;
        Some(())
    }

    /// A fenced call, if `defect` is planted. `put` is the key and value that it writes.
    pub(super) async fn racy_fence(
        &self,
        defect: Mutant,
        name: &LeaseName,
        token: Token,
        put: Option<(&str, &[u8])>,
    ) -> Option<Fenced> {
        let mark = self.store.contents().fenced.get(name).and_then(|record| record.post.highest());
        (is_planted(defect) && mark <= Some(token)).then_some(())?;
        self.next_request().await;
        let mut contents = self.store.contents();
        let record = contents.fenced.entry(name.clone()).or_default();
        match (defect, put) {
            (Mutant::AdvanceInTwoSteps, _) => record.post = FencePost::new(),
            (_, Some((key, value))) => {
                record.values.insert(key.to_owned(), FencedValue { value: value.to_vec(), token });
            }
            (_, None) => record.values.clear(),
        }
        let _ = record.post.accept(token);
        Some(Fenced::Accepted)
    }
}
