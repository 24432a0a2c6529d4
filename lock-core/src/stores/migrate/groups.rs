//! Recognises what readers keep in a store.

use crate::kit::readers::Group;
use crate::{HolderView, Inspection, LeaseName};

/// The kind of an internal name, such as `gate` for `leasehold:gate/NAME`.
fn kind(name: &LeaseName) -> Option<&str> {
    Some(name.as_str().strip_prefix(LeaseName::RESERVED)?.split_once('/')?.0)
}

pub(super) fn is_gate(name: &LeaseName) -> bool {
    kind(name) == Some("gate")
}

/// Whether a name has the fenced values of a group, or is the lease under which one is ended.
pub(super) fn is_bookkeeping(name: &LeaseName) -> bool {
    matches!(
        kind(name),
        Some("readers" | "readers-closed" | "migration:readers" | "migration:closed" | "closing")
    )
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
