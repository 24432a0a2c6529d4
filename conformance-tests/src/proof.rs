//! Proving that the suite finds the defects planted in a store's own scripts, statements and transactions.
//!
//! A defect counts as found only if the healthy build passes the same case. Defects are compiled in with
//! `--cfg leasehold_mutants`; a product build has none of them.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::mutant::{Mutant, plant};

use crate::run::{fresh_prefix, run_limited};
use crate::starved::{Reruns, retried};
use crate::{CASES, Case, Factory, Harness, Limits, run_case};

/// Cases that search, on real threads: what one run meets depends on their interleaving, so that a busy machine may hide a
/// defect from it. The search then goes on, so many times at most.
const SEARCHES: &[&str] = &["history/contention_under_faults_breaks_no_property"];
const SEARCHES_MAX: usize = 10;
/// Runs of any other case or scene. In real time a stall can hide a defect: a waiter that nobody wakes queries by itself
/// after a while. A run that found nothing is printed.
const RUNS_MAX: usize = 3;
/// How often the healthy build may spoil a scene of a store's own: those run in real time, on a machine that may stand still.
const SPOILT_MAX: usize = 2;
/// A case that a defect keeps from ending is stopped early.
const SICK: Limits = Limits { case: Duration::from_secs(12), patience: Duration::from_millis(300) };

/// The proof of one store: which defects were planted, and what was found.
pub struct Proof {
    factory: Factory,
    defects: usize,
    errors: Vec<String>,
    reruns: Reruns,
}

impl Proof {
    /// Nothing proven yet, for the store of this harness.
    pub fn new(factory: impl Fn() -> Box<dyn Harness> + Send + Sync + 'static) -> Self {
        // A planted defect may well panic somewhere: the failure that it causes is what counts.
        std::panic::set_hook(Box::new(|_| {}));
        Proof { factory: Arc::new(factory), defects: 0, errors: Vec::new(), reruns: Reruns::default() }
    }

    /// `defect` fails each of these cases.
    pub fn found_by(&mut self, defect: Mutant, cases: &[&str]) {
        self.defects += 1;
        for name in cases {
            match CASES.iter().find(|case| case.name == *name) {
                Some(case) => self.prove(defect, case),
                None => self.errors.push(format!("{name} is no case")),
            }
        }
    }

    /// `defect` fails every case that is proven by the defect `like` of another store, but for `except`.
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

    /// `defect` breaks what `breaks` looks at and says so; the healthy build does not. For what one store alone can
    /// have.
    pub fn found_natively(&mut self, defect: Mutant, what: &str, breaks: impl Fn() -> bool) {
        self.defects += 1;
        plant(None);
        let is_sound = || catch_unwind(AssertUnwindSafe(&breaks)).is_ok_and(|is_broken| !is_broken);
        if !(0..=SPOILT_MAX).any(|_| is_sound()) {
            self.errors.push(format!("the healthy build has it too: {what}"));
        }
        plant(Some(defect));
        let is_found = (1..=RUNS_MAX).any(|run| {
            report_miss(run, defect, what);
            breaks()
        });
        match is_found {
            true => println!("{} is found: {what}", defect.name()),
            false => self.errors.push(format!("{} is not found: {what}", defect.name())),
        }
        plant(None);
    }

    fn prove(&mut self, defect: Mutant, case: &'static Case) {
        plant(None);
        let healthy = || run_limited(case, &self.factory, Limits::default(), &fresh_prefix(), |_| {});
        if let Err(stop) = retried(case.name, &self.reruns, healthy) {
            self.errors.push(format!("the healthy build fails {}: {}", case.name, stop.why));
        }
        plant(Some(defect));
        let runs = if SEARCHES.contains(&case.name) { SEARCHES_MAX } else { RUNS_MAX };
        let found = (1..=runs).find_map(|run| {
            report_miss(run, defect, case.name);
            run_case(case, &self.factory, SICK).err()
        });
        match found {
            Some(why) => {
                let why = why.lines().next().unwrap_or_default();
                println!("{} is found by {}: {why}", defect.name(), case.name);
            }
            None => self.errors.push(format!("{} does not find {}", case.name, defect.name())),
        }
        plant(None);
    }

    /// Checks that every defect whose name begins with `store` was planted, and prints the verdict.
    pub fn conclude(mut self, store: &str) -> ExitCode {
        let known = Mutant::ALL.iter().filter(|defect| defect.name().starts_with(store)).count();
        if known != self.defects {
            let planted = self.defects;
            self.errors.push(format!("{store} has {known} defects, and {planted} were planted"));
        }
        for error in &self.errors {
            println!("ERROR: {error}");
        }
        println!("{} defects, {} errors", self.defects, self.errors.len());
        if self.errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// Says before each run but the first that the one before it missed the defect.
fn report_miss(run: usize, defect: Mutant, by: &str) {
    if run > 1 {
        println!("UNSTEADY {} needs run {run}: {by}", defect.name());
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
