//! The stored records. Clients of different releases share them, so fields may only be added, and must be optional.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_core::{HolderInfo, LeaseName, Mode, OwnerId, Token, queue_ticket};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::store::{Body, Holder};

const FORMAT: u32 = 1;
pub(crate) const META: &str = "meta";

/// The contents of a record. The default stands for an absent one.
pub(crate) trait Data: Serialize + DeserializeOwned + Default + Send + Sync {
    /// What its keys begin with.
    const PREFIX: &'static str;

    fn key(name: &LeaseName) -> String {
        format!("{}{name}", Self::PREFIX, name = name.as_str())
    }

    fn holder(&self) -> Option<Holder> {
        None
    }
}

#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    format: u32,
    /// Detects a store that confuses two keys.
    key: String,
    /// Makes every write differ, because some stores derive the version from the content.
    write_id: String,
    data: T,
}

pub(crate) fn encode(key: &str, data: &impl Data) -> Body {
    let id = OwnerId::random().to_hex();
    let envelope = Envelope { format: FORMAT, key: key.to_owned(), write_id: id.clone(), data };
    Body {
        id,
        bytes: serde_json::to_vec(&envelope).expect("all map keys are strings"),
        holder: data.holder(),
    }
}

/// The write ID and the contents; `None` if leasehold did not write these bytes for this key.
pub(crate) fn decode<T: Data>(key: &str, bytes: &[u8]) -> Option<(String, T)> {
    let envelope: Envelope<T> = serde_json::from_slice(bytes).ok()?;
    (envelope.format == FORMAT && envelope.key == key).then_some((envelope.write_id, envelope.data))
}

/// A token as a decimal string, because other JSON tools round large numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoredToken(pub(crate) Token);

impl Serialize for StoredToken {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for StoredToken {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map(StoredToken).map_err(D::Error::custom)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoredOwner(pub(crate) OwnerId);

impl Serialize for StoredOwner {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0.to_hex())
    }
}

impl<'de> Deserialize<'de> for StoredOwner {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let owner = OwnerId::from_hex(&String::deserialize(deserializer)?);
        owner.map(StoredOwner).ok_or_else(|| D::Error::custom("not an owner ID"))
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Lease {
    /// The last token of the name. It stays after a release.
    pub(crate) token: Option<StoredToken>,
    /// `None` if the name is free, or kept without a holder.
    pub(crate) owner: Option<StoredOwner>,
    /// Zero if the name is free.
    pub(crate) ttl_ns: u64,
    /// The store's time in the read that preceded this write.
    pub(crate) stamp_us: u64,
    pub(crate) acquired_unix_ms: u64,
    pub(crate) info: String,
    /// The last forced release, for its holder's next renewal.
    pub(crate) revoked: Option<Revoked>,
    /// A first reader that may have got past a seal. The first to join it checks that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_pending: bool,
    /// The client that made the token from its cached floor. Only it knows whether it has checked the token since.
    pub(crate) guessed_by: Option<u32>,
    /// The pending readers' write created the record, so it may have followed a deletion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_created: bool,
    /// Those who hold this grant together. Its stamp and TTL cover all of theirs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) readers: Vec<Reader>,
    /// The [mark](crate::mark) of a writer that waits for readers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mark: Option<Entry>,
}

/// Only the reader's own acquires and renewals change this, though another client may [write them](crate::mailbox).
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Reader {
    pub(crate) owner: StoredOwner,
    /// Random. It tells two countdowns of the reader apart, which a coarse stamp does not.
    pub(crate) start_id: u32,
    pub(crate) ttl_ns: u64,
    pub(crate) stamp_us: u64,
    pub(crate) acquired_unix_ms: u64,
    pub(crate) info: String,
}

impl Reader {
    pub(crate) fn id(&self) -> (OwnerId, u32) {
        (self.owner.0, self.start_id)
    }

