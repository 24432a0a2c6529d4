//! What must hold in one incident at one TTL, and the limits of stores that change it.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::workload::{Lock, Role, Run, WORKLOAD};

pub(crate) const DEFAULT_TTL: Duration = Duration::from_secs(30);
/// From the store's return until a free name is in use.
pub(crate) const IN_USE_WITHIN: Duration = Duration::from_secs(5);

/// The length of an incident, and the TTLs of the workloads that meet it.
#[derive(Clone, Debug)]
pub(crate) struct Length {
    /// The harness ends the incident at the start of this range. The rest is for the store to follow.
    pub(crate) lasts: RangeInclusive<Duration>,
    pub(crate) ttls: &'static [Duration],
}

pub(crate) const BOTH_TTLS: &[Duration] = &[DEFAULT_TTL, Duration::from_secs(120)];
pub(crate) const SHORT: Length =
    Length { lasts: Duration::from_secs(10)..=Duration::from_secs(12), ttls: &[DEFAULT_TTL] };
pub(crate) const LONG: Length =
    Length { lasts: Duration::from_secs(40)..=Duration::from_secs(48), ttls: BOTH_TTLS };

/// A property of a store that no client can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    /// It cannot have this kind of incident.
    Impossible,
    /// It refuses a longer TTL.
    LongestTtl(Duration),
    /// It has no readers.
    NoSharedLocks,
    /// The incident ends every lease at once, and its name stays taken until its expiry.
    EndsLeases,
    /// The store prolongs a grant that its holder cannot renew, by up to a TTL after its return. This delays only the
    /// successor of a holder that was stopped: a job that finished releases its name.
    ProlongsGrants,
}

/// What becomes of a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Stays,
    Stops,
    /// It depends on the time of its last renewal. Only an incident whose length the store decides can have this.
    Either,
}

#[derive(Clone, Debug)]
pub(crate) struct Expected {
    pub(crate) ttl: Duration,
    pub(crate) lasts: RangeInclusive<Duration>,
    pub(crate) limits: Vec<Limit>,
    pub(crate) runs: Vec<Run>,
}

impl Expected {
    /// None if the store refuses the TTL.
    pub(crate) fn new(length: &Length, ttl: Duration, limits: &[Limit]) -> Option<Self> {
        if limits.iter().any(|limit| matches!(limit, Limit::LongestTtl(longest) if ttl > *longest)) {
            return None;
        }
        let is_ruled_out = |run: &Run| {
            (run.lock == Lock::Shared && limits.contains(&Limit::NoSharedLocks))
                // No work can finish under a valid lease then.
                || (run.role == Role::Ends && limits.contains(&Limit::EndsLeases))
        };
        let mut runs = WORKLOAD.to_vec();
        runs.retain(|run| !WORKLOAD.iter().any(|other| other.name == run.name && is_ruled_out(other)));
        Some(Expected { ttl, lasts: length.lasts.clone(), limits: limits.to_vec(), runs })
    }

    pub(crate) fn fate(&self, lasted: Duration) -> Fate {
        if lasted >= self.ttl || self.limits.contains(&Limit::EndsLeases) {
            Fate::Stops
        } else if lasted <= self.ttl * 2 / 5 {
            // A third of the TTL, and the time that the harness may take to end the incident.
            Fate::Stays
        } else {
            Fate::Either
        }
    }

    /// When the store frees the name of a holder that was stopped.
    pub(crate) fn free_after_a_stop(&self, failed: Duration, returned: Duration) -> Duration {
        match self.limits.contains(&Limit::ProlongsGrants) {
            true => returned + self.ttl,
            false => returned.max(failed + self.ttl),
        }
    }

    pub(crate) fn with_role(&self, role: Role) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(move |run| run.role == role)
    }
}
