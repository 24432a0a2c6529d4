//! Recognises what readers keep in a store.

use crate::kit::kinds::RecordKind;
use crate::kit::readers::Group;
use crate::{HolderView, Inspection, LeaseName};

pub(super) fn is_gate(name: &LeaseName) -> bool {
    RecordKind::of(name) == Some(RecordKind::Gate)
}

/// Whether a name has the fenced values of a group, or is the lease under which one is ended.
pub(super) fn is_bookkeeping(name: &LeaseName) -> bool {
    use RecordKind::{ClosedGroup, ClosedGroupApart, Closing, Readers, ReadersApart};
    matches!(RecordKind::of(name), Some(Readers | ClosedGroup | ReadersApart | ClosedGroupApart | Closing))
}

pub(super) fn is_reader_slot(name: &LeaseName) -> bool {
    name.as_str().rsplit_once("#reader-").is_some_and(|(_, index)| index.parse::<u32>().is_ok())
}

pub(super) fn is_group(holder: &HolderView) -> bool {
    Group::of(Some(holder)).is_some()
}

/// Whether a name has holders, and all are readers.
pub(super) fn is_read_locked(seen: &Inspection) -> bool {
    !seen.holders.is_empty() && seen.holders.iter().all(|holder| holder.is_shared || is_group(holder))
}
