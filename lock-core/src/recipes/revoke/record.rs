//! The stored form of a revocation, and the reads and writes of it.

use serde::{Deserialize, Serialize};

use crate::{
    BackendError, Effect, ErrorKind, Fenced, FencedStore, HolderView, LeaseClient, LeaseName, Stale, Token,
};

/// What the keys of fenced values begin with that leasehold writes beside a user's own.
pub(crate) const OWN_KEYS: &str = "leasehold/";
const MARKER: &str = "leasehold:revokes";
pub(super) const MARKER_KEY: &str = "last";
pub(crate) const REQUEST: &str = "leasehold/revoke";
pub(super) const ANSWER: &str = "leasehold/revoke-answer";
/// Of a request. A larger one is a newer version's.
pub(super) const FORMAT: u32 = 1;
/// Longest text that names the requester or the reason, in bytes.
const TEXT_BYTES_MAX: usize = 512;
/// A marker whose mark was raised is written under the highest token seen; more than once only where somebody raises it
/// again.
const WRITES_MAX: usize = 4;

/// Why a request or a refusal was not written.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RevokeError {
    /// The name is not held with this token.
    #[error("{name:?} is not held with token {token}: nothing was revoked")]
    NotHeld {
        /// The name.
        name: LeaseName,
        /// The requested token.
        token: Token,
        /// Who holds the name instead.
        by: Option<Box<HolderView>>,
    },
    /// The requester or the reason is not safe to write to a log.
    #[error(
        "requester and reason must have 1 to {max} bytes without control characters: nothing was written",
        max = TEXT_BYTES_MAX
    )]
    BadText,
    /// The fenced values of this name have seen a newer token.
    #[error(transparent)]
    Stale(#[from] Stale),
    /// The store did not respond, or keeps no fenced values.
    #[error(transparent)]
    Backend(#[from] BackendError),
}

crate::debug_as_display!(RevokeError);

impl RevokeError {
    /// Whether the holder cannot be notified, because the store has no fenced values or rejects the holder's
    /// token for them. The release can still be forced: see [`LeaseClient::untold_revoke`].
    pub fn is_untold(&self) -> bool {
        match self {
            RevokeError::Stale(_) => true,
            RevokeError::Backend(e) => e.kind() == ErrorKind::Unsupported,
            _ => false,
        }
    }
}

/// Refuses what could forge lines of a log.
pub(crate) fn check_text(text: &str) -> Result<(), RevokeError> {
    let is_legal = (1..=TEXT_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control);
    if is_legal { Ok(()) } else { Err(RevokeError::BadText) }
}

/// A request as the store keeps it.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Written {
    pub(super) format: u32,
    pub(super) id: String,
    pub(super) by: String,
    pub(super) reason: String,
    pub(super) within_ms: u64,
    /// 0.1.6 copies a request for single readers to their name. Listeners ignore the copy, which later readers would see too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_copy: bool,
    /// It is for an exclusive holder. Readers ignore it: they have the same token after a downgrade.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_exclusive: bool,
}

impl Written {
    /// None for what a newer version, or somebody else, wrote.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let written: Written = serde_json::from_slice(text).ok()?;
        let is_legal = [&written.by, &written.reason].into_iter().all(|text| check_text(text).is_ok());
        (written.format == FORMAT && is_legal).then_some(written)
    }
}

/// The answer of a holder that works on.
#[derive(Serialize, Deserialize)]
pub(super) struct Refusal {
    pub(super) id: String,
    pub(super) why: String,
}

pub(super) fn marker() -> LeaseName {
    LeaseName::new(MARKER).unwrap_or_else(|_| unreachable!("the name is a legal constant"))
}

impl LeaseClient {
    pub(in crate::recipes) fn notes(&self) -> Result<&dyn FencedStore, BackendError> {
        let message = "this store keeps no fenced values, which a revocation needs; nothing was written. Force the release, or stop the holder";
        self.backend().facets().fenced.ok_or_else(|| self.unsupported("revoke", message))
    }

    /// Writes one of leasehold's own values under `token`, or under its mark if that is higher.
    pub(in crate::recipes) async fn put_unfenced(
        &self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        mut token: Token,
    ) -> Result<(), BackendError> {
        let notes = self.notes()?;
        for _ in 0..WRITES_MAX {
            match self.bounded("revoke", Effect::Unknown, notes.put(name, key, value, token)).await? {
                Fenced::Accepted => return Ok(()),
                // A fleet that moved to another store has closed the marks of this one.
                Fenced::Stale(stale) => token = stale.highest,
            }
        }
        let message = "the request was written, but the holder may not notice it: retry";
        let (kind, effect) = (ErrorKind::Unavailable, Effect::Unknown);
        Err(BackendError::new(kind, effect, self.profile().name, "revoke", message))
    }

    /// A value, and the token under which it was written.
    pub(super) async fn read(
        &self,
        name: &LeaseName,
        key: &str,
    ) -> Result<Option<(Token, Vec<u8>)>, BackendError> {
        let found = self.bounded("revoke", Effect::None, self.notes()?.get(name, key)).await?;
        Ok(found.map(|found| (found.token, found.value)))
    }

    /// What was written for the holder with `token`, or by it.
    pub(super) async fn note(
        &self,
        name: &LeaseName,
        token: Token,
        key: &str,
    ) -> Result<Option<Vec<u8>>, BackendError> {
        let found = self.read(name, key).await?;
        Ok(found.filter(|(written, _)| *written == token).map(|(_, value)| value))
    }
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;

    #[test]
    fn requests_are_read_as_they_were_written_and_nothing_else_is() {
        // Golden: what a released version wrote must be readable for ever.
        let text = r#"{"format":1,"id":"a1","by":"alice","reason":"an update","within_ms":30000}"#;
        let (by, reason) = ("alice".to_owned(), "an update".to_owned());
        let written = Written {
            format: 1,
            id: "a1".to_owned(),
            by,
            reason,
            within_ms: 30_000,
            is_copy: false,
            is_exclusive: false,
        };
        assert_eq!(serde_json::to_string(&written).expect("JSON"), text);
        assert_eq!(Written::parse(text.as_bytes()), Some(written));
        for other in [
            text.replace(":1", ":2"),
            text.replace("alice", r"a\nlost"),
            text.replace("alice", ""),
            text[..20].to_owned(),
            String::new(),
        ] {
            assert_eq!(Written::parse(other.as_bytes()), None, "{other}");
        }
    }
}
