//! What stands in the nodes: text, one line a field.

use std::time::Duration;

use leasehold_core::{
    BackendError, Effect, ErrorKind, HolderInfo, HolderView, LostCause, OwnerId, Token, TokenError,
};

use crate::SCHEME;
use crate::keys::Tag;

/// The first lines tell what it is, and its version.
const LEASE: &str = "leasehold-zk lease 1";
const META: &str = "leasehold-zk meta 1";
const NOTE: &str = "leasehold-zk note 1";
const KEPT: &str = "leasehold-zk kept 1";

/// The record of a place. Its token is not in it: the native part is `base` plus the zxid that made the node, which
/// nobody knows before. A node that moved to another session says so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeRecord {
    pub(crate) meta: Meta,
    /// How long the name stays taken at most when nobody keeps the session alive, in milliseconds.
    pub(crate) ttl_ms: u64,
    /// When it was made, in milliseconds since 1970, for people.
    pub(crate) acquired_ms: u64,
    /// The transaction that granted the name, where it is not the one that made this node.
    pub(crate) granted: Option<i64>,
    pub(crate) info: HolderInfo,
}

impl NodeRecord {
    pub(crate) fn to_text(&self) -> String {
        let NodeRecord { meta: Meta { epoch, base }, ttl_ms, acquired_ms, granted, info } = self;
        let granted = granted.unwrap_or(0);
        format!("{LEASE}\n{epoch}\n{base}\n{ttl_ms}\n{acquired_ms}\n{granted}\n{}\n", info.to_json())
    }

    pub(crate) fn from_text(text: &[u8]) -> Option<Self> {
        let [format, epoch, base, ttl_ms, acquired_ms, granted, info] = fields::<7>(text)?;
        if format != LEASE {
            return None;
        }
        let [epoch, base, ttl_ms, acquired_ms, granted] =
            numbers([epoch, base, ttl_ms, acquired_ms, granted])?;
        let (meta, info) = (Meta { epoch, base }, HolderInfo::from_json(info));
        let granted = i64::try_from(granted).ok()?;
        let granted = (granted != 0).then_some(granted);
        Some(NodeRecord { meta, ttl_ms, acquired_ms, granted, info })
    }

    /// How long the name stays taken at most when nobody keeps the session alive.
    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }

    /// The holder as others may see it.
    pub(crate) fn view(&self, tag: Tag, token: Token) -> HolderView {
        // The owner itself is not in the store.
        let mut view = HolderView::new(&OwnerId::from_bytes([0; 16]), token);
        view.fingerprint = tag.fingerprint();
        view.info = self.info.clone();
        view.acquired_unix_ms = Some(self.acquired_ms);
        view.remaining = Some(self.ttl());
        view
    }
}

/// Why a name is taken without an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    /// The token of the grant that was released.
    pub(crate) token: Token,
    pub(crate) for_ms: u64,
}

impl Kept {
    pub(crate) fn to_text(self) -> String {
        format!("{KEPT}\n{}\n{}\n", self.token, self.for_ms)
    }

    pub(crate) fn from_text(text: &[u8]) -> Option<Self> {
        let [format, token, for_ms] = fields::<3>(text)?;
        let [for_ms] = numbers([for_ms])?;
        (format == KEPT).then_some(Kept { token: token.parse().ok()?, for_ms })
    }
}

/// Where the tokens of a store come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) epoch: u64,
    pub(crate) base: u64,
}

impl Meta {
    /// No transaction's number makes a token of it: nothing is granted any more.
    pub(crate) fn is_sealed(self) -> bool {
        self.base == Token::NATIVE_MAX
    }

    pub(crate) fn to_text(self) -> String {
        format!("{META}\n{}\n{}\n", self.epoch, self.base)
    }

    /// The token of a node that was made by this transaction. Its upper half counts elections, and is far below the
    /// twenty bits that a token has room for.
    pub(crate) fn token(self, czxid: i64) -> Result<Token, TokenError> {
        let zxid = u64::try_from(czxid).unwrap_or(0);
        Token::from_parts(self.epoch, self.base.saturating_add(zxid))
    }

