//! Each planted defect is found by some seed: a search that finds nothing would have found it.
//!
//! The defects are compiled only with `--cfg leasehold_mutants`; without it this test says how to run it.

#[cfg(not(leasehold_mutants))]
fn main() {
    println!(
        "no defects are compiled in; run:\n  RUSTFLAGS=\"--cfg leasehold_mutants\" CARGO_TARGET_DIR=target/mutants \
         cargo test -p leasehold-sim --test defects"
    );
}

#[cfg(leasehold_mutants)]
fn main() -> std::process::ExitCode {
    prove::main()
}

#[cfg(leasehold_mutants)]
mod prove {
    use std::process::ExitCode;

    use leasehold_core::mutant::{Mutant, plant};
    use leasehold_sim::simulate;

    /// Defects of client, watchdog and guard that break a property of histories.
    const DEFECTS: &[Mutant] = &[
        Mutant::DeadlineFromReply,
        Mutant::LateReplyResurrects,
        Mutant::CheckIgnoresDeadline,
        Mutant::LossSignalNeverFires,
        Mutant::RunIgnoresLoss,
        Mutant::FailedRenewalLoses,
        Mutant::WatchdogNeverRenews,
        Mutant::RenewsAfterRelease,
        Mutant::AbandonedNotCleaned,
        Mutant::DropReleasesNothing,
        Mutant::ReleaseNotRetried,
        Mutant::WaitNeverTimesOut,
        Mutant::MaxHoldIgnored,
        Mutant::WokenDoesNotLook,
        Mutant::CleanUpEndsNewerGrant,
        Mutant::LineIsSkipped,
    ];
    /// More than the slowest of them needs.
    const SEEDS_MAX: u64 = 200;

    pub(super) fn main() -> ExitCode {
        // A defect may well panic somewhere: that is a find as well.
        std::panic::set_hook(Box::new(|_| {}));
        let mut errors = 0;
        for &defect in DEFECTS {
            plant(Some(defect));
            let found = (0..SEEDS_MAX).find_map(|seed| {
                let run = std::thread::Builder::new().name("leasehold-io".into());
                let run = run.spawn(move || simulate(seed).violation).expect("a thread");
                match run.join() {
                    Ok(violation) => violation.map(|violation| (seed, violation)),
                    Err(_) => Some((seed, "a panic".to_owned())),
                }
            });
            plant(None);
            match found {
                Some((seed, violation)) => {
                    let first = violation.lines().next().unwrap_or_default();
                    println!("{} is found by seed {seed}: {first}", defect.name());
                }
                None => {
                    errors += 1;
                    println!("ERROR: {SEEDS_MAX} seeds do not find {}", defect.name());
                }
            }
        }
        println!("{} defects, {errors} errors", DEFECTS.len());
        if errors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}
