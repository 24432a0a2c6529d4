//! The stored form of a semaphore's limit, and what follows from it.

use serde::{Deserialize, Serialize};

use crate::Permits;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limit {
    /// One in a pause: the format has no limit of zero.
    pub(crate) limit: u32,
    pub(crate) is_changing: bool,
    /// It was [set](crate::LeaseClient::set_limit), and applies whatever limit a caller gives.
    #[serde(default)]
    pub(crate) is_set: bool,
    /// The earlier, higher limit, while permits above the current one may be held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lowered_from: Option<u32>,
    /// It was set to zero. Always written, as `is_set` is: 0.1.6 replaces a record without them by the last set limit.
    #[serde(default)]
    pub(crate) is_paused: bool,
    /// While it is set, the limit that callers gave before, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) of_callers: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reset: Option<Reset>,
    /// In the copy of the last set limit: the write of this or an earlier one may still be under way.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unconfirmed: bool,
}

/// The state of a limit that was reset. Callers may have been given a new one while it was set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reset {
    /// The next caller to arrive decides the limit, also while it is in use. Until then, each waiter applies its own.
    Open,
    /// Those who have waited since before the decision follow it.
    Decided,
}

/// What a call asks of a semaphore.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    pub(crate) limit: u32,
    pub(crate) permits: u32,
    /// Only the first permit will do.
    pub(crate) needs_first: bool,
    pub(crate) is_arriving: bool,
}

impl Limit {
    pub(crate) const MAX: u32 = 1_000;

    /// The limit that a caller gives.
    pub(crate) fn plain(limit: u32) -> Self {
        Limit { limit, ..Limit::default() }
    }

    /// Stands for a record that this release cannot read: any permit may be held.
    pub(crate) fn unknown() -> Self {
        Limit { is_paused: true, ..Limit::plain(Self::MAX) }
    }

    pub(crate) fn decoded(text: &[u8]) -> Option<Self> {
        let limit: Limit = serde_json::from_slice(text).ok()?;
        let numbers = [limit.limit, limit.span(), limit.without_override()];
        numbers.iter().all(|number| (1..=Self::MAX).contains(number)).then_some(limit)
    }

    pub(crate) fn encoded(self) -> Vec<u8> {
        serde_json::to_vec(&self).unwrap_or_default()
    }

    /// What `caller` asks for under this limit.
    pub(crate) fn terms(self, caller: Caller) -> Permits {
        let extra = u32::from(mutant!(PermitBeyondLimit));
        let usable = if caller.needs_first { 1 } else { self.limit + extra };
        let (capacity, span) = (self.capacity() + extra, self.span() + extra);
        Permits { capacity, usable, span, ..Permits::new(caller.permits, self.limit) }
    }

    /// Whether `caller` can use this limit as it is.
    pub(crate) fn admits(self, caller: Caller) -> bool {
        let agrees = match (self.reset, caller.is_arriving) {
            (Some(Reset::Open), true) => false,
            (Some(Reset::Decided), false) => caller.permits <= self.limit,
            _ => self.limit == caller.limit,
        };
        !self.is_changing && (self.is_set || agrees)
    }

    /// The number of permits up to which callers are admitted.
    pub(crate) fn capacity(self) -> u32 {
        if self.is_paused && !mutant!(PauseAdmitsOne) { 0 } else { self.limit }
    }

    /// A plain `limit` that still counts the permits of this one.
    pub(crate) fn changed_to(self, limit: u32) -> Limit {
        let lowered_from =
            Some(self.span()).filter(|span| *span > limit && !mutant!(LoweredLimitForgetsHolders));
        Limit { limit, lowered_from, ..Limit::default() }
    }

    /// The limit that callers give. Unknown if one was set before the first of them, or by an earlier release.
    pub(crate) fn given(self) -> Option<u32> {
        if self.is_set { self.of_callers } else { Some(self.limit) }
    }

    /// The limit that a reset leaves.
    pub(crate) fn without_override(self) -> u32 {
        self.of_callers.unwrap_or(self.limit)
    }

    /// The number of permits that may be held.
    pub(crate) fn span(self) -> u32 {
        self.lowered_from.unwrap_or(0).max(self.limit)
    }
}
