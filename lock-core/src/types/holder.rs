//! What a holder tells others about itself.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A human-readable description of a lease's holder. It is stored with the grant, and shown by `inspect` and
/// to waiters. Its encoded size is at most [`HolderInfo::BYTES_MAX`] bytes. leasehold never compares or
/// trusts it.
///
/// Clones share the text. Any client that can read the store can read it, so do not include secrets.
#[derive(Clone, Default)]
pub struct HolderInfo(Option<Arc<Fields>>);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Fields {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    label: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<String, String>,
    /// For the recovery delay. It is no part of what the holder says, so comparisons ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
}

/// Invalid holder information. Nothing was sent to the store.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HolderInfoError {
    /// Label and metadata are too large together.
    #[error(
        "label and metadata may have {} bytes together (encoded) and these have {bytes}: shorten them",
        HolderInfo::BYTES_MAX
    )]
    TooLarge {
        /// Encoded size, in bytes.
        bytes: usize,
    },
    /// A label, key or value contains a control character, which could be used to forge log lines.
    #[error("holder label and metadata must not contain control characters ({0:?} does): remove them")]
    ControlCharacter(String),
    /// A metadata key is empty.
    #[error("a metadata key must not be empty")]
    EmptyKey,
}

crate::debug_as_display!(HolderInfoError);

impl HolderInfo {
    /// The metadata key of a grant that readers of 0.1.6 share. Its value, `OWNER/TTL_NANOS`, permits a release, so it is
    /// never shown.
    pub(crate) const READERS_KEY: &str = "leasehold.readers";

    /// The metadata key of a holder's further permits. Its value is the fingerprint of the first.
    pub(crate) const BUNDLE_KEY: &str = "leasehold.with";

    /// The metadata key of a permit that the client has chosen. Its value is the limit that the client assumed.
    pub(crate) const LIMIT_KEY: &str = "leasehold.limit";

    /// The metadata key that marks a detached lease. Its value is the lease's duration in milliseconds.
    pub const DETACHED_KEY: &str = "leasehold.detached";

    /// The metadata key that says why a name is held.
    pub const REASON_KEY: &str = "reason";

    /// As [`HolderInfo::meta`], without what leasehold stores there for itself and does not show to people.
    pub fn shown_meta(&self) -> impl Iterator<Item = (&str, &str)> {
        self.meta().filter(|(key, _)| ![Self::READERS_KEY, Self::LIMIT_KEY, Self::DETACHED_KEY].contains(key))
    }

    /// Largest encoded size: 4 KiB.
    pub const BYTES_MAX: usize = 4096;

