//! What a run says at its end: what the store declares, what was skipped, and what counts for what.

use std::fmt::Write as _;

use crate::presence::Presence;
use crate::seed::seed;
use crate::{CASES, Case, declared};

/// The report; `chosen` tells the cases of this run from those that a filter left out.
pub(crate) fn text(presence: &Presence, flaky: &[(&str, String)], chosen: impl Fn(&Case) -> bool) -> String {
    let mut out = String::new();
    let name = presence.harness.name();
    match &presence.backend {
        Err(error) => _ = writeln!(out, "{name} cannot be reached: {error}"),
        Ok(_) => {
            let _ = writeln!(out, "{name} declares:");
            for line in declared::lines(presence, chosen) {
                let _ = writeln!(out, "  {line}");
            }
        }
    }
    let skipped: Vec<_> =
        CASES.iter().filter_map(|case| presence.skips(case).map(|why| (case.name, why))).collect();
    let _ = writeln!(
        out,
        "{} of {} cases skipped{}",
        skipped.len(),
        CASES.len(),
        if skipped.is_empty() { "" } else { ":" }
    );
    for (case, why) in skipped {
        let _ = writeln!(out, "{case}  # {why}");
    }
    let unproven: Vec<_> = CASES.iter().filter(|case| case.proven_by.is_empty()).collect();
    let _ = writeln!(
        out,
        "{} cases are proven by a mutant; {} have no mutant{}",
        CASES.len() - unproven.len(),
        unproven.len(),
        if unproven.is_empty() { "" } else { ":" }
    );
    for case in unproven {
        let _ = writeln!(out, "  {}", case.name);
    }
    if let Ok(seed) = seed() {
        let _ = writeln!(out, "LEASEHOLD_TEST_SEED={seed} repeats the random choices of this run");
    }
    for (case, why) in flaky {
        let _ = writeln!(out, "FLAKY {name}/{case}: {why}");
    }
    let _ = writeln!(out, "{} flaky (passed only on a retry)", flaky.len());
    out
}

/// One event for each flaky case, in the form of libtest's JSON lines.
pub(crate) fn json(harness: &str, flaky: &[(&str, String)]) -> String {
    let event = |(case, why): &(&str, String)| {
        let name = format!("{harness}/{case}");
        serde_json::json!({"type": "test", "event": "flaky", "name": name, "message": why}).to_string() + "\n"
    };
    flaky.iter().map(event).collect()
}
