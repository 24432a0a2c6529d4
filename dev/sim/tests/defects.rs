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
    use leasehold_sim::{Modes, Outcome, Scenario, simulate_behind};

    /// Defects of client, watchdog and guard that break a property of histories.
    const OF_LEASES: &[Mutant] = &[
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
    /// Defects of the queue, the wait loop and the locks.
    const OF_WAITING: &[Mutant] = &[
        Mutant::RunKeepsTheLock,
        Mutant::PermitBeyondLimit,
        Mutant::LimitChangesWhileInUse,
        Mutant::PermitPassesWaiters,
        Mutant::LoweredLimitForgetsHolders,
        Mutant::PauseAdmitsOne,
        Mutant::OversizedWaiterBlocks,
        Mutant::BundleIsPartial,
        Mutant::NamesUnsorted,
        Mutant::PartialSetKept,
        Mutant::FailedRunCounts,
        Mutant::PeriodNotRechecked,
        Mutant::SlowClockRepeatsPeriod,
        Mutant::QueueEntryNeverExpires,
        Mutant::OutageEndsTheWait,
        Mutant::WaitNeverTimesOut,
        Mutant::WokenDoesNotLook,
        Mutant::LineIsSkipped,
        Mutant::LeaderDoesNotReturn,
    ];
    /// Defects that repeat work that finished during an outage.
    const OF_FAILOVER: &[Mutant] = &[Mutant::RecordNotRetried, Mutant::NoGraceAfterOutage];
    /// Each with more seeds than its slowest defect needs.
    const SEARCHES: [(Scenario, &[Mutant], u64); 3] = [
        (Scenario::Leases, OF_LEASES, 2_000),
        (Scenario::Waiting, OF_WAITING, 10_000),
        (Scenario::Failover, OF_FAILOVER, 200),
    ];

    /// The defects of `waiting` that the modes of most seeds would not reach.
    fn modes(defect: Mutant) -> Option<Modes> {
        match defect {
            Mutant::BundleIsPartial => Some(Modes::Emulated),
            _ => None,
        }
    }

    fn simulate(scenario: Scenario, defect: Mutant, seed: u64) -> Outcome {
        match scenario {
            Scenario::Waiting => simulate_behind(seed, modes(defect), |backend| backend),
            _ => scenario.simulate(seed),
        }
    }

    /// Where the search for a rare defect starts. It wraps around, so an outdated seed only costs time.
    fn first_seed(scenario: Scenario, defect: Mutant) -> u64 {
        match (scenario, defect) {
            (Scenario::Leases, Mutant::ReleaseNotRetried) => 1_255,
            (Scenario::Waiting, Mutant::LoweredLimitForgetsHolders) => 373,
            (Scenario::Waiting, Mutant::OversizedWaiterBlocks) => 637,
            (Scenario::Waiting, Mutant::LineIsSkipped) => 588,
            (Scenario::Waiting, Mutant::LeaderDoesNotReturn) => 932,
            _ => 0,
        }
    }

    pub(super) fn main() -> ExitCode {
        // A defect may well panic somewhere: that is a find as well.
        std::panic::set_hook(Box::new(|_| {}));
        let mut errors = 0;
        let defects = SEARCHES.iter().flat_map(|&(scenario, defects, seeds)| {
            defects.iter().map(move |&defect| (scenario, defect, seeds))
        });
        let filter = std::env::args().skip(1).find(|arg| !arg.starts_with('-')).unwrap_or_default();
        let defects = defects.filter(|(_, defect, _)| defect.name().contains(&filter));
        for (scenario, defect, seeds) in defects.clone() {
            plant(Some(defect));
            let first = first_seed(scenario, defect);
            let found = (first..seeds).chain(0..first).find_map(|seed| {
                let run = std::thread::Builder::new().name("leasehold-io".into());
                let run = run.spawn(move || simulate(scenario, defect, seed).violation).expect("a thread");
                match run.join() {
                    Ok(violation) => violation.map(|violation| (seed, violation)),
                    Err(_) => Some((seed, "a panic".to_owned())),
                }
            });
            plant(None);
            match found {
                Some((seed, violation)) => {
                    let first = violation.lines().next().unwrap_or_default();
                    println!("{} is found by seed {seed} of {}: {first}", defect.name(), scenario.name());
                }
                None => {
                    errors += 1;
                    println!("ERROR: {seeds} seeds do not find {}", defect.name());
                }
            }
        }
        println!("{} defects, {errors} errors", defects.count());
        if errors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}