    /// Creates holder information from a label, which identifies the holder, and key-value metadata.
    ///
    /// # Errors
    /// [`HolderInfoError`] if it is too large or contains control characters.
    pub fn new<K, V>(
        label: impl Into<String>,
        meta: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, HolderInfoError>
    where
        K: Into<String>,
        V: Into<String>,
    {
        let fields = Fields {
            label: label.into(),
            meta: meta.into_iter().map(|(k, v)| (k.into(), v.into())).collect(),
            ttl_ms: None,
        };
        let texts = fields.meta.iter().flat_map(|(k, v)| [k, v]).chain([&fields.label]);
        for text in texts {
            if text.chars().any(char::is_control) {
                return Err(HolderInfoError::ControlCharacter(text.clone()));
            }
        }
        if fields.meta.contains_key("") {
            return Err(HolderInfoError::EmptyKey);
        }
        if fields.label.is_empty() && fields.meta.is_empty() {
            return Ok(HolderInfo(None));
        }
        let info = HolderInfo(Some(Arc::new(fields)));
        match info.to_json().len() {
            bytes if bytes > Self::BYTES_MAX => Err(HolderInfoError::TooLarge { bytes }),
            _ => Ok(info),
        }
    }

    /// The label, or an empty string.
    pub fn label(&self) -> &str {
        self.0.as_ref().map_or("", |f| &f.label)
    }

    /// The metadata, sorted by key.
    pub fn meta(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().flat_map(|f| f.meta.iter().map(|(k, v)| (k.as_str(), v.as_str())))
    }

    /// The metadata under [`HolderInfo::REASON_KEY`].
    pub fn reason(&self) -> Option<&str> {
        self.0.as_ref()?.meta.get(Self::REASON_KEY).map(String::as_str)
    }

    /// Whether the lease is [detached](crate::Lock::acquire_detached), so that no process renews it.
    pub fn is_detached(&self) -> bool {
        self.detached_for().is_some()
    }

    /// The duration for which a detached lease was acquired.
    pub fn detached_for(&self) -> Option<Duration> {
        self.0.as_ref()?.meta.get(Self::DETACHED_KEY)?.parse().ok().map(Duration::from_millis)
    }

    /// A copy with the mark of a lease that is detached for `duration`.
    ///
    /// # Errors
    /// [`HolderInfoError::TooLarge`]: unlike a note, the mark must not be left out for lack of room.
    pub fn marked_as_detached(&self, duration: Duration) -> Result<Self, HolderInfoError> {
        let millis = duration.as_millis().to_string();
        HolderInfo::new(self.label(), self.meta().chain([(Self::DETACHED_KEY, millis.as_str())]))
    }

    /// A copy with `note` in the metadata under `key`. A store that wraps others adds it to its requests, and removes it from
    /// their responses with [`HolderInfo::take_note`]. If the note does not fit, the copy is unchanged.
    #[must_use]
    pub fn with_note(&self, key: &str, note: String) -> Self {
        let meta = self.meta().map(|(key, value)| (key.to_owned(), value.to_owned()));
        let meta = meta.chain([(key.to_owned(), note)]);
        HolderInfo::new(self.label(), meta).unwrap_or_else(|_| self.clone())
    }

    /// Removes the [note](HolderInfo::with_note) under `key`, and returns it.
    pub fn take_note(&mut self, key: &str) -> Option<String> {
        let note = self.meta().find(|(known, _)| *known == key).map(|(_, note)| note.to_owned())?;
        let rest: Vec<_> = self.meta().filter(|(known, _)| *known != key).collect();
        *self = HolderInfo::new(self.label(), rest).unwrap_or_default();
        Some(note)
    }

    /// The same, for a grant with this TTL.
    pub(crate) fn with_ttl(&self, ttl: Duration) -> Self {
        let fields = self.0.as_deref().cloned().unwrap_or_default();
        HolderInfo(Some(Arc::new(Fields { ttl_ms: u64::try_from(ttl.as_millis()).ok(), ..fields })))
    }

    /// The TTL that the grant began with, if its store has a recovery delay.
    pub(crate) fn ttl(&self) -> Option<Duration> {
        self.0.as_ref()?.ttl_ms.map(Duration::from_millis)
    }

    /// Whether there is no label and no metadata.
    pub fn is_empty(&self) -> bool {
        self.label().is_empty() && self.meta().next().is_none()
    }

    /// The stored form: JSON, or an empty string if there is nothing to store.
    pub fn to_json(&self) -> String {
        let Some(fields) = self.0.as_deref() else { return String::new() };
        let json = serde_json::to_string(fields).unwrap_or_default();
        if json.len() <= Self::BYTES_MAX {
            return json;
        }
        // The holder's own words come first.
        serde_json::to_string(&Fields { ttl_ms: None, ..fields.clone() }).unwrap_or_default()
    }

    /// Parses the stored form. Unrecognised text, from another tool or a newer version, gives an empty value
    /// instead of an error, because no lease depends on it.
    pub fn from_json(text: &str) -> Self {
        if text.is_empty() || text.len() > Self::BYTES_MAX {
            return HolderInfo::default();
        }
        let Fields { label, meta, ttl_ms } = serde_json::from_str(text).unwrap_or_default();
        let info = HolderInfo::new(label, meta).unwrap_or_default();
        match ttl_ms {
            Some(ms) => info.with_ttl(Duration::from_millis(ms)),
            None => info,
        }
    }
}

impl PartialEq for HolderInfo {
    fn eq(&self, other: &Self) -> bool {
        self.label() == other.label() && self.meta().eq(other.meta())
    }
}

impl Eq for HolderInfo {}

impl fmt::Debug for HolderInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let meta: BTreeMap<_, _> = self.meta().filter(|(key, _)| *key != Self::READERS_KEY).collect();
        f.debug_struct("HolderInfo").field("label", &self.label()).field("meta", &meta).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_round_trips_and_garbage_is_nothing() {
        let info = HolderInfo::new("web-1", [("job", "nightly \"{}\""), ("é", "🐂")]).expect("legal");
        assert_eq!(HolderInfo::from_json(&info.to_json()), info);
        for garbage in ["", "{", "[]", "42", "{\"label\":7}", "\u{0}", "{\"label\":\"a\\nb\"}"] {
            assert!(HolderInfo::from_json(garbage).is_empty(), "{garbage:?}");
        }
    }

    #[test]
    fn bounds_are_kept() {
        let none: [(&str, &str); 0] = [];
        assert!(HolderInfo::new("x".repeat(4000), none).is_ok());
        assert!(matches!(HolderInfo::new("x".repeat(4100), none), Err(HolderInfoError::TooLarge { .. })));
        assert!(HolderInfo::new("a\nb", none).is_err());
        assert!(HolderInfo::new("", [("k", "v\u{1b}")]).is_err());
        assert_eq!(HolderInfo::new("", [("", "v")]), Err(HolderInfoError::EmptyKey));
    }
}
