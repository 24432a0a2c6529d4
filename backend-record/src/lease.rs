//! The lease record: [`Record`] decides, and a compare-and-swap applies the decision (I1, I4, I8).

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, BackendError, BootTime, Claim, ForceRelease, Grant, HolderInfo, LeaseName, OwnerId,
    Record, ReleaseRequest, Released, Token, Write,
};

use crate::call::{Call, Client, Raw, Slot};
use crate::expiry::{Timing, Vanished};
use crate::format::{Data, Lease, Revoked, StoredOwner, StoredToken};
use crate::store::Foreign;

/// A lease record as this client judges it. Its times are on the boot clock.
pub(crate) struct Seen {
    name: LeaseName,
    pub(crate) slot: Slot<Lease>,
    /// `None` if the name has never had a token.
    pub(crate) record: Option<Record>,
    pub(crate) now: BootTime,
    /// The token of a grant that has just vanished, perhaps through a release and `gc`.
    pub(crate) vanished: Option<Token>,
}

impl Seen {
    /// The grant, or the period for which the name is kept, unless it is over.
    pub(crate) fn live(&self) -> Option<&Record> {
        self.record.as_ref().filter(|record| record.is_live(self.now))
    }

    /// Makes `record` the data to write.
    pub(crate) fn put(&mut self, record: &Record) {
        let owner = record.owner.map(StoredOwner);
        let (old, read) = (&self.slot.data, self.slot.timing);
        // The time may be from the start of the read, before the renewal of another reader that the read returned.
        let at_reply_us = read.store_us.saturating_add(read.replied.as_micros() - read.sent.as_micros());
        self.slot.data = Lease {
            token: old.token.max(Some(StoredToken(record.token))),
            owner,
            ttl_ns: record.expires.as_nanos() - self.now.as_nanos(),
            stamp_us: old.stamp_us.clamp(read.store_us, at_reply_us),
            is_pending: old.is_pending && owner.is_some(),
            guessed_by: old.guessed_by.filter(|_| owner.is_some()),
            acquired_unix_ms: record.acquired_unix_ms,
            info: record.info.to_json(),
            revoked: self.slot.data.revoked.take().filter(|revoked| Some(revoked.owner) != owner),
        };
    }

    /// The time that a new token is made of: the client's, as far as the store's agrees with it.
    pub(crate) fn clock_us(&self, client: &Client) -> u64 {
        let store_us = self.slot.timing.store_us;
        let tolerance = u64::try_from(client.options.tolerance().as_micros()).unwrap_or(u64::MAX);
        client.context.clock().unix_micros().clamp(store_us, store_us.saturating_add(tolerance))
    }
}

/// Another program's holder as a grant. It has no token, and is shown with the lowest.
fn record_of(foreign: &Foreign, expires: BootTime) -> Record {
    let mut hasher = DefaultHasher::new();
    foreign.identity.hash(&mut hasher);
    let owner = OwnerId::from_bytes(u128::from(hasher.finish()).to_le_bytes());
    let label: String = foreign.identity.chars().filter(|c| !c.is_control()).take(256).collect();
    let info = HolderInfo::new(label, [("foreign", "true")]).unwrap_or_default();
    let acquired_unix_ms = foreign.acquired_unix_ms;
    Record { owner: Some(owner), token: Token::FIRST, expires, acquired_unix_ms, info }
}

