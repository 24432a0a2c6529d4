//! The search finds a store that breaks the contract of `RecordStore`.

use leasehold_sim::{StoreDefect, simulate_on_records, simulate_on_replicas};

/// The default search has as many.
const SEEDS_MAX: u64 = 200;

/// Some seed violates `property` with the defect, and nothing without it.
fn is_found(defect: StoreDefect, property: &str) {
    let found = (0..SEEDS_MAX).find_map(|seed| {
        let violation = simulate_on_records(seed, Some(defect)).violation?;
        violation.starts_with(property).then_some((seed, violation))
    });
    let (seed, violation) = found.expect("some seed finds the defect");
    println!("{defect:?} is found by seed {seed}: {}", violation.lines().next().unwrap_or_default());
    assert_eq!(simulate_on_records(seed, None).violation, None, "seed {seed} on a sound store");
}

#[test]
fn a_write_that_ignores_its_version_gives_two_holders() {
    is_found(StoreDefect::IgnoresVersion, "exclusion");
}

#[test]
fn a_stale_read_leaves_a_name_blocked() {
    is_found(StoreDefect::StaleReads, "cleanup");
}

#[test]
fn a_stale_read_stalls_a_waiter() {
    is_found(StoreDefect::StaleReads, "progress");
}

#[test]
fn undeclared_skew_gives_two_holders() {
    is_found(StoreDefect::UndeclaredSkew, "exclusion");
}

#[test]
fn a_former_primarys_read_that_passes_for_proven_is_found() {
    let is_broken = |seed: &u64| {
        let violation = simulate_on_replicas(*seed, Some(StoreDefect::UnmarkedReads)).violation;
        violation.is_some_and(|violation| violation.starts_with("proof"))
    };
    let seed = (0..SEEDS_MAX).find(is_broken).expect("some seed finds the defect");
    println!("it is found by seed {seed}");
    assert_eq!(simulate_on_replicas(seed, None).violation, None, "seed {seed} on a sound store");
}
