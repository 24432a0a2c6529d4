//! What clients know about a group of readers.

use std::time::Duration;

use crate::{BootTime, Claim, HolderInfo, HolderView, LeaseName, OwnerId, Token};

const BLOCKS_READERS: &str = "leasehold.blocks-readers";
/// Beside that mark: a waiting reader holds the gate, and stops only readers of release 4ac1830, which ignore the name's queue.
const FOR_OLD_READERS: &str = "leasehold.only-old-readers";
/// Follows the TTL of a group that [is apart](Group::is_apart). Earlier releases cannot parse that, and see a writer.
const APART: &str = "/apart";

/// Overlapping readers, which hold a name as one grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) owner: OwnerId,
    pub(crate) token: Token,
    pub(crate) ttl: Duration,
    /// Its fenced values have names that no release's migration overwrites with those of another store.
    pub(crate) is_apart: bool,
}

/// How a reader starts a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Founding {
    pub(crate) ttl_min: Duration,
    pub(crate) is_apart: bool,
}

impl Group {
    /// None for an exclusive holder.
    pub(crate) fn of(holder: Option<&HolderView>) -> Option<Self> {
        let holder = holder?;
        let (owner, ttl) =
            holder.info.meta().find(|(key, _)| *key == HolderInfo::READERS_KEY)?.1.split_once('/')?;
        let (ttl, is_apart) = ttl.strip_suffix(APART).map_or((ttl, false), |ttl| (ttl, true));
        let (owner, ttl) = (OwnerId::from_hex(owner)?, Duration::from_nanos(ttl.parse().ok()?));
        // Metadata that was copied from another grant describes no group.
        (owner.fingerprint() == holder.fingerprint).then_some(Group {
            owner,
            token: holder.token,
            ttl,
            is_apart,
        })
    }

    pub(crate) fn info(owner: OwnerId, ttl: Duration, is_apart: bool) -> HolderInfo {
        let apart = if is_apart { APART } else { "" };
        HolderInfo::new(
            "readers",
            [(HolderInfo::READERS_KEY, format!("{}/{}{apart}", owner.to_hex(), ttl.as_nanos()))],
        )
        .unwrap_or_default()
    }

    /// Whether a reader's lock delay leaves it enough of this group's TTL.
    pub(crate) fn has_room(self, store_ttl: Duration, lock_delay: Duration) -> bool {
        self.ttl >= store_ttl.min(lock_delay.saturating_mul(2))
    }

    pub(super) fn claim(self, name: &LeaseName) -> Claim {
        Claim::new(name.clone(), self.owner, Some(self.token))
    }
}

/// The holder information of a gate that stops readers from joining: all of them, or `only_old` ones.
pub(crate) fn marked_as_blocking(label: &str, only_old: bool) -> HolderInfo {
    let marks = [Some(BLOCKS_READERS), only_old.then_some(FOR_OLD_READERS)];
    let marked = |label| HolderInfo::new(label, marks.into_iter().flatten().map(|key| (key, "1")));
    marked(label).or_else(|_| marked("")).unwrap_or_default()
}

pub(crate) fn is_blocking(gate: &HolderInfo) -> bool {
    let has = |mark| gate.meta().any(|(key, _)| key == mark);
    has(BLOCKS_READERS) && !has(FOR_OLD_READERS)
}

/// A reader's place in a group.
#[derive(Clone, Debug)]
pub(super) struct Membership {
    pub(super) group: Group,
    /// The slot that is registered for this group.
    pub(super) index: u32,
    /// The anchor and TTL of this client's grant or renewal of the group.
    pub(super) renewed: Option<(BootTime, Duration)>,
}
