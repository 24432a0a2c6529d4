//! What a run has shown about each capability of the store.

use leasehold_core::{Declared, Durability, LeaseBackend, Order, TtlChange};

use crate::case::has_readers;
use crate::presence::Presence;
use crate::{CASES, Case, Fault, Need, Outcome, Row};

/// What a run has shown about one capability.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capability {
    /// A short name, such as `fenced values`.
    pub name: &'static str,
    /// Whether it was tested.
    pub coverage: Coverage,
    /// How many of its cases passed or failed, and why others did not run. Empty if it is absent.
    pub detail: String,
}

/// Whether a run tested a [`Capability`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Coverage {
    /// Cases for it ran, and all of them passed.
    Tested,
    /// A case for it failed.
    Failed,
    /// The store declares it, or every store must have it, but no case for it ran.
    DeclaredOnly,
    /// The store does not offer it.
    Absent,
}

impl Coverage {
    /// `tested`, `failed`, `declared only` or `absent`.
    pub fn word(self) -> &'static str {
        match self {
            Coverage::Tested => "tested",
            Coverage::Failed => "failed",
            Coverage::DeclaredOnly => "declared only",
            Coverage::Absent => "absent",
        }
    }
}

/// The cases that test a capability.
#[derive(Clone, Copy)]
enum Cases {
    /// Those whose names start with one of these.
    Named(&'static [&'static str]),
    Needing(Need),
    NeedingFaults,
    /// None, for this reason.
    None(&'static str),
}

impl Cases {
    fn include(self, case: &Case) -> bool {
        match self {
            _ if crate::endurance::includes(case) => false,
            Cases::Named(prefixes) => prefixes.iter().any(|prefix| case.name.starts_with(prefix)),
            Cases::Needing(need) => case.needs.contains(&need),
            Cases::NeedingFaults => [Fault::LoseRecord, Fault::CorruptRecord, Fault::LoseNextReply]
                .iter()
                .any(|fault| case.needs.contains(&Need::Fault(*fault))),
            Cases::None(_) => false,
        }
    }
}

/// Each capability, whether `backend` offers it, and its cases.
#[rustfmt::skip]
fn table(backend: &dyn LeaseBackend) -> Vec<(&'static str, bool, Cases)> {
    use Cases::{Named, Needing, NeedingFaults};
    let (profile, facets) = (backend.profile(), backend.facets());
    let (fenced, yes) = (facets.fenced.is_some(), |declared| declared == Declared::Yes);
    vec![
        ("exclusive leases", true, Named(&["mutex/", "release/", "name/distinct", "model/random_", "history/"])),
        ("expiry and renewal", true, Named(&["expiry/", "renew/"])),
        ("fencing tokens", true, Named(&["fence/token_", "fence/grant_", "fence/repeated_", "fence/renewal_"])),
        ("waiting", true, Named(&["wait/"])),
        ("atomicity", true, Named(&["atomic/"])),
        ("client clocks", true, Named(&["clock/skewed_", "clock/shifted_"])),
        ("clock steps", true, Needing(Need::ContextClock)),
        ("network faults", true, Named(&["link/"])),
        ("store faults", true, NeedingFaults),
        ("new credentials", true, Needing(Need::NEW_CREDENTIALS)),
        ("throttling", true, Needing(Need::THROTTLED)),
        ("unknown errors", true, Needing(Need::UNKNOWN_ERROR)),
        ("durability", true, Cases::None("no case can cut the power")),
        ("failover", profile.durability >= Durability::Replicated, Needing(Need::FAILOVER)),
        ("recovery delay", facets.forgetful.is_some(), Needing(Need::LOST_WRITES)),
        ("FIFO order", profile.order == Order::Fifo, Named(&["wait/waiters_are_served_past", "wait/a_try_does_not_pass"])),
        ("TTL changes", profile.ttl_change != TtlChange::Refused, Needing(Need::TtlChange)),
        ("minimum hold", yes(profile.keep_for), Needing(Need::KeepFor)),
        ("shared locks", has_readers(backend), Named(&["shared/", "model/readers_"])),
        ("semaphores", fenced, Named(&["semaphore/", "model/permits_"])),
        ("listing waiters", facets.waiters.is_some(), Needing(Need::WAITERS)),
        ("watching several names", facets.observe.is_some(), Needing(Need::OBSERVE)),
        ("downgrades", facets.convert.is_some(), Needing(Need::CONVERT)),
        ("fenced values", fenced, Needing(Need::Fenced)),
        ("administration", facets.admin.is_some(), Needing(Need::Admin)),
        ("epochs and fenced names", facets.movable.is_some(), Named(&["movable/epoch_", "movable/fenced_names_"])),
        ("sealing and migration", facets.movable.is_some(), Named(&["movable/sealed_", "movable/later_", "movable/floor_", "movable/clients_"])),
        ("quorum membership", facets.member.is_some(), Needing(Need::MEMBER)),
        ("audit log", facets.audit.is_some(), Needing(Need::AUDIT)),
        ("doctor checks", facets.examine.is_some(), Needing(Need::EXAMINE)),
    ]
}

/// Every capability, judged by the `rows` of a run. Empty if the store cannot be reached.
pub(crate) fn of(presence: &Presence, rows: &[Row]) -> Vec<Capability> {
    let Ok(backend) = &presence.backend else { return Vec::new() };
    let judged = |(name, is_offered, cases)| {
        let (coverage, detail) =
            if is_offered { coverage(cases, presence, rows) } else { (Coverage::Absent, String::new()) };
        Capability { name, coverage, detail }
    };
    table(&**backend).into_iter().map(judged).collect()
}

fn coverage(cases: Cases, presence: &Presence, rows: &[Row]) -> (Coverage, String) {
    if let Cases::None(why) = cases {
        return (Coverage::DeclaredOnly, why.to_owned());
    }
    let outcomes = || rows.iter().filter(|row| cases.include(row.case)).map(|row| &row.outcome);
    let passed = outcomes().filter(|outcome| **outcome == Outcome::Passed).count();
    let failed = outcomes().filter(|outcome| matches!(outcome, Outcome::Failed(_))).count();
    let all: Vec<&Case> = CASES.iter().filter(|case| cases.include(case)).collect();
    let mut reasons: Vec<String> = all.iter().filter_map(|case| presence.skips(case)).collect();
    let (total, skipped) = (all.len(), reasons.len());
    reasons.sort_unstable();
    reasons.dedup();
    let reasons = reasons.join("; ");
    match (failed, passed) {
        (1.., _) => (Coverage::Failed, format!("{failed} of {total} cases failed")),
        (0, 0) if skipped == total => (Coverage::DeclaredOnly, reasons),
        (0, 0) => (Coverage::DeclaredOnly, "none of its cases ran".to_owned()),
        _ if skipped == 0 => (Coverage::Tested, format!("{passed} of {total} cases passed")),
        _ => (Coverage::Tested, format!("{passed} of {total} cases passed; {skipped} skipped: {reasons}")),
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::{MemoryBackend, Watchdog};

    use super::*;

    #[test]
    fn every_prefix_selects_a_case() {
        let watchdog = Watchdog::start().expect("threads");
        for (name, _, cases) in table(&MemoryBackend::new(watchdog.context())) {
            let Cases::Named(prefixes) = cases else { continue };
            for prefix in prefixes {
                assert!(
                    CASES.iter().any(|case| case.name.starts_with(prefix)),
                    "{name}: no case is {prefix}"
                );
            }
        }
    }
}
