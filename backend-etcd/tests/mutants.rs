//! The defects planted in this store's own transactions and leases are found by the shared suite.

#[cfg(leasehold_mutants)]
mod harness;
#[cfg(leasehold_mutants)]
mod scenarios;
#[cfg(leasehold_mutants)]
mod support;

leasehold_conformance::mutants_main!("leasehold-etcd", prove);

#[cfg(leasehold_mutants)]
fn prove() -> std::process::ExitCode {
    use leasehold_conformance::Proof;
    use leasehold_core::mutant::Mutant;

    let mut proof = Proof::new(|| Box::new(harness::plain()));
    proof.found_by(Mutant::EtcdAnchorOfTheAcquire, &["expiry/second_grant_promises_no_more_than_the_store"]);
    proof.found_by(Mutant::EtcdEndedNameStays, &["expiry/neighbour_keeps_no_grant_alive"]);
    proof.found_by(Mutant::EtcdKeepAliveProvesTheKey, &["fault/lost_record_is_told_and_tokens_rise"]);
    proof.found_by(Mutant::EtcdReleaseIgnoresOwner, &["admin/forced_release_raises_the_floor"]);
    let mut native = |defect, what, scenario: fn() -> Scenario| {
        proof.found_natively(defect, what, || fails(scenario));
    };
    native(Mutant::EtcdComparesRevisionsAlone, "an end deletes the next holder's key after a wipe", || {
        Box::pin(scenarios::end_after_a_wipe())
    });
    native(Mutant::EtcdRenewIgnoresOwner, "a renewal takes another owner's grant for its own", || {
        Box::pin(scenarios::renewal_after_a_wipe())
    });
    native(Mutant::EtcdKeepAliveUnconfirmed, "a replaced leader moves a deadline", || {
        Box::pin(scenarios::replaced_leader())
    });
    native(Mutant::EtcdLeaseOutlivesItsTerm, "a thawed leader revokes a name that was renewed", || {
        Box::pin(scenarios::revoking_leader())
    });
    native(
        Mutant::EtcdFloorNotWritten,
        "a grant lies below a raised floor",
        || Box::pin(scenarios::floors()),
    );
    native(Mutant::EtcdMetaNotCompared, "a grant has the token of a base that was lifted", || {
        Box::pin(scenarios::grant_under_another_base())
    });
    native(Mutant::EtcdWatchFromNow, "a waiter sleeps through a release", || {
        Box::pin(scenarios::release_while_the_watch_is_broken())
    });
    native(Mutant::EtcdLineIgnored, "a try passes over those who stand in line", || {
        Box::pin(scenarios::try_beside_a_line())
    });
    native(Mutant::EtcdChunkNeverRetired, "a key that cannot be deleted stays for ever", || {
        Box::pin(scenarios::end_that_is_never_confirmed())
    });
    native(Mutant::EtcdKeptIsFreed, "a kept name is free", || {
        Box::pin(scenarios::release_of_a_name_kept_by_force())
    });
    native(Mutant::EtcdNoTombstone, "a late attempt of a released owner is granted", || {
        Box::pin(scenarios::late_first_attempt())
    });
    proof.found_by(Mutant::EtcdReaderPassesWriter, &["model/readers_agree_with_the_model"]);
    proof.conclude("Etcd")
}

#[cfg(leasehold_mutants)]
type Scenario = std::pin::Pin<Box<dyn Future<Output = ()>>>;

/// Whether a scenario finds something wrong.
#[cfg(leasehold_mutants)]
fn fails(scenario: fn() -> Scenario) -> bool {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(scenario());
    };
    std::panic::catch_unwind(run).is_err()
}
