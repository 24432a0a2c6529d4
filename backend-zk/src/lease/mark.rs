//! The metadata key that marks a reader's node.

use leasehold_core::{AcquireRequest, BackendError, ErrorKind, HolderInfo, HolderInfoError, Mode};

use crate::error::ERRORS;

const KEY: &str = "leasehold.shared";
// One byte each, so that settling never makes the metadata too large.
const UNSETTLED: &str = "u";
const SETTLED: &str = "s";
// A reader that is not settled, and held the name when a forced release kept it.
const UNSETTLED_HOLDER: &str = "h";

/// What a node's mark says about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Writer,
    /// A reader whose record does not have its group's token yet.
    Unsettled,
    /// A reader whose record has its group's token.
    Settled,
}

impl Role {
    pub(crate) fn of(info: &HolderInfo) -> Self {
        match info.meta().find(|(key, _)| *key == KEY) {
            Some((_, UNSETTLED | UNSETTLED_HOLDER)) => Role::Unsettled,
            Some((_, SETTLED)) => Role::Settled,
            // Nobody shares a name with a node whose mark is unknown.
            _ => Role::Writer,
        }
    }

    pub(crate) fn is_reader(self) -> bool {
        self != Role::Writer
    }
}

fn with_mark(info: &HolderInfo, value: Option<&'static str>) -> Result<HolderInfo, HolderInfoError> {
    if value.is_none() && info.meta().all(|(key, _)| key != KEY) {
        return Ok(info.clone());
    }
    let meta = info.meta().filter(|(key, _)| *key != KEY).chain(value.map(|value| (KEY, value)));
    HolderInfo::new(info.label(), meta)
}

fn too_large(op: &'static str) -> BackendError {
    ERRORS.refused(
        op,
        ErrorKind::ConfigInvalid,
        "a shared lock needs 32 bytes of the holder metadata; shorten it",
    )
}

/// The request's holder information, with a mark if and only if the request is shared.
pub(crate) fn marked(op: &'static str, request: &AcquireRequest) -> Result<HolderInfo, BackendError> {
    let value = (request.mode == Mode::Shared).then_some(UNSETTLED);
    with_mark(&request.holder_info, value).map_err(|_| too_large(op))
}

/// The holder information of a reader whose record has its group's token.
pub(crate) fn settled(op: &'static str, info: &HolderInfo) -> Result<HolderInfo, BackendError> {
    with_mark(info, Some(SETTLED)).map_err(|_| too_large(op))
}

/// The holder information of a reader that is not settled, and holds a name that is about to be kept.
pub(crate) fn holding(op: &'static str, info: &HolderInfo) -> Result<HolderInfo, BackendError> {
    with_mark(info, Some(UNSETTLED_HOLDER)).map_err(|_| too_large(op))
}

/// Whether the mark proves that the reader was admitted.
pub(crate) fn is_holding(info: &HolderInfo) -> bool {
    info.meta().any(|pair| matches!(pair, (KEY, SETTLED | UNSETTLED_HOLDER)))
}

/// The holder information as the holder gave it.
pub(crate) fn unmarked(info: &HolderInfo) -> HolderInfo {
    with_mark(info, None).unwrap_or_default()
}
