//! The readers of a name, for backends that read, decide and write. [`Record`] has the rules for everybody else.
//!
//! Overlapping readers hold one ordinary record together. It has their token, the latest of their expiries, and an owner ID
//! that no client uses, so a client that knows no readers sees a writer. The list counts only while the record has that
//! owner: whatever ends or replaces the record ends all its readers.
//!
//! A reader that is forced out with `keep_for` leaves a kept place: an entry that has an expiry, and is no holder.

use std::time::Duration;

use crate::{
    AcquireRequest, Attempt, BootTime, Claim, Contention, ForceRelease, Grant, HolderInfo, HolderView,
    Inspection, LeaseName, LostCause, Mode, OwnerId, Record, ReleaseRequest, Released, RenewAnswer, Renewal,
    Token, TokenError, Write,
};

/// The metadata key that marks a kept place.
const KEPT_KEY: &str = "leasehold.kept";

fn is_kept(entry: &Record) -> bool {
    entry.info.meta().any(|(key, _)| key == KEPT_KEY)
}

/// The readers that are stored beside a name's [`Record`].
///
/// Each method decides as the one of [`Record`] does, also for exclusive grants, and updates this list. Store the list
/// whenever the record is written, in the same atomic step. The queue is the caller's: see [`Mode::admit`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReaderList {
    /// The owner of the record that the readers hold.
    pub group: Option<OwnerId>,
    /// Each reader's owner, expiry and metadata, in the order of their grants. Kept places are stored in the same way.
    pub readers: Vec<Record>,
}

impl ReaderList {
    /// A stored list, without the readers that have expired, and empty unless the record `found` is live and theirs.
    pub fn of(group: OwnerId, mut readers: Vec<Record>, found: Option<&Record>, now: BootTime) -> Self {
        let is_theirs = found.is_some_and(|record| record.is_live(now) && record.owner == Some(group));
        readers.retain(|reader| is_theirs && reader.is_live(now));
        ReaderList { group: is_theirs.then_some(group), readers }
    }

    /// The holder information of the record that readers hold.
    pub fn group_info() -> HolderInfo {
        HolderInfo::new("readers", [("", ""); 0]).unwrap_or_default()
    }

    /// The mode in which the name is taken, unless it is free or `owner` is among its holders.
    pub fn held_against(&self, found: Option<&Record>, owner: OwnerId, now: BootTime) -> Option<Mode> {
        found.filter(|record| record.is_live(now) && !self.is_held_by(record, owner))?;
        Some(if self.can_be_joined() { Mode::Shared } else { Mode::Exclusive })
    }

    /// Whether `owner` has `record`, alone or as a reader.
    pub fn is_held_by(&self, record: &Record, owner: OwnerId) -> bool {
        record.owner == Some(owner) || self.position(owner).is_some()
    }

    /// The refusal that the live record `found` causes.
    pub fn contention(&self, found: &Record, now: BootTime) -> Contention {
        let holder = self.views(now).next().or_else(|| found.view(now).filter(|_| self.readers.is_empty()));
        Contention::new(holder, Some(found.expires.since(now)))
    }

    /// As [`Record::acquire`], in either mode. A reader joins the readers that hold the name, with their token.
    ///
    /// # Errors
    /// As [`Record::acquire`], also for a reader that would join: a sealed store admits nobody.
    pub fn acquire(
        &mut self,
        found: Option<Record>,
        request: &AcquireRequest,
        now: BootTime,
        clock_us: u64,
        floor: Option<Token>,
    ) -> Result<(Attempt, Write), TokenError> {
        let is_reader = request.mode == Mode::Shared;
        let group = match found.clone().filter(|record| record.is_live(now)) {
            Some(record) if self.group.is_none() && !is_reader => {
                return Record::acquire(Some(record), request, now, clock_us, floor);
            }
            Some(record) if self.can_be_joined() && is_reader && request.token_floor < Some(record.token) => {
                if self.position(request.owner).is_none() {
                    Token::next(Some(record.token), clock_us, floor)?;
                }
                record
            }
            Some(record) => return Ok((Attempt::Held(self.contention(&record, now)), Write::Nothing)),
            None => match Record::acquire(found, request, now, clock_us, floor)? {
                (_, Write::Put(record)) if is_reader => self.start(record),
                decided => return Ok(decided),
            },
        };
        self.admit(request, group.token, now, clock_us / 1_000);
        Ok((Attempt::Granted(Grant::of(request, group.token)), self.write(group)))
    }

