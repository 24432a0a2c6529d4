//! What stands in the nodes: text, one line a field.

use std::time::Duration;

pub(crate) use leasehold_backend_common::records::{HEADROOM, Meta, Note, digits, undigits};
use leasehold_backend_common::records::{fields, numbers};
use leasehold_core::{BackendError, HolderInfo, HolderView, OwnerId, Token};

use crate::error::ERRORS;
use crate::keys::Tag;
use crate::lease::mark::{Role, unmarked};

/// The first lines tell what it is, and its version.
const LEASE: &str = "leasehold-zk lease 1";
const KEPT: &str = "leasehold-zk kept 1";

/// The record of a place. Its token is not in it: the native part is `base` plus the zxid that made the node, which
/// nobody knows before. A node that moved to another session, or has the token of a group of readers, says so.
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
        view.info = unmarked(&self.info);
        view.is_shared = Role::of(&self.info).is_reader();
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

/// What leasehold did not write.
pub(crate) fn corrupt(op: &'static str, what: &str) -> BackendError {
    ERRORS.corrupt(op, what, "node")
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
        let kept = Kept { token: Token::new(5).expect("legal"), for_ms: 70 };
        assert_eq!(Kept::from_text(kept.to_text().as_bytes()), Some(kept));
    }
}
