//! The lease record: [`Record`] decides, and a compare-and-swap applies the decision (I1, I4, I8).

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, BackendError, BootTime, Claim, ForceRelease, Grant, HolderInfo, LeaseName, OwnerId,
    ReaderList, Record, ReleaseRequest, Released, Token, Write,
};

use crate::call::{Call, Client, Raw, Slot};
use crate::expiry::{Timing, Vanished};
use crate::format::{Data, Lease, Reader, Revoked, StoredOwner, StoredToken};
use crate::store::Foreign;

/// How many readers of earlier forced releases a note keeps. Others learn of their loss without its cause.
const REVOKED_READERS_MAX: usize = 256;

/// A lease record as this client judges it. Its times are on the boot clock.
pub(crate) struct Seen {
    name: LeaseName,
    pub(crate) slot: Slot<Lease>,
    /// `None` if the name has never had a token.
    pub(crate) record: Option<Record>,
    /// The live readers.
    pub(crate) readers: ReaderList,
    /// Whether the data to write keeps a reader's countdown.
    keeps_readers: bool,
    pub(crate) now: BootTime,
    /// The token of a grant that has just vanished, perhaps through a release and `gc`.
    pub(crate) vanished: Option<Token>,
}

impl Seen {
    /// The grant, or the period for which the name is kept, unless it is over.
    pub(crate) fn live(&self) -> Option<&Record> {
        self.record.as_ref().filter(|record| record.is_live(self.now))
    }

    /// Whether `owner` has a live grant, alone or as a reader.
    pub(crate) fn is_held_by(&self, owner: OwnerId) -> bool {
        self.live().is_some_and(|record| self.readers.is_held_by(record, owner))
    }

    /// The stored reader, even if it has expired.
    pub(crate) fn listed(&self, owner: OwnerId) -> Option<&Reader> {
        self.slot.data.readers.iter().find(|reader| reader.owner.0 == owner)
    }

    /// Makes [`Seen::put`] give this reader a new countdown.
    pub(crate) fn restart(&mut self, owner: OwnerId) {
        self.slot.data.readers.retain(|reader| reader.owner.0 != owner);
    }

    fn stored(&self, reader: &Record) -> Option<Reader> {
        let owner = reader.owner?;
        Some(self.listed(owner).cloned().unwrap_or_else(|| Reader {
            owner: StoredOwner(owner),
            start_id: leasehold_core::backend::unique_u64() as u32,
            ttl_ns: reader.expires.as_nanos() - self.now.as_nanos(),
            stamp_us: self.slot.timing.store_us,
            acquired_unix_ms: reader.acquired_unix_ms,
            info: reader.info.to_json(),
        }))
    }

