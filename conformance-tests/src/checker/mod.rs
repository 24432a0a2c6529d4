//! Checks recorded histories for violations, in O(n log n) time.
//!
//! Tokens give the order of the grants, so the checker needs no search:
//!
//! | | property |
//! |---|---|
//! | H1 | no token of a name is granted to two owners |
//! | H2 | a grant that completed before another was requested has the smaller token |
//! | H3 | the tokens that a resource accepts never decrease, it rejects a token only after seeing a larger one, and no accepted write overwrites one that its writer had not read |
//! | H4 | no two holders of a name consider their leases valid at the same time |
//! | H5 | no check succeeds after the deadline, and a loss is reported soon after it; a loss is reported once, and never after a release began |
//! | H6 | renewals and releases apply only to the owner: none succeeds for an owner that was never granted the name, or after a later grant |
//! | H7 | a grant that was released, revoked or reported lost by the store has ended: it is not renewed, released again or shown as the holder's |
//! | H8 | a waiting acquire is granted soon after the last holder stops relying on its lease |
//! | H9 | no waiter sleeps for long while the name is free and no attempt is in flight |
//! | H10 | waiters in one queue are served in arrival order |
//! | H11 | an abandoned acquire or queue entry is gone after the cleanup time |
//! | H14 | after a migration the old store grants nothing, and its grants have the smaller tokens |
//! | H17 | according to the store's responses, a name has one owner at a time or is kept without one: grants, renewals and kept periods do not overlap |
//! | H18 | the holder that the store shows was granted the name, and is shown with its current token |
//!
//! The missing numbers are properties that cannot be checked from histories of exclusive leases.
//!
//! A holder relies on its lease from the response to its acquire until the earliest of: its last deadline,
//! its loss, a failed check, the start of its release, and the start of a revoke (after which fencing must
//! protect the resource). An operation whose response never arrived is treated as returning at +∞: it
//! precedes no other operation, and no holder relies on it. A renewal that is acknowledged after the deadline
//! does not extend the lease.
//!
//! H4 holds as long as clocks and pauses stay within their bounds. A run that exceeds them on purpose can
//! have overlaps, and the resource's own log then decides (H3).
//!
//! H17 concerns the store's view, not the holders': a renewal that is acknowledged too late for the holder
//! still holds the name in the store. An overlap that H4 or H6 finds is not reported again.
//!
//! H14 is checked if the history records which store made each grant. It catches a case that H2 misses: the
//! old store grants a name concurrently with the new one or after it, with a token that happens to be larger.
//!
//! H8 and H10 are checked if the history records the queue of each waiter. Histories recorded at the holders
//! have this information; those recorded at the store do not.
//!
//! Only certain violations are reported. A name that a call without a response may have acquired does not
//! count as free, so an incomplete history proves less.

use std::fmt;
use std::time::Duration;

use crate::history::{Action, History, Kind};

mod grants;
mod holds;
mod names;
mod sightings;
mod witness;

/// The time bounds that a run must meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The longest delay between the deadline and the loss notification (H5).
    pub loss_told_within: Duration,
    /// The longest time that a waiter may wait while the name is free (H8, H9). If a holder just stops, the
    /// name counts as free from the holder's own deadline, so this must exceed the drift, margin and lock
    /// delay together.
    pub woken_within: Duration,
    /// How long an abandoned acquire or queue entry may remain (H11).
    pub cleaned_up_within: Duration,
    /// How much earlier than stated a store may expire a grant (H17), because of its expiry granularity and
    /// clock drift. Use zero if the history has the holders' deadlines, which already allow for both.
    pub store_slack: Duration,
    /// Whether the store has a queue and shows the first waiter as the holder. That waiter may not have been
    /// notified yet, or may have just left the queue (H18).
    pub shows_first_in_line: bool,
}

impl Default for Bounds {
    /// 10 ms for a loss notification, 1 s for a wake-up, 5 s for a cleanup, no slack for the store, and no
    /// queue.
    fn default() -> Self {
        Bounds {
            loss_told_within: Duration::from_millis(10),
            woken_within: Duration::from_secs(1),
            cleaned_up_within: Duration::from_secs(5),
            store_slack: Duration::ZERO,
            shows_first_in_line: false,
        }
    }
}

/// A duration of a bound, in nanoseconds.
fn nanos(bound: Duration) -> u64 {
    u64::try_from(bound.as_nanos()).unwrap_or(u64::MAX)
}

/// A property that the checker verifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Property {
    /// Uniqueness of tokens.
    H1,
    /// Tokens increase in real time.
    H2,
    /// The order of writes at the resource.
    H3,
    /// Holders do not overlap.
    H4,
    /// Checks and loss signals.
    H5,
    /// Only the owner renews and releases.
    H6,
    /// Ends of grants.
    H7,
    /// Waiters are granted the name.
    H8,
    /// Wake-ups.
    H9,
    /// The order of waiters.
    H10,
    /// Cleanups.
    H11,
    /// Migration to another store.
    H14,
    /// Grants do not overlap, according to the store's responses.
    H17,
    /// The holder that the store shows.
    H18,
}