    /// The stamp and the TTL.
    pub(crate) fn countdown(&self) -> (u64, Duration) {
        (self.stamp_us, Duration::from_nanos(self.ttl_ns))
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Revoked {
    pub(crate) owner: StoredOwner,
    pub(crate) by: String,
    pub(crate) reason: String,
    /// The fingerprints of the readers that it ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) readers: Vec<String>,
}

impl Lease {
    /// The stamp and the TTL.
    pub(crate) fn countdown(&self) -> (u64, Duration) {
        (self.stamp_us, Duration::from_nanos(self.ttl_ns))
    }
}

impl Data for Lease {
    const PREFIX: &'static str = "lease/";

    fn holder(&self) -> Option<Holder> {
        (self.ttl_ns > 0).then(|| Holder {
            fingerprint: self.owner.map(|owner| owner.0.fingerprint()),
            label: HolderInfo::from_json(&self.info).label().to_owned(),
            ttl: Duration::from_nanos(self.ttl_ns),
            // Other programs count from the last change that they saw, so each reader's renewal has to show.
            stamp_us: self.readers.iter().map(|reader| reader.stamp_us).max().unwrap_or(self.stamp_us),
        })
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Queue {
    pub(crate) entries: Vec<Entry>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The owner's ticket, any note between two line breaks, and [`Entry::SHARED`] for a reader. Earlier releases keep this
    /// text, but would drop a new field.
    ticket: String,
    /// By the store's clock.
    pub(crate) expires_us: u64,
}

impl Entry {
    const SHARED: &'static str = "/shared";
    /// The ticket of an entry that 0.1.6 writes beside a [`Pause`]. It is no waiter.
    const PAUSE: &'static str = "pause";

    /// What the tickets of the renewals of this reader's present countdown begin with.
    pub(crate) fn prefix_of(reader: &Reader) -> String {
        format!("{}/{}/", queue_ticket(&reader.owner.0), reader.start_id)
    }

    /// An entry of a [mailbox](crate::mailbox), which asks for a new countdown with the same TTL.
    pub(crate) fn of_renewal(reader: &Reader, start_id: u32, stamp_us: u64, lasts: Duration) -> Self {
        let expires_us = stamp_us.saturating_add(u64::try_from(lasts.as_micros()).unwrap_or(u64::MAX));
        Entry { ticket: format!("{}{start_id}/{stamp_us}", Self::prefix_of(reader)), expires_us }
    }

    /// The reader with its new countdown, if this is a renewal with the reader's `prefix`.
    pub(crate) fn renewed(&self, prefix: &str, reader: &Reader) -> Option<Reader> {
        let (start_id, stamp_us) = self.ticket.strip_prefix(prefix)?.split_once('/')?;
        Some(Reader { start_id: start_id.parse().ok()?, stamp_us: stamp_us.parse().ok()?, ..reader.clone() })
    }

    pub(crate) fn is_waiter(&self) -> bool {
        self.ticket != Self::PAUSE
    }

    pub(crate) fn new(owner: &OwnerId, mode: Mode, expires_us: u64) -> Self {
        let suffix = if mode == Mode::Shared { Self::SHARED } else { "" };
        Entry { ticket: queue_ticket(owner) + suffix, expires_us }
    }

    pub(crate) fn ticket(&self) -> &str {
        let text = self.ticket.strip_suffix(Self::SHARED).unwrap_or(&self.ticket);
        text.split_once('\n').map_or(text, |(ticket, _)| ticket)
    }

    pub(crate) fn note(&self) -> Option<&str> {
        self.ticket.split('\n').nth(1)
    }

    /// For an entry without one. The second line break keeps the end of a label from being taken for a mode.
    pub(crate) fn add_note(&mut self, note: &str) {
        self.ticket.insert_str(self.ticket().len(), &format!("\n{note}\n"));
    }

    pub(crate) fn mode(&self) -> Mode {
        if self.ticket.ends_with(Self::SHARED) { Mode::Shared } else { Mode::Exclusive }
    }
}

impl Data for Queue {
    const PREFIX: &'static str = "queue/";
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Values {
    pub(crate) mark: Option<StoredToken>,
    pub(crate) values: BTreeMap<String, Value>,
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Value {
    pub(crate) token: StoredToken,
    pub(crate) base64: String,
}

impl Data for Values {
    const PREFIX: &'static str = "values/";
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Meta {
    /// No new token is at or below this.
    pub(crate) floor: Option<StoredToken>,
    /// The highest token of any deleted record. Never above `floor`.
    pub(crate) collected: Option<StoredToken>,
    /// At least the epoch of every token and floor.
    pub(crate) epoch: u64,
}

impl Data for Meta {
    const PREFIX: &'static str = META;
}

/// All of the record `meta`. A write of [`Meta`] alone drops the pauses, as releases up to 0.1.4 do.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct MetaAndPauses {
    #[serde(flatten)]
    pub(crate) meta: Meta,
    #[serde(default)]
    pub(crate) pauses: Vec<Pause>,
}

impl Data for MetaAndPauses {
    const PREFIX: &'static str = META;
}

/// A request to delay the acquires of one lock.
#[derive(Serialize, Deserialize)]
pub(crate) struct Pause {
    pub(crate) id: u32,
    /// A hash, because every client may read `meta`.
    pub(crate) lock: u32,
    pub(crate) stamp_us: u64,
    pub(crate) length_us: u64,
}

impl Meta {
    pub(crate) fn floor(&self) -> Option<Token> {
        self.floor.map(|floor| floor.0)
    }

    pub(crate) fn raise_floor(&mut self, token: Token) {
        self.floor = self.floor.max(Some(StoredToken(token)));
        self.epoch = self.epoch.max(token.epoch());
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.floor().is_some_and(|floor| floor.native() == Token::NATIVE_MAX)
    }

    /// Whether a grant with `token` may have been written after a seal or a new epoch that it did not see, or with `was_blind`
    /// after a deletion.
    pub(crate) fn may_have_missed(&self, token: Token, was_blind: bool) -> bool {
        let Some(floor) = self.floor().filter(|floor| token <= *floor) else { return false };
        let was_collected = was_blind && Some(StoredToken(token)) <= self.collected;
        self.is_sealed() || token.epoch() < floor.epoch() || was_collected
    }
}
