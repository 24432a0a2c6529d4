//! Proving that the suite finds the defects planted in a store's own scripts, statements and transactions.
//!
//! A defect counts as found only if the healthy build passes the same case under the same limits. Defects are compiled in with
//! `--cfg leasehold_mutants`; a product build has none of them.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::mutant::{Mutant, plant};

use crate::retry::Retries;
use crate::run::{fresh_prefix, run_limited};
use crate::{CASES, Case, Factory, Harness, Limits};

/// Cases that search, on real threads: what one run meets depends on their interleaving, so that a busy machine may hide a
/// defect from it. The search then goes on, so many times at most.
const SEARCHES: &[&str] = &["history/contention_under_faults_breaks_no_property"];
const SEARCHES_MAX: usize = 10;
/// Runs of any other case or scene. In real time a stall can hide a defect: a waiter that nobody wakes queries by itself
/// after a while. A run that found nothing is printed.
const RUNS_MAX: usize = 3;
/// For mutants and controls alike. Shorter than a normal run's: many mutants are found by what never comes.
const LIMITS: Limits = Limits { case: Duration::from_secs(30), patience: Duration::from_millis(300) };

/// Selects the proofs whose mutant or case has this text in its name.
const FILTER: &str = "LEASEHOLD_TEST_PROOF";

/// A mutation test of one backend. It tracks which mutants were run and which were detected.
pub struct Proof {
    factory: Factory,
    defects: usize,
    errors: Vec<String>,
}

impl Proof {
    /// Starts a mutation test of this harness's store.
    pub fn new(factory: impl Fn() -> Box<dyn Harness> + Send + Sync + 'static) -> Self {
        // A planted defect may well panic somewhere: the failure that it causes is what counts.
        std::panic::set_hook(Box::new(|_| {}));
        crate::seed::pin();
        Proof { factory: Arc::new(factory), defects: 0, errors: Vec::new() }
    }

    /// Runs a case with the active mutant, or with none as a control. Both use the same code path. A timing
    /// failure during a stall is retried for both, so load neither kills a mutant nor fails a control.
    ///
    /// # Errors
    /// Why the case failed. If it passed only on a retry, the value says why.
    pub fn run(case: &'static Case, factory: &Factory) -> Result<Option<String>, String> {
        crate::seed::pin();
        let run = || run_limited(case, factory, LIMITS, &fresh_prefix(), |_| {});
        Retries::default().run(case.name, run).map_err(|stop| stop.why)
    }

    /// Checks that each of these cases detects `defect`.
    pub fn found_by(&mut self, defect: Mutant, cases: &[&str]) {
        self.defects += 1;
        for name in cases {
            match CASES.iter().find(|case| case.name == *name) {
                Some(case) => self.prove(defect, case),
                None => self.errors.push(format!("{name} is not a case")),
            }
        }
    }

    /// Checks that `defect` is detected by every case that detects `like`, a mutant of another store, apart
    /// from those that `except` selects.
    pub fn found_like(&mut self, defect: Mutant, like: &str, except: impl Fn(&Case) -> bool) {
        self.defects += 1;
        let cases: Vec<&'static Case> =
            CASES.iter().filter(|case| case.proven_by.contains(&like) && !except(case)).collect();
        if cases.is_empty() {
            self.errors.push(format!("no case is proven by {like}"));
        }
        for case in cases {
            self.prove(defect, case);
        }
    }

    /// Checks that `breaks` returns true with `defect` and false without it. For mutants that are specific to
    /// one store.
    pub fn found_natively(&mut self, defect: Mutant, what: &str, breaks: impl Fn() -> bool) {
        self.defects += 1;
        let broken = || match catch_unwind(AssertUnwindSafe(&breaks)) {
            Ok(is_broken) => Ok(is_broken.then(|| what.to_owned())),
            Err(_) => Err("the scene panicked".to_owned()),
        };
        self.compare(defect, what, RUNS_MAX, |_| broken());
    }

    fn prove(&mut self, defect: Mutant, case: &'static Case) {
        let factory = Arc::clone(&self.factory);
        let runs = if SEARCHES.contains(&case.name) { SEARCHES_MAX } else { RUNS_MAX };
        self.compare(defect, case.name, runs, |is_control| {
            let result = Self::run(case, &factory);
            if is_control && let Ok(Some(why)) = &result {
                println!("FLAKY {}/{}: {why}", factory().name(), case.name);
            }
            Ok(result.err())
        });
    }

    /// Runs the control and then the mutant, equally often, until the mutant shows the defect. The control never may.
    /// `shows` is told whether it runs the control; it returns what shows the defect, or an error if it could not look.
    fn compare(
        &mut self,
        defect: Mutant,
        by: &str,
        runs: usize,
        shows: impl Fn(bool) -> Result<Option<String>, String>,
    ) {
        let name = defect.name();
        if std::env::var(FILTER).is_ok_and(|filter| !name.contains(&filter) && !by.contains(&filter)) {
            return println!("SKIPPED {name}, {by}: {FILTER} does not select it");
        }
        for run in 1..=runs {
            plant(None);
            if let Ok(Some(why)) | Err(why) = shows(true) {
                return self.errors.push(format!("the healthy build fails {by}: {why}"));
            }
            plant(Some(defect));
            let shown = shows(false);
            plant(None);
            match shown {
                Ok(None) => {}
                Ok(Some(why)) => {
                    if run > 1 {
                        println!("FLAKY mutants/{name}: found only in run {run} of {by}");
                    }
                    return println!("{name} is found by {by}: {}", why.lines().next().unwrap_or_default());
                }
                Err(why) => return self.errors.push(format!("{name}, {by}: {why}")),
            }
        }
        self.errors.push(format!("{name} is not found by {by}"));
    }

    /// Checks that every mutant whose name starts with `store` was run, and prints the verdict.
    pub fn conclude(mut self, store: &str) -> ExitCode {
        let known = Mutant::ALL.iter().filter(|defect| defect.name().starts_with(store)).count();
        if known != self.defects {
            let planted = self.defects;
            self.errors.push(format!("{store} has {known} mutants, and {planted} were tested"));
        }
        for error in &self.errors {
            println!("ERROR: {error}");
        }
        println!("{} defects, {} errors", self.defects, self.errors.len());
        if self.errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

impl std::fmt::Debug for Proof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proof")
            .field("defects", &self.defects)
            .field("errors", &self.errors)
            .finish_non_exhaustive()
    }
}