impl Property {
    /// The property as a clause, for a failure report.
    pub(crate) fn rule(self) -> &'static str {
        match self {
            Property::H1 => "no token is granted to two owners",
            Property::H2 => "a later grant has a larger token",
            Property::H3 => "a fence accepts no token below its highest, and loses no write",
            Property::H4 => "no two holders consider their leases valid at the same time",
            Property::H5 => {
                "a lease is invalid after its deadline, and its loss is reported once and promptly"
            }
            Property::H6 => "only the owner can renew or release a grant",
            Property::H7 => "a grant that has ended is never renewed, released or shown again",
            Property::H8 => "a waiter is granted a free name promptly",
            Property::H9 => "no waiter sleeps while the name is free",
            Property::H10 => "waiters in a queue are served in arrival order",
            Property::H11 => "abandoned acquires and queue entries are cleaned up promptly",
            Property::H14 => "the old store grants nothing after a migration",
            Property::H17 => "the grants, renewals and kept periods of a name never overlap",
            Property::H18 => "the store shows only a holder that it granted the name, with its current token",
        }
    }
}

/// One violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The violated property.
    pub property: Property,
    /// The lease name.
    pub name: String,
    /// What happened, with owners, tokens and times.
    pub what: String,
}

impl Violation {
    /// Whether only one of the upper time bounds in [`Bounds`] was missed, which a slow machine can cause.
    pub(crate) fn is_late(&self) -> bool {
        match self.property {
            Property::H8 | Property::H9 | Property::H11 => true,
            Property::H5 => self.what.contains(grants::TOLD_LATE),
            _ => false,
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {:?}: {}", self.property, self.name, self.what)
    }
}

/// The result of checking a history. A run without violations proves little unless it had contention and
/// faults, so check the counts too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The violations that were found. Those that only miss a time bound come last.
    pub violations: Vec<Violation>,
    /// Grants that were acknowledged.
    pub grants: usize,
    /// Attempts that were refused.
    pub refusals: usize,
    /// Operations with an unknown outcome, including those without a response.
    pub unknown: usize,
    /// Acquires that the caller cancelled.
    pub cancelled: usize,
    /// Losses that were reported.
    pub losses: usize,
    /// Grants whose previous holder did not release, because it lost the lease or its process died.
    pub takeovers: usize,
    /// Writes that a resource refused as stale.
    pub stale: usize,
}

impl Verdict {
    fn count(&mut self, history: &History) {
        for operation in &history.operations {
            let end = operation.end.as_ref().map(|end| end.kind);
            match (operation.invoke.action, end) {
                // A waiter that ends is dropped: its end is no outcome.
                (Action::Wait, _) => {}
                (_, None | Some(Kind::Info)) => self.unknown += 1,
                (Action::Acquire, Some(Kind::Cancel)) => self.cancelled += 1,
                (Action::Acquire, Some(Kind::Fail)) => self.refusals += 1,
                (Action::Write, Some(Kind::Fail)) => {
                    self.stale += usize::from(operation.end.as_ref().is_some_and(|end| end.token.is_some()));
                }
                _ => {}
            }
        }
    }
}

/// Checks a history.
pub fn judge(history: &History, bounds: Bounds) -> Verdict {
    let mut verdict = Verdict::default();
    verdict.count(history);
    for (name, log) in names::of(history) {
        verdict.grants += log.held.len();
        let before = verdict.violations.len();
        let mut report = |property, what: String| {
            verdict.violations.push(Violation { property, name: name.to_owned(), what });
        };
        grants::unique(&log.held, &mut report);
        grants::monotone(&log.held, &mut report);
        grants::moved(&log.held, &mut report);
        verdict.takeovers += grants::disjoint(&log.held, &mut report);
        for one in &log.held {
            verdict.losses += grants::told(one, bounds, &mut report);
            grants::ended(one, &mut report);
        }
        grants::owner_only(&log, &mut report);
        sightings::judged(&log, bounds, &mut report);
        witness::resource(&log, &mut report);
        witness::granted(&log, bounds, &mut report);
        witness::woken(&log, bounds, &mut report);
        witness::in_order(&log, &mut report);
        witness::no_place_is_left(&log, bounds, &mut report);
        let found = &verdict.violations[before..];
        if !found.iter().any(|found| matches!(found.property, Property::H4 | Property::H6)) {
            holds::disjoint(&log, bounds, &mut |property, what| {
                verdict.violations.push(Violation { property, name: name.to_owned(), what });
            });
        }
    }
    // A case reports the first violation, and a missed time bound must not hide a worse one.
    verdict.violations.sort_by_key(Violation::is_late);
    verdict
}

/// Checks H17 for names with readers. `is_reader` takes a name and an owner.
pub(crate) fn judge_shared(
    history: &History,
    is_reader: impl Fn(&str, &str) -> bool,
    bounds: Bounds,
) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (name, log) in names::of(history) {
        holds::only_readers_overlap(&log, |owner| is_reader(name, owner), bounds, &mut |property, what| {
            violations.push(Violation { property, name: name.to_owned(), what });
        });
    }
    violations
}

/// Whether the grant before the last one of `name` had expired by its holder's deadline, or its kept time was over, when
/// the last one was answered. A grant that was simply released or revoked has not expired.
pub(crate) fn previous_grant_had_expired(history: &History, name: &str) -> bool {
    let logs = names::of(history);
    let Some([.., first, second]) = logs.get(name).map(|log| log.held.as_slice()) else { return false };
    let ends = first.releases.iter().chain(&logs[name].revokes).filter_map(|end| end.ok());
    let ended = ends
        .filter(|end| end.released == Some(true) && end.at() > first.grant.at())
        .min_by_key(|end| end.at());
    let expiry = ended.map_or(Some(first.deadline()), |end| end.until_ns);
    expiry.is_some_and(|expiry| expiry <= second.grant.at_ns)
}

#[cfg(test)]
mod tests;
