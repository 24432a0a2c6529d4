//! What a run has to keep, and what must have happened for that to mean something.

use std::time::Duration;

use leasehold_conformance::checker::{Bounds, Verdict, judge};
use leasehold_conformance::history::History;

use crate::link::LOOK_EVERY;
use crate::plan::Plan;

/// What has to happen in a search that is to prove something. Each is counted where it happens.
pub(crate) const DANGERS: &[&str] = &[
    // Messages.
    "request refused",
    "request lost: acquire",
    "request lost: renew",
    "request lost: release",
    "reply lost: acquire",
    "reply lost: renew",
    "reply lost: release",
    "reply broken: renew",
    "slow message",
    "request overtook another",
    "request lost in a cut: renew",
    "reply lost in a cut: renew",
    // Processes and machines.
    "paused while holding",
    "paused beyond a ttl",
    "machine suspended",
    "crashed while holding",
    "process restarted",
    "request to a frozen store",
    "request to a store that is down",
    "wall clock stepped",
    "clock drifts",
    "clock thread late",
    // Rare branches of the product.
    "renewed",
    "at risk",
    "lost: expired",
    "lost: paused",
    "renewal refused: session_ended",
    "renewal refused: expired_in_store",
    "lost: max_hold",
    "granted too late",
    "acquire dropped",
    "acquire of unknown outcome",
    "wait timed out",
    "release goes on",
    "stale write refused",
    // What the judge saw.
    "takeovers",
    "refusals",
];

/// Judges a run. A process that is paused, or cut off, is told late and wakes late: the bounds of what has to happen in
/// time are as long as the longest fault. What must never happen has no bound. Where nothing goes wrong, a waiter whose
/// wake-up missed it looks again by itself.
pub(crate) fn verdict(history: &History, plan: &Plan, timeout: Duration) -> Verdict {
    let ttl = Duration::from_nanos(plan.ttl);
    let longest_fault = ttl * 3 + Duration::from_secs(1);
    let pauses = plan.pauses.is_some();
    let bounds = Bounds {
        loss_told_within: Duration::from_millis(10) + if pauses { longest_fault } else { Duration::ZERO },
        woken_within: ttl * 4 + longest_fault * 2 + timeout * 4,
        cleaned_up_within: ttl * 2 + longest_fault * 2 + timeout * 4,
        ..Bounds::default()
    };
    let calm = Bounds { woken_within: LOOK_EVERY * 2, ..Bounds::default() };
    judge(history, if plan.is_calm() { calm } else { bounds })
}