    /// As [`Record::renew`]. A reader's renewal changes only its own expiry, and never the token.
    ///
    /// # Errors
    /// As [`Record::renew`].
    pub fn renew(
        &mut self,
        found: Option<Record>,
        renewal: &Renewal,
        now: BootTime,
        clock_us: u64,
    ) -> Result<(RenewAnswer, Write), TokenError> {
        let (Some(group), Some(_)) = (found.clone(), self.group) else {
            return Record::renew(found, renewal, now, clock_us);
        };
        let Some(at) = self.position(renewal.claim.owner) else {
            let other = self.other_than(&renewal.claim, now);
            let cause = other.map_or(LostCause::ExpiredInStore, |other| LostCause::taken(&other));
            return Ok((RenewAnswer::Lost(cause), Write::Nothing));
        };
        self.readers[at].expires = now + renewal.store_ttl;
        Ok((RenewAnswer::renewed(renewal), self.write(group)))
    }

    /// As [`Record::release`]. `keep_for` applies only if the last reader leaves.
    pub fn release(
        &mut self,
        found: Option<Record>,
        request: &ReleaseRequest,
        now: BootTime,
    ) -> (Released, Write) {
        let (Some(group), Some(_)) = (found.clone(), self.group) else {
            return Record::release(found, request, now);
        };
        let Some(at) = self.position(request.claim.owner) else {
            return (Released::NotHeld { by: self.other_than(&request.claim, now) }, Write::Nothing);
        };
        self.readers.remove(at);
        (Released::Released, self.write_or_end(group, request.keep_for, now))
    }

    /// Decides a [forced release](crate::LeaseAdmin::force_release), and also returns the owners whose grants it ends.
    pub fn force_release(
        &mut self,
        found: Option<Record>,
        request: &ForceRelease,
        now: BootTime,
    ) -> (Released, Write, Vec<OwnerId>) {
        let Some(record) = found.filter(|record| record.is_live(now)) else {
            return (Released::AlreadyReleased, Write::Nothing, Vec::new());
        };
        let is_meant =
            |owner: &OwnerId| request.fingerprint.as_ref().is_none_or(|it| *it == owner.fingerprint());
        let ended: Vec<OwnerId> = match self.group {
            Some(_) => self.holders().filter_map(|reader| reader.owner).filter(is_meant).collect(),
            None => record.owner.into_iter().collect(),
        };
        let is_missed = request.fingerprint.is_some() && ended.is_empty() && !self.readers.is_empty();
        if record.token != request.token || is_missed {
            let by = self.contention(&record, now).holder;
            return (Released::NotHeld { by }, Write::Nothing, Vec::new());
        }
        self.readers.retain(|reader| reader.owner.is_none_or(|owner| !is_meant(&owner)));
        if !self.readers.is_empty() && !request.keep_for.is_zero() {
            let (owner, expires) = (Some(OwnerId::random()), now + request.keep_for);
            let info = HolderInfo::default().with_note(KEPT_KEY, String::new());
            self.readers.push(Record { owner, token: record.token, expires, acquired_unix_ms: 0, info });
        }
        // A name that is only kept may be waiting for a reader that was forced out and has not noticed yet.
        let keep_for = match (&request.fingerprint, record.owner) {
            (Some(_), None) => request.keep_for.max(record.expires.since(now)),
            _ => request.keep_for,
        };
        (Released::Released, self.write_or_end(record, keep_for, now), ended)
    }

    /// Decides a [conversion](crate::Convert::convert) to a reader.
    pub fn convert(
        &mut self,
        found: Option<Record>,
        from: &Claim,
        to: &AcquireRequest,
        now: BootTime,
    ) -> (Option<Grant>, Write) {
        let group = match found.filter(|record| record.is_live(now)) {
            Some(record) if record.owner == Some(from.owner) => self.start(record),
            Some(record) if self.position(to.owner).is_some() => record,
            _ => return (None, Write::Nothing),
        };
        self.admit(to, group.token, now, group.acquired_unix_ms);
        (Some(Grant::of(to, group.token)), self.write(group))
    }

