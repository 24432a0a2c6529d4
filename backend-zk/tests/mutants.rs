//! The defects planted in this store's own mechanism are found: by the shared suite, and by the scenes of its own tests.

#[cfg(leasehold_mutants)]
mod harness;
#[cfg(leasehold_mutants)]
mod support;

leasehold_conformance::mutants_main!("leasehold-zk", prove);

#[cfg(leasehold_mutants)]
fn prove() -> std::process::ExitCode {
    use leasehold_conformance::Proof;
    use leasehold_core::mutant::Mutant;

    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    let mut proof = Proof::new(|| Box::new(harness::plain()));
    proof.found_by(Mutant::ZkOldNodeAdopted, &["mutex/same_owner_gets_the_same_token"]);
    proof.found_by(Mutant::ZkEndedNameStays, &["expiry/neighbour_keeps_no_grant_alive"]);
    proof.found_by(Mutant::ZkBeatProvesTheNode, &["fault/lost_record_is_told_and_tokens_rise"]);
    proof.found_by(
        Mutant::ZkReleaseIgnoresOwner,
        &["release/forged_claim_ends_nothing", "release/late_release_leaves_the_next_holder"],
    );
    proof.found_by(Mutant::ZkPlaceIsReleased, &["release/refused_waiter_has_nothing_to_release"]);
    proof.found_natively(
        Mutant::ZkLibraryIsBelieved,
        "a holder that is cut off holds beside the next one",
        || runtime.block_on(support::scenes::two_hold_when_one_is_cut_off()),
    );
    proof.found_natively(
        Mutant::ZkSessionNeverRetired,
        "a name that cannot be deleted stays taken as long as its siblings live",
        || runtime.block_on(support::scenes::blocked_delete()).free_after.is_none(),
    );
    proof.found_natively(Mutant::ZkTokenOfTheSequence, "a token sinks with the directory", || {
        let (before, after) = runtime.block_on(support::scenes::tokens_around_a_lost_directory());
        after <= before
    });
    proof.found_by(
        Mutant::ZkKeptIsFreed,
        &["release/kept_name_stays_taken", "admin/forced_release_may_keep_the_name"],
    );
    proof.found_natively(Mutant::ZkFloorNotWritten, "a grant lies below a raised floor", || {
        !runtime.block_on(support::scenes::grant_exceeds_a_raised_floor())
    });
    proof.found_by(Mutant::ZkForceEndsEveryReader, &["model/readers_agree_with_the_model"]);
    proof.conclude("Zk")
}