impl Call<'_> {
    pub(crate) fn judge(&self, name: &LeaseName, raw: Option<Raw>) -> Result<Seen, BackendError> {
        let foreign = raw.as_ref().and_then(|raw| raw.foreign.clone());
        let mut slot: Slot<Lease> = self.decode(raw)?;
        let read = slot.timing;
        let mut countdowns = vec![slot.data.countdown()];
        let write_id = slot.write_id.clone();
        if let Some(foreign) = &foreign {
            // Our holder may not know yet that it was displaced, so its countdown continues.
            (slot.data.owner, slot.write_id) = (None, slot.version.clone().unwrap_or_default());
            countdowns.push((foreign.since_us.unwrap_or(u64::MAX), foreign.ttl));
        }
        countdowns.retain(|(_, ttl)| !ttl.is_zero());
        let (mut expires, mut vanished) = (BootTime::ZERO, None);
        if let Some(longest) = countdowns.iter().map(|(_, ttl)| *ttl).max() {
            let token = slot.data.token.filter(|_| foreign.is_none()).map(|token| token.0);
            let free_at =
                self.client.sightings.lock().free_at(name, &slot.write_id, &countdowns, token, read);
            // A read that was sent earlier may have missed a renewal.
            if read.sent < free_at {
                expires = free_at.clamp(read.replied + Duration::from_nanos(1), read.replied + longest);
            }
        } else {
            vanished = self.client.sightings.lock().note_free(name, &write_id, read);
        }
        let lease = &slot.data;
        let record = match (foreign, vanished) {
            (_, Some(Vanished { token, kept_until: Some(until) })) => {
                let expires = until.max(read.replied + Duration::from_nanos(1));
                Some(Record { owner: None, token, expires, acquired_unix_ms: 0, info: HolderInfo::default() })
            }
            (Some(foreign), _) if !foreign.ttl.is_zero() && expires > BootTime::ZERO => {
                Some(record_of(&foreign, expires))
            }
            _ => lease.token.map(|token| Record {
                owner: lease.owner.map(|owner| owner.0),
                token: token.0,
                expires,
                acquired_unix_ms: lease.acquired_unix_ms,
                info: HolderInfo::from_json(&lease.info),
            }),
        };
        let vanished = vanished.filter(|it| it.kept_until.is_none()).map(|it| it.token);
        Ok(Seen { name: name.clone(), slot, record, now: read.replied, vanished })
    }

    pub(crate) async fn look(&mut self, name: &LeaseName) -> Result<Seen, BackendError> {
        let raw = self.read_many(vec![Lease::key(name)]).await?.pop();
        self.judge(name, raw)
    }

    /// Applies `write` if the record is unchanged, and returns whether it did.
    pub(crate) async fn apply(&mut self, seen: &mut Seen, write: Write) -> Result<bool, BackendError> {
        Ok(self.apply_then(seen, write, None).await?.0)
    }

    /// As [`Call::apply`], with the reading of [`Call::swap_then`].
    pub(crate) async fn apply_then(
        &mut self,
        seen: &mut Seen,
        write: Write,
        then: Option<&'static str>,
    ) -> Result<(bool, Option<Raw>), BackendError> {
        let record = match write {
            Write::Nothing => return Ok((true, None)),
            Write::Remove(_) => return Ok((self.vacate(seen).await?, None)),
            Write::Put(record) => record,
        };
        seen.put(&record);
        let (is_written, raw) = self.swap_then(&mut seen.slot, then).await?;
        if is_written {
            self.client.sightings.lock().note_written(
                &seen.name,
                &seen.slot.write_id,
                record.expires,
                seen.now,
            );
        }
        Ok((is_written, raw))
    }

    /// Writes the record of a free name, with its last token, if the record is unchanged.
    pub(crate) async fn vacate(&mut self, seen: &mut Seen) -> Result<bool, BackendError> {
        let Lease { token, revoked, .. } = std::mem::take(&mut seen.slot.data);
        seen.slot.data = Lease { token, revoked, ..Lease::default() };
        let is_written = self.swap(&mut seen.slot).await?;
        if is_written {
            self.client.sightings.lock().forget(&seen.name);
            self.client.watch.wake(&seen.slot.key);
        }
        Ok(is_written)
    }

    /// Records the epoch of `token` before the token is written, so that the store's epoch takes one read.
    pub(crate) async fn announce_epoch(&mut self, token: Token, known: u64) -> Result<(), BackendError> {
        if token.epoch() > known {
            self.update_meta(|meta| meta.epoch = meta.epoch.max(token.epoch())).await?;
        }
        Ok(())
    }

    /// What a release needs of a grant that this client has just written, which saves it the read.
    fn recall(&self, claim: &Claim) -> Option<Seen> {
        let now = self.client.context.now();
        let (token, version) = self.client.sightings.lock().take_fresh(&claim.name, claim.owner, now)?;
        let slot = Slot {
            key: Lease::key(&claim.name),
            version: Some(version),
            write_id: String::new(),
            data: Lease { token: Some(StoredToken(token)), ..Lease::default() },
            timing: Timing { sent: now, replied: now, store_us: 0 },
        };
        Some(Seen { name: claim.name.clone(), slot, record: None, now, vanished: None })
    }

    pub(crate) async fn release(&mut self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.client.watch.let_go(&Lease::key(&request.claim.name), request.claim.owner);
        if let Some(mut seen) = self.recall(&request.claim).filter(|_| request.keep_for.is_zero())
            && self.vacate(&mut seen).await?
        {
            return Ok(Released::Released);
        }
        loop {
            let mut seen = self.look(&request.claim.name).await?;
            let (released, write) = Record::release(seen.record.clone(), request, seen.now);
            // The write of an abandoned acquire may be in flight. A new version makes it conflict (I7).
            let is_abandoned = request.claim.token.is_none() && seen.live().is_none();
            let is_done = match write {
                Write::Nothing if is_abandoned => self.vacate(&mut seen).await?,
                write => self.apply(&mut seen, write).await?,
            };
            if is_done {
                return Ok(released);
            }
        }
    }

    pub(crate) async fn force_release(&mut self, request: &ForceRelease) -> Result<Released, BackendError> {
        loop {
            let mut seen = self.look(&request.name).await?;
            let Some(record) = seen.live().cloned() else { return Ok(Released::AlreadyReleased) };
            if record.token != request.token {
                return Ok(Released::NotHeld { by: record.view(seen.now) });
            }
            if let Some(owner) = seen.slot.data.owner {
                let (by, reason) = (request.by.clone(), request.reason.clone());
                seen.slot.data.revoked = Some(Revoked { owner, by, reason });
            }
            let write = record.end(request.keep_for, seen.now);
            if self.apply(&mut seen, write).await? {
                return Ok(Released::Released);
            }
        }
    }

    /// Returns whether the name is free, and makes sure that no delayed renewal revives its last grant.
    pub(crate) async fn bury(&mut self, name: &LeaseName) -> Result<bool, BackendError> {
        let mut seen = self.look(name).await?;
        Ok(seen.live().is_none() && (seen.slot.data.owner.is_none() || self.vacate(&mut seen).await?))
    }

    pub(crate) async fn convert(
        &mut self,
        from: &Claim,
        to: &AcquireRequest,
    ) -> Result<Option<Grant>, BackendError> {
        loop {
            let mut seen = self.look(&to.name).await?;
            let (grant, write) = Record::convert(seen.record.clone(), from, to, seen.now);
            if self.apply(&mut seen, write).await? {
                self.client.watch.wake(&seen.slot.key);
                return Ok(grant);
            }
        }
    }
}
