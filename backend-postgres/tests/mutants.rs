//! The defects planted in this store's own statements are found by the shared suite, or by a test of their own.

#[cfg(leasehold_mutants)]
mod harness;
#[cfg(leasehold_mutants)]
mod support;

leasehold_conformance::mutants_main!("leasehold-postgres", prove);

#[cfg(leasehold_mutants)]
fn prove() -> std::process::ExitCode {
    use leasehold_conformance::{Case, Proof};
    use leasehold_core::mutant::Mutant;

    // What takes a fault to show is not about the statements.
    let with_fault = |case: &Case| case.name.starts_with("fault/");
    // No store but this one waits for a row's lock within a statement: the suite has no case for it.
    let lock_wait_eats_the_ttl = || {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let (left, waited) = runtime.block_on(support::left_after_a_wait_for_the_lock());
        left <= support::TTL - waited / 4
    };

    let mut proof = Proof::new(|| Box::new(harness::rows()));
    proof.found_like(Mutant::PostgresReleaseIgnoresOwner, "ReleaseIgnoresOwner", with_fault);
    // A kept row has no owner, and this defect still asks for one.
    let beside_a_kept_name = |case: &Case| case.name == "admin/forced_out_holder_frees_no_kept_name";
    proof.found_like(Mutant::PostgresRenewIgnoresOwner, "RenewIgnoresOwner", |case| {
        with_fault(case) || beside_a_kept_name(case)
    });
    proof.found_by(Mutant::PostgresRaisedFloorIgnored, &["admin/raised_floor_binds_later_tokens"]);
    proof.found_by(Mutant::PostgresKeptIsFreed, &["release/kept_name_stays_taken"]);
    proof.found_natively(
        Mutant::PostgresLateAttemptGranted,
        "an attempt that was given up is granted when it arrives",
        || tokio::runtime::Runtime::new().expect("a runtime").block_on(support::late_attempt_is_granted()),
    );
    proof.found_natively(
        Mutant::PostgresExpiryFromExcluded,
        "a wait for a lock eats of the ttl",
        lock_wait_eats_the_ttl,
    );
    proof.found_by(Mutant::PostgresReaderPassesWriter, &["model/readers_agree_with_the_model"]);
    for defect in [
        Mutant::PostgresPermitsPassWaiters,
        Mutant::PostgresLoweredLimitForgetsHolders,
        Mutant::PostgresPermitReleaseIgnoresOwner,
    ] {
        proof.found_by(defect, &["model/permits_agree_with_the_model"]);
    }
    proof.conclude("Postgres")
}