    pub(crate) fn from_text(text: &[u8]) -> Option<Self> {
        let [format, epoch, base] = fields::<3>(text)?;
        let [epoch, base] = numbers([epoch, base])?;
        (format == META && epoch <= Token::EPOCH_MAX && base <= Token::NATIVE_MAX)
            .then_some(Meta { epoch, base })
    }
}

/// Who ended a grant by force, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Note {
    pub(crate) token: Token,
    pub(crate) by: String,
    pub(crate) reason: String,
}

impl Note {
    pub(crate) fn to_text(&self) -> String {
        let words = serde_json::json!([self.by, self.reason]);
        format!("{NOTE}\n{}\n{words}\n", self.token)
    }

    pub(crate) fn from_text(text: &[u8]) -> Option<Self> {
        let [format, token, words] = fields::<3>(text)?;
        let (by, reason) = serde_json::from_str(words).ok()?;
        (format == NOTE).then_some(Note { token: token.parse().ok()?, by, reason })
    }

    pub(crate) fn cause(self) -> LostCause {
        LostCause::Revoked { by: self.by, reason: self.reason }
    }
}

/// A token as text whose order is that of the tokens.
pub(crate) fn digits(token: u64) -> String {
    format!("{token:020}")
}

/// Reverses [`digits`].
pub(crate) fn undigits(text: &[u8]) -> Option<Token> {
    let text = std::str::from_utf8(text).ok().filter(|text| text.len() == 20)?;
    text.parse().ok()
}

fn fields<const N: usize>(text: &[u8]) -> Option<[&str; N]> {
    let text = std::str::from_utf8(text).ok()?.strip_suffix('\n')?;
    let lines: Vec<&str> = text.split('\n').collect();
    lines.try_into().ok()
}

fn numbers<const N: usize>(texts: [&str; N]) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for (number, text) in numbers.iter_mut().zip(texts) {
        if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        *number = text.parse().ok()?;
    }
    Some(numbers)
}

/// What leasehold did not write.
pub(crate) fn corrupt(op: &'static str, what: &str) -> BackendError {
    // why: it was read, and nothing was written.
    let effect = Effect::None;
    let message = format!(
        "the {what} holds something that leasehold did not write, or a newer version did; it was left as \
         it is. Inspect it, and delete the node if it is not needed"
    );
    BackendError::new(ErrorKind::Corrupt, effect, SCHEME, op, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_round_trip_and_anything_else_is_refused() {
        let info = HolderInfo::new("web-1 \"x\"", [("k", "\u{1F402}")]).expect("legal");
        let meta = Meta { epoch: 1, base: 1 << 50 };
        for granted in [None, Some(7)] {
            let record = NodeRecord { meta, ttl_ms: 30_000, acquired_ms: 9, granted, info: info.clone() };
            let text = record.to_text();
            assert_eq!(NodeRecord::from_text(text.as_bytes()), Some(record));
            for cut in 0..text.len() {
                assert!(NodeRecord::from_text(&text.as_bytes()[..cut]).is_none(), "cut at {cut}");
            }
        }
        assert_eq!(Meta::from_text(meta.to_text().as_bytes()), Some(meta));
        assert_eq!(Meta::from_text(b"leasehold-zk meta 1\n-1\n+2\n"), None);
        let token = Token::new(5).expect("legal");
        let note = Note { token, by: "a\nb".to_owned(), reason: "(\"rack 7\")".to_owned() };
        assert_eq!(Note::from_text(note.to_text().as_bytes()), Some(note));
        let kept = Kept { token, for_ms: 70 };
        assert_eq!(Kept::from_text(kept.to_text().as_bytes()), Some(kept));
        assert_eq!(undigits(digits(77).as_bytes()), Token::new(77).ok());
    }

    #[test]
    fn the_native_part_is_refused_rather_than_truncated() {
        let meta = Meta { epoch: 0, base: Token::NATIVE_MAX - 3 };
        assert!(meta.token(3).is_ok());
        assert!(meta.token(4).is_err());
    }
}
