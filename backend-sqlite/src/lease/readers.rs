//! The column `readers` of a lease's row.
//!
//! Readers may run on different clocks, so each has an expiry per clock. Its grant or renewal sets its own clock's and removes
//! the others. Another clock that writes the row adds one of its own, a whole TTL away, and never moves it. As with a sighting,
//! a live reader is never dropped, and the renewals of others cannot keep a dead one.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, BootTime, ForceRelease, HolderInfo, LostCause, OwnerId, ReaderList, Record,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct StoredReaders {
    /// The readers count only while the row has this owner.
    group: Option<String>,
    readers: Vec<Reader>,
    revoked: Vec<Revoked>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Reader {
    owner: String,
    acquired_ms: u64,
    info: String,
    ttl_us: u64,
    /// By clock ID.
    expires_us: BTreeMap<String, u64>,
}

/// A forced release, which its readers learn of at their next renewal.
#[derive(Clone, Serialize, Deserialize)]
struct Revoked {
    owners: Vec<String>,
    by: String,
    reason: String,
    until_ms: i64,
}

impl StoredReaders {
    /// The live readers of `found`, by the clock `clock_id`.
    pub(crate) fn list(&self, found: &Record, clock_id: &str, now: BootTime) -> ReaderList {
        let Some(group) = self.group.as_deref().and_then(OwnerId::from_hex) else {
            return ReaderList::default();
        };
        let record = |reader: &Reader| {
            // A later expiry is from before a reboot that kept the clock ID.
            let latest = found.expires.min(now + Duration::from_micros(reader.ttl_us));
            let noted = reader.expires_us.get(clock_id).map(|us| BootTime::ZERO + Duration::from_micros(*us));
            Some(Record {
                owner: Some(OwnerId::from_hex(&reader.owner)?),
                token: found.token,
                expires: noted.map_or(latest, |noted| noted.min(latest)),
                acquired_unix_ms: reader.acquired_ms,
                info: HolderInfo::from_json(&reader.info),
            })
        };
        ReaderList::of(group, self.readers.iter().filter_map(record).collect(), Some(found), now)
    }

    /// Takes in `list`, in which the TTLs of the owners `restarted` begin `now`.
    pub(crate) fn update(&mut self, list: &ReaderList, restarted: &[OwnerId], clock_id: &str, now: BootTime) {
        let mut before: BTreeMap<_, _> = self.readers.drain(..).map(|it| (it.owner.clone(), it)).collect();
        self.group = list.group.map(|group| group.to_hex());
        for record in &list.readers {
            let Some(owner) = record.owner else { continue };
            let expires_us = record.expires.as_nanos().div_ceil(1_000);
            let unchanged = before.remove(&owner.to_hex()).filter(|_| !restarted.contains(&owner));
            let mut reader = unchanged.unwrap_or_else(|| Reader {
                owner: owner.to_hex(),
                acquired_ms: record.acquired_unix_ms,
                info: record.info.to_json(),
                ttl_us: expires_us.saturating_sub(now.as_micros()),
                expires_us: BTreeMap::new(),
            });
            reader.expires_us.insert(clock_id.to_owned(), expires_us);
            self.readers.push(reader);
        }
    }

    /// Whether storing `list` would change nothing: there is no reader to drop or to date, and no note that could expire.
    pub(crate) fn is_current(&self, list: &ReaderList, clock_id: &str) -> bool {
        let stored = self.readers.iter().map(|it| it.expires_us.get(clock_id).copied());
        self.revoked.is_empty()
            && stored.eq(list.readers.iter().map(|it| Some(it.expires.as_nanos().div_ceil(1_000))))
    }

    /// The JSON of a reader whose TTL begins `now`.
    pub(crate) fn entry(request: &AcquireRequest, clock_id: &str, now: BootTime, acquired_ms: u64) -> String {
        let expires_us = (now + request.store_ttl).as_nanos().div_ceil(1_000);
        let reader = Reader {
            owner: request.owner.to_hex(),
            acquired_ms,
            info: request.holder_info.to_json(),
            ttl_us: expires_us.saturating_sub(now.as_micros()),
            expires_us: BTreeMap::from([(clock_id.to_owned(), expires_us)]),
        };
        serde_json::to_string(&reader).unwrap_or_default()
    }

    pub(crate) fn is_group(&self, owner: OwnerId) -> bool {
        self.group.as_deref().and_then(OwnerId::from_hex) == Some(owner)
    }

    /// Whether `owner` was among the readers of `group`.
    pub(crate) fn had(&self, group: OwnerId, owner: OwnerId) -> bool {
        self.is_group(group) && self.readers.iter().any(|it| it.owner == owner.to_hex())
    }

    pub(crate) fn revoke(&mut self, owners: &[OwnerId], request: &ForceRelease, until_ms: i64) {
        let (owners, by) = (owners.iter().map(OwnerId::to_hex).collect(), request.by.clone());
        self.revoked.push(Revoked { owners, by, reason: request.reason.clone(), until_ms });
    }

    pub(crate) fn revocation(&self, owner: OwnerId) -> Option<LostCause> {
        let note = self.revoked.iter().rfind(|note| note.owners.contains(&owner.to_hex()))?;
        Some(LostCause::Revoked { by: note.by.clone(), reason: note.reason.clone() })
    }

    /// The column's value without old notes, and until when the row has to stay for the others.
    pub(crate) fn into_columns(mut self, wall_ms: i64) -> (Option<String>, Option<i64>) {
        self.revoked.retain(|note| note.until_ms > wall_ms);
        let until_ms = self.revoked.iter().map(|note| note.until_ms).max();
        let is_needed = self.group.is_some() || until_ms.is_some();
        (serde_json::to_string(&self).ok().filter(|_| is_needed), until_ms)
    }
}

// Without the owner IDs.
leasehold_backend_common::debug_one_field!(StoredReaders, readers = readers.len());