    /// Makes `record` and the readers the data to write.
    pub(crate) fn put(&mut self, record: Record) {
        let owner = record.owner.map(StoredOwner);
        let readers: Vec<Reader> = self.readers.readers.iter().filter_map(|it| self.stored(it)).collect();
        self.keeps_readers = readers.iter().any(|reader| self.listed(reader.owner.0).is_some());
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
            mark: old.mark.clone().filter(|_| owner.is_none() || !readers.is_empty()),
            is_created: old.is_created && old.is_pending && !readers.is_empty(),
            revoked: self
                .slot
                .data
                .revoked
                .take()
                .filter(|it| Some(it.owner) != owner || !it.readers.is_empty()),
            readers,
        };
        // For clients that know no readers: the longest TTL, dated so that it ends with the last reader.
        let lease = &mut self.slot.data;
        if let Some(longest) = lease.readers.iter().map(|reader| reader.ttl_ns).max() {
            let stamps =
                lease.readers.iter().map(|it| it.stamp_us.saturating_sub((longest - it.ttl_ns) / 1_000));
            (lease.stamp_us, lease.ttl_ns) = (stamps.max().unwrap_or_default(), longest);
        }
        self.record = Some(record);
    }

    /// Notes that the data of [`Seen::put`] was written, at or after `at`.
    pub(crate) fn note_written(&self, client: &Client, at: BootTime) {
        let (Some(record), lease) = (&self.record, &self.slot.data) else { return };
        let ends: Vec<BootTime> = self.readers.readers.iter().map(|reader| reader.expires).collect();
        let other = self.keeps_readers.then_some((record.token, lease.countdown().1));
        let mut sightings = client.sightings.lock();
        sightings.note_written(&self.name, &self.slot.write_id, record.expires, at);
        sightings.note_readers(&self.name, &lease.readers, &ends, other);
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
        slot.data.mark.take_if(|mark| !self.client.is_live(mark, read.store_us));
        let mut countdowns = vec![slot.data.countdown()];
        let write_id = slot.write_id.clone();
        if let Some(foreign) = &foreign {
            // Our holder may not know yet that it was displaced, so its countdown continues.
            (slot.data.owner, slot.write_id) = (None, slot.version.clone().unwrap_or_default());
            slot.data.readers.clear();
            countdowns.push((foreign.since_us.unwrap_or(u64::MAX), foreign.ttl));
        }
        countdowns.retain(|(_, ttl)| !ttl.is_zero());
        // A read that was sent earlier than the end may have missed a renewal.
        let expiry = |end: BootTime, ttl: Duration| match read.sent < end {
            true => end.min(read.replied + ttl).max(read.replied + Duration::from_nanos(1)),
            false => BootTime::ZERO,
        };
        let (mut expires, mut vanished, mut ends) = (BootTime::ZERO, None, Vec::new());
        if let Some(longest) = countdowns.iter().map(|(_, ttl)| *ttl).max() {
            let token = slot.data.token.filter(|_| foreign.is_none()).map(|token| token.0);
            let mut sightings = self.client.sightings.lock();
            ends = sightings.ends_of(name, &slot.data.readers, read);
            let free_at = sightings.free_at(name, &slot.write_id, &countdowns, token, read);
            sightings.note_readers(name, &slot.data.readers, &ends, None);
            expires = expiry(ends.iter().copied().max().unwrap_or(free_at), longest);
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
        let mut readers = ReaderList::default();
        if let (Some(group), Some(token), false) = (lease.owner, lease.token, ends.is_empty()) {
            let listed = lease.readers.iter().zip(ends).map(|(reader, end)| Record {
                owner: Some(reader.owner.0),
                token: token.0,
                expires: expiry(end, reader.countdown().1),
                acquired_unix_ms: reader.acquired_unix_ms,
                info: HolderInfo::from_json(&reader.info),
            });
            readers = ReaderList::of(group.0, listed.collect(), record.as_ref(), read.replied);
        }
        let vanished = vanished.filter(|it| it.kept_until.is_none()).map(|it| it.token);
        Ok(Seen {
            name: name.clone(),
            slot,
            record,
            readers,
            keeps_readers: false,
            now: read.replied,
            vanished,
        })
    }

    pub(crate) async fn look(&mut self, name: &LeaseName) -> Result<Seen, BackendError> {
        let raw = self.read_many(vec![Lease::key(name)]).await?.pop();
        self.judge(name, raw)
    }

    /// As [`Call::glance_many`].
    pub(crate) async fn glance_at(&mut self, name: &LeaseName) -> Result<Seen, BackendError> {
        let raw = self.glance_many(vec![Lease::key(name)]).await?.pop();
        self.judge(name, raw)
    }

    /// Applies `write` if the record is unchanged, and returns whether it did.
    pub(crate) async fn apply(&mut self, seen: &mut Seen, write: Write) -> Result<bool, BackendError> {
        Ok(self.apply_then(seen, write, &[]).await?.0)
    }

    /// As [`Call::apply`], with the reading of [`Call::swap_then`].
    pub(crate) async fn apply_then(
        &mut self,
        seen: &mut Seen,
        write: Write,
        then: &[String],
    ) -> Result<(bool, Vec<Raw>), BackendError> {
        let record = match write {
            Write::Nothing => return Ok((true, Vec::new())),
            Write::Remove(_) => return Ok((self.vacate(seen).await?, Vec::new())),
            Write::Put(record) => record,
        };
        seen.put(record);
        let (is_written, raw) = self.swap_then(&mut seen.slot, then).await?;
        if is_written {
            seen.note_written(self.client, seen.now);
        }
        Ok((is_written, raw))
    }

    /// As [`Call::apply`]. A record with `token` and no owner may be the write of an earlier try, which must be durable.
    async fn apply_release(
        &mut self,
        seen: &mut Seen,
        token: Option<Token>,
        write: Write,
    ) -> Result<bool, BackendError> {
        let Lease { token: last, owner, .. } = &seen.slot.data;
        let is_repeat = owner.is_none() && last.is_some_and(|last| Some(last.0) == token);
        match write {
            Write::Nothing => Ok((!is_repeat || self.vouch_for_read()) && self.may_rely_on(seen.slot.timing)),
            write => self.apply(seen, write).await,
        }
    }

    /// Writes the record of a free name, with its last token, if the record is unchanged.
    pub(crate) async fn vacate(&mut self, seen: &mut Seen) -> Result<bool, BackendError> {
        let Lease { token, revoked, mark, .. } = std::mem::take(&mut seen.slot.data);
        seen.slot.data = Lease { token, revoked, mark, ..Lease::default() };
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
            timing: Timing { sent: now, replied: now, store_us: 0, is_unproven: false },
        };
        let (name, readers) = (claim.name.clone(), ReaderList::default());
        Some(Seen { name, slot, record: None, readers, keeps_readers: false, now, vanished: None })
    }

    pub(crate) async fn release(&mut self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        self.client.watch.let_go(&Lease::key(&request.claim.name), request.claim.owner);
        if let Some(mut seen) = self.recall(&request.claim).filter(|_| request.keep_for.is_zero())
            && self.vacate(&mut seen).await?
        {
            return Ok(Released::Released);
        }
        loop {
            let mut seen = self.glance_at(&request.claim.name).await?;
            let (released, write) = seen.readers.release(seen.record.clone(), request, seen.now);
            // The write of an abandoned acquire may be in flight, or the renewal of a reader that has expired. A new version
            // makes it conflict (I7, I8).
            let may_follow = request.claim.token.is_none() || seen.listed(request.claim.owner).is_some();
            let is_done = match (write, seen.live().cloned()) {
                (Write::Nothing, None) if may_follow => self.vacate(&mut seen).await?,
                (Write::Nothing, Some(group)) if may_follow && seen.readers.group.is_some() => {
                    self.apply(&mut seen, Write::Put(group)).await?
                }
                (write, _) => self.apply_release(&mut seen, request.claim.token, write).await?,
            };
            if is_done {
                return Ok(released);
            }
        }
    }

    pub(crate) async fn force_release(&mut self, request: &ForceRelease) -> Result<Released, BackendError> {
        loop {
            let mut seen = self.look(&request.name).await?;
            let (released, write, ended) = seen.readers.force_release(seen.record.clone(), request, seen.now);
            let lease = &mut seen.slot.data;
            if let Some(owner) = lease.owner.filter(|_| request.needs_note && !ended.is_empty()) {
                // An operator may end the readers of a grant one by one.
                let (by, reason) = (request.by.clone(), request.reason.clone());
                let earlier =
                    lease.revoked.take().filter(|it| it.owner == owner && it.by == by && it.reason == reason);
                let mut readers = earlier.map(|it| it.readers).unwrap_or_default();
                readers.drain(..readers.len().saturating_sub(REVOKED_READERS_MAX));
                readers.extend(ended.iter().filter(|it| **it != owner.0).map(OwnerId::fingerprint));
                lease.revoked = Some(Revoked { owner, by, reason, readers });
            }
            if self.apply_release(&mut seen, Some(request.token), write).await? {
                return Ok(released);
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
            let (grant, write) = seen.readers.convert(seen.record.clone(), from, to, seen.now);
            seen.restart(to.owner);
            if self.apply(&mut seen, write).await? {
                self.client.watch.wake(&seen.slot.key);
                return Ok(grant);
            }
        }
    }
}
