//! The defects planted in this store's own scripts are found by the shared suite.

#[cfg(leasehold_mutants)]
mod harness;
#[cfg(leasehold_mutants)]
mod support;

leasehold_conformance::mutants_main!("leasehold-redis", prove);

#[cfg(leasehold_mutants)]
fn prove() -> std::process::ExitCode {
    use leasehold_conformance::{Case, Proof};
    use leasehold_core::mutant::Mutant;

    /// Cases in which somebody waits for longer than a waiter sleeps: it looks by itself then, and a wake-up that was
    /// lost may not be missed.
    const LONG_WAITS: [&str; 2] =
        ["wait/wait_may_exceed_the_ttl", "wait/waiters_of_two_processes_are_all_granted"];

    // What takes a fault to show is not about the scripts.
    let with_fault = |case: &Case| case.name.starts_with("fault/");
    // The release of a permit notifies its semaphore's queue whether or not the record is marked.
    let needs_no_mark = |case: &Case| {
        with_fault(case) || LONG_WAITS.contains(&case.name) || case.name.starts_with("semaphore/")
    };

    let mut proof = Proof::new(|| Box::new(harness::plain()));
    // The clock comes first: other cases raise the floor of the whole namespace above it.
    proof.found_like(Mutant::RedisTokenWithoutClock, "TokenWithoutClock", with_fault);
    proof.found_like(Mutant::RedisReleaseIgnoresOwner, "ReleaseIgnoresOwner", with_fault);
    proof.found_like(Mutant::RedisRefusalUnmarked, "WakeLost", needs_no_mark);
    proof.found_like(Mutant::RedisRenewIgnoresOwner, "RenewIgnoresOwner", with_fault);
    for (defect, cases) in [
        (
            Mutant::RedisRenewExtendsNothing,
            &["expiry/renewal_starts_the_countdown_anew", "renew/watchdog_keeps_a_lease_for_many_ttls"][..],
        ),
        (
            Mutant::RedisRenewFloorIgnored,
            &["fence/renewal_honours_a_floor", "renew/each_of_a_batch_gets_what_it_asks_for"],
        ),
        (Mutant::RedisFloorNotCompared, &["admin/raised_floor_binds_later_tokens"]),
        (Mutant::RedisTokenFloorIgnored, &["fence/grant_exceeds_its_floor"]),
        (Mutant::RedisRepeatedFloorIgnored, &["fence/repeated_acquire_honours_a_floor"]),
        (Mutant::RedisReacquireKeepsExpiry, &["expiry/asking_again_starts_the_countdown_anew"]),
        (
            Mutant::RedisKeptNameFreed,
            &["release/kept_name_stays_taken", "release/second_release_leaves_a_kept_name"],
        ),
        (Mutant::RedisForceReleaseBlind, &["admin/forced_release_compares_the_token"]),
        (Mutant::RedisForceReleaseSilent, &["admin/holder_learns_who_revoked_and_why"]),
        (Mutant::RedisRaisedFloorIgnored, &["admin/raised_floor_binds_later_tokens"]),
        (Mutant::RedisRaisedNamespaceIgnored, &["admin/floor_of_all_binds_every_name"]),
        (
            Mutant::RedisFenceAcceptsLower,
            &["fence/resource_refuses_a_lower_token", "fence/stale_writer_changes_nothing"],
        ),
    ] {
        proof.found_by(defect, cases);
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    proof.found_natively(
        Mutant::RedisLateAttemptGranted,
        "an attempt that was given up and released is granted when it arrives",
        || runtime.block_on(late_attempt_is_granted()),
    );
    proof.found_by(Mutant::RedisReaderPassesWriter, &["model/readers_agree_with_the_model"]);
    for defect in [
        Mutant::RedisPermitsPassWaiters,
        Mutant::RedisLoweredLimitForgetsHolders,
        Mutant::RedisPermitReleaseIgnoresOwner,
        Mutant::RedisPermitWaiterNeverBlocked,
    ] {
        proof.found_by(defect, &["model/permits_agree_with_the_model"]);
    }
    proof.conclude("Redis")
}

/// An attempt is held on the way until its caller has given it up; then it arrives.
#[cfg(leasehold_mutants)]
async fn late_attempt_is_granted() -> bool {
    use std::time::Duration;

    use leasehold_testkit::proxy::{Action, When};
    use leasehold_testkit::redis::RedisOptions;
    use support::*;

    let limit = Duration::from_millis(300);
    let fixture = Fixture::with(RedisOptions::new(), |config| config.op_timeout = limit).await;
    // The script is known, so that what is held is the whole attempt.
    let known = grant(&fixture.backend, "known", TTL).await;
    release(&fixture.backend, &known).await;
    let held = fixture.proxy.once(When::request().containing("{late}"), Action::Hold);
    try_attempt(&fixture.backend, &request("late", TTL)).await.expect_err("given up");
    assert_eq!(held.hits(), 1, "the danger was there");
    held.release();
    // Everything behind it on that connection comes later: its answer tells that it arrived.
    let (seen, _) = until("a look", TTL, async || {
        leasehold_core::LeaseBackend::inspect(&fixture.backend, &name("late")).await.ok()
    })
    .await;
    seen.holder().is_some()
}
