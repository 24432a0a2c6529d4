//! The quickest test of the recovery delay. `cargo xtask test failovers` has the others.

#![cfg(feature = "redis")]

#[test]
fn no_jobs_overlap_after_a_restart_of_redis() {
    assert_eq!(crate::forgetting::overlaps_after_a_restart_of_redis(""), [""; 0]);
}