    /// As [`Record::inspect`], with each reader as a holder.
    pub fn inspect(
        &self,
        found: Option<&Record>,
        name: &LeaseName,
        now: BootTime,
        floor: Option<Token>,
    ) -> Inspection {
        let mut inspection = Record::inspect(found, name, now, floor);
        if self.group.is_some() {
            inspection.holders = self.views(now).collect();
        }
        inspection
    }

    /// With only kept places the name is kept, whether its last reader has left or expired.
    fn can_be_joined(&self) -> bool {
        self.group.is_some() && (self.readers.is_empty() || self.holders().next().is_some())
    }

    fn holders(&self) -> impl Iterator<Item = &Record> {
        self.readers.iter().filter(|entry| !is_kept(entry))
    }

    fn views(&self, now: BootTime) -> impl Iterator<Item = HolderView> {
        let views = self.holders().filter_map(move |reader| reader.view(now));
        views.map(|view| HolderView { is_shared: true, ..view })
    }

    /// A reader that has taken the name from `claim`. One with the same token has only outlasted it.
    fn other_than(&self, claim: &Claim, now: BootTime) -> Option<HolderView> {
        self.views(now).next().filter(|other| Some(other.token) != claim.token)
    }

    fn position(&self, owner: OwnerId) -> Option<usize> {
        self.readers.iter().position(|reader| reader.owner == Some(owner))
    }

    fn start(&mut self, record: Record) -> Record {
        *self = ReaderList { group: Some(OwnerId::random()), readers: Vec::new() };
        Record { owner: self.group, info: Self::group_info(), ..record }
    }

    fn admit(&mut self, request: &AcquireRequest, token: Token, now: BootTime, acquired_unix_ms: u64) {
        let (owner, expires) = (Some(request.owner), now + request.store_ttl);
        match self.position(request.owner) {
            Some(at) => self.readers[at].expires = expires,
            None => {
                let info = request.holder_info.clone();
                self.readers.push(Record { owner, token, expires, acquired_unix_ms, info });
            }
        }
    }

    fn write(&self, group: Record) -> Write {
        let expires = self.readers.iter().map(|reader| reader.expires).max();
        Write::Put(Record { expires: expires.unwrap_or(group.expires), ..group })
    }

    fn write_or_end(&mut self, record: Record, keep_for: Duration, now: BootTime) -> Write {
        if self.readers.iter().all(is_kept) {
            let keep_for = self.readers.iter().map(|it| it.expires.since(now)).fold(keep_for, Duration::max);
            *self = ReaderList::default();
            return record.end(keep_for, now);
        }
        self.write(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_without_a_fingerprint_shortens_a_kept_name() {
        let (now, minute) = (BootTime::ZERO, Duration::from_secs(60));
        let token = Token::new(7).expect("legal");
        let kept = Record {
            owner: None,
            token,
            expires: now + minute,
            acquired_unix_ms: 0,
            info: HolderInfo::default(),
        };
        let force = |fingerprint: Option<String>, keep_for: Duration| {
            let name = LeaseName::new("n").expect("legal");
            let request = ForceRelease {
                fingerprint,
                keep_for,
                ..ForceRelease::new(name, token, "an operator", "stuck", Duration::ZERO, now)
            };
            ReaderList::default().force_release(Some(kept.clone()), &request, now).1
        };
        let reader = Some(OwnerId::random().fingerprint());
        assert_eq!(force(reader.clone(), Duration::ZERO), Write::Put(kept.clone()));
        assert_eq!(force(reader.clone(), minute / 2), Write::Put(kept.clone()));
        assert_eq!(
            force(reader, minute * 2),
            Write::Put(Record { expires: now + minute * 2, ..kept.clone() })
        );
        assert_eq!(force(None, Duration::ZERO), Write::Remove(token));
    }
}
