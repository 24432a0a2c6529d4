//! The defects planted in this store's own statements are found.
//!
//! The shared suite knows one clock only: what a row of another clock may do is asked here.

#[cfg(leasehold_mutants)]
#[path = "conformance/harness.rs"]
mod harness;
#[cfg(leasehold_mutants)]
mod support;

leasehold_conformance::mutants_main!("leasehold-sqlite", prove);

#[cfg(leasehold_mutants)]
fn prove() -> std::process::ExitCode {
    use leasehold_conformance::Proof;
    use leasehold_core::Attempt;
    use leasehold_core::mutant::Mutant;
    use support::{Fixture, TTL, attempt, grant, request};

    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    let mut proof = Proof::new(|| Box::new(harness::Sqlite::default()));
    // The cases that find it in memory find it in the SQL.
    proof.found_like(Mutant::SqliteReleaseIgnoresOwner, "ReleaseIgnoresOwner", |_| false);
    proof.found_by(Mutant::SqliteRenewRevivesExpired, &["renew/expired_grant_is_not_revived"]);
    proof.found_by(Mutant::SqliteKeptIsFreed, &["release/kept_name_stays_taken"]);
    proof.found_by(Mutant::SqliteRenewIgnoresOwner, &["renew/former_holder_disturbs_nobody"]);
    proof.found_by(Mutant::SqliteRaisedFloorIgnored, &["admin/raised_floor_binds_later_tokens"]);
    // A rival whose boot clock is far ahead of the holder's asks for a live lease.
    proof.found_natively(
        Mutant::SqliteTakeoverOfForeignClock,
        "a live lease of another clock was taken",
        || {
            runtime.block_on(async {
                let fixture = Fixture::new().await;
                let young = fixture.foreigner("a machine that has just booted+0.0").await;
                grant(&young, "n", TTL).await;
                let just_booted = "UPDATE leasehold_leases SET expires_us = ttl_us + 1";
                sqlx::query(just_booted).execute(&mut fixture.raw().await).await.expect("a young clock");
                matches!(attempt(&fixture.backend, &request("n", TTL)).await, Attempt::Granted(_))
            })
        },
    );
    proof.found_by(Mutant::SqliteReaderPassesWriter, &["model/readers_agree_with_the_model"]);
    proof.conclude("Sqlite")
}
