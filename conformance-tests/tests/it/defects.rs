//! The cases about connections, failovers and restarts are proven by a stranger's backend with one mistake each.
//!
//! Each defect fails the cases that claim it, for the reason that it is planted for; without a defect they
//! pass. (The defects in the memory backend are `tests/mutants.rs`.)

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leasehold_conformance::{CASES, Case, Factory, Limits, run_case};

#[path = "../stranger/client.rs"]
pub(crate) mod client;
#[path = "../stranger/server.rs"]
pub(crate) mod server;
#[path = "../stranger/store.rs"]
pub(crate) mod store;

use client::Defect;

/// Every defect, as `proven_by` writes it, with a part of what each of its cases has to say.
const DEFECTS: &[(Defect, &str, &[&str])] = &[
    (
        Defect::NeverReconnects,
        "StrangerNeverReconnects",
        &["succeeds again after its connection was", "has ended (lost: "],
    ),
    (Defect::WaitsForEver, "StrangerWaitsForEver", &["times out while the store hangs"]),
    (
        Defect::CallsErrorsHarmless,
        "StrangerCallsErrorsHarmless",
        &["was applied, but its error has `Effect::None`"],
    ),
    (Defect::AnchorsAtReply, "StrangerAnchorsAtReply", &["after the store sent its response"]),
    (Defect::AwaitsNoAnswer, "StrangerAwaitsNoAnswer", &["a rival was granted the name while it still ran"]),
    (Defect::ConnectsForEachCall, "StrangerConnectsForEachCall", &["has ended (lost: "]),
    (Defect::RetriesWithoutBackoff, "StrangerRetriesWithoutBackoff", &["expected reconnects to back off"]),
    (Defect::ReadsThenDeletes, "StrangerReadsThenDeletes", &["was stalled at its request 2"]),
    (Defect::SendsItsBootTime, "StrangerSendsItsBootTime", &["must not depend on a client's clock"]),
    (
        Defect::GrantsBeforeReplicating,
        "StrangerGrantsBeforeReplicating",
        &["but a rival was granted the name"],
    ),
    (Defect::RenewsBeforeReplicating, "StrangerRenewsBeforeReplicating", &["but the name becomes free"]),
    (Defect::HidesRestarts, "StrangerHidesRestarts", &["must offer `Facets::forgetful`"]),
    (Defect::SwallowsErrors, "StrangerSwallowsErrors", &["reported success, but the store does not have it"]),
    (Defect::KeepsItsPassword, "StrangerKeepsItsPassword", &["the server says denied"]),
    (Defect::HangsUpWhenThrottled, "StrangerHangsUpWhenThrottled", &["to keep its connections"]),
    (Defect::InsistsWhenThrottled, "StrangerInsistsWhenThrottled", &["to back off"]),
    (Defect::GivesUpAtUnknownErrors, "StrangerGivesUpAtUnknownErrors", &["expected a retryable error"]),
];

/// With and without a defect. More patience only makes the wait for what never comes longer.
const LIMITS: Limits = Limits { case: Duration::from_secs(50), patience: Duration::from_secs(2) };

fn claimed(name: &str) -> Vec<&'static Case> {
    CASES.iter().filter(|case| case.proven_by.contains(&name)).collect()
}

#[test]
fn each_defect_is_found_by_its_case_and_no_other_case_claims_one() {
    let threads: Vec<_> = DEFECTS
        .iter()
        .map(|&(defect, name, words)| {
            std::thread::spawn(move || {
                let cases = claimed(name);
                assert!(!cases.is_empty(), "no case claims {name}");
                let factory: Factory = Arc::new(move || Box::new(store::of(Some(defect))));
                for case in cases {
                    let why =
                        run_case(case, &factory, LIMITS).expect_err(&format!("{name} passes {}", case.name));
                    let first = why.lines().next().unwrap_or_default();
                    println!("{name}: {}: {first}", case.name);
                    let is_expected = words.iter().any(|word| first.contains(word));
                    assert!(is_expected, "{name} fails {} by {why}", case.name);
                }
            })
        })
        .collect();
    threads.into_iter().for_each(|thread| thread.join().expect("found"));
    let known: BTreeSet<&str> = DEFECTS.iter().map(|(_, name, _)| *name).collect();
    let claims = CASES.iter().flat_map(|case| case.proven_by).filter(|name| name.starts_with("Stranger"));
    let claims: BTreeSet<&str> = claims.copied().collect();
    assert_eq!(claims, known, "a case is proven by a defect that is not planted");
}

#[test]
fn without_a_defect_the_same_cases_pass() {
    let factory: Factory = Arc::new(|| Box::new(store::of(None)));
    let cases = DEFECTS.iter().flat_map(|(_, name, _)| claimed(name));
    for case in cases {
        run_case(case, &factory, LIMITS).unwrap_or_else(|why| panic!("{}: {why}", case.name));
    }
}
