//! Running the table: one trial a case, each on a thread of its own under a hard time limit.
//!
//! A store may hang or panic in every call. Nothing of it is run without a limit, not even the first
//! connection, whose failure is told by every case; `--list` connects to nothing. When several cases
//! in a row had to be stopped by force the store is given up: the others fail without being run.

use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use leasehold_core::OwnerId;
use libtest_mimic::{Arguments, Completion, FormatSetting, Trial};

use crate::budget::Budget;
use crate::limited::{Stop, limited};
use crate::presence::{Presence, introduced};
use crate::retry::Retries;
use crate::shipped::Deployment;
use crate::{Bench, CASES, Case, Failed, Harness, report};

/// Making a harness and connecting for the first time may start a server: so long, and no longer.
pub(crate) const CONNECT_LIMIT: Duration = Duration::from_secs(30);
/// When so many cases in a row hang, so will the others.
pub(crate) const HUNG_IN_A_ROW_MAX: u32 = 5;

/// Creates the harness for one case.
pub type Factory = Arc<dyn Fn() -> Box<dyn Harness> + Send + Sync>;

/// The timeouts of a run.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The timeout of one case.
    pub case: Duration,
    /// The tolerance that is added to every upper time bound, in real time.
    pub patience: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { case: Duration::from_secs(60), patience: Duration::from_secs(5) }
    }
}

/// Runs one case until it completes or times out.
///
/// # Errors
/// The case's failure, its panic message, or a timeout.
pub fn run_case(case: &'static Case, factory: &Factory, limits: Limits) -> Result<(), String> {
    run_limited(case, factory, limits, &fresh_prefix(), |_| {}).map_err(|stop| stop.why)
}

/// The beginning of all names of a run: never used before, also on a store that outlives it.
pub(crate) fn fresh_prefix() -> String {
    format!("conformance-{}", &OwnerId::random().to_hex()[..12])
}

/// Runs a case; `meet` gets its bench before it begins.
pub(crate) fn run_limited(
    case: &'static Case,
    factory: &Factory,
    limits: Limits,
    prefix: &str,
    meet: impl FnOnce(&Bench) + Send + 'static,
) -> Result<(), Stop> {
    let (factory, prefix) = (Arc::clone(factory), prefix.to_owned());
    let started = Instant::now();
    let body = move || {
        let bench = Bench::new(factory(), case.name, &prefix, limits.patience);
        meet(&bench);
        on_this_thread(case, bench)
    };
    limited(case.name, limits.case, body)?.map_err(|failed| {
        let kind = failed.kind();
        Stop {
            why: format!("{} failure after {:?}: {failed}", kind.word(), started.elapsed()),
            kind,
            hung: false,
        }
    })
}

fn on_this_thread(case: &'static Case, bench: Bench) -> Result<(), Failed> {
    // One thread: in virtual time "nothing is ready" can then be known.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on((case.run)(bench.clone()));
    let result = bench.judged(result);
    bench.audit();
    // Tasks that a failed case left behind hang in calls that are held on purpose.
    runtime.shutdown_background();
    result
}

/// The `main` of [`crate::conformance_main!`]: runs all cases with libtest's command line (`--list`, filters,
/// `--test-threads`, `--format json`).
pub fn main(factory: impl Fn() -> Box<dyn Harness> + Send + Sync + 'static) -> ExitCode {
    table(Arguments::from_args(), Arc::new(factory))
}

/// The `main` of [`crate::setup_main!`]: runs all cases if the command line requests ignored tests, and
/// otherwise prints one ignored line with the test program's name.
pub fn setup_main(program: &str, factory: impl Fn() -> Box<dyn Harness> + Send + Sync + 'static) -> ExitCode {
    let mut arguments = Arguments::from_args();
    if asks_for_setups(&mut arguments) {
        return table(arguments, Arc::new(factory));
    }
    // The harness is not even made: that may start a cluster.
    let why = || Ok(Completion::ignored_with("a separate deployment: run with --ignored"));
    libtest_mimic::run(&arguments, vec![Trial::ignorable_test(program, why)]).exit_code()
}

/// Whether ignored tests are wanted. The cases of a set-up are not marked as ignored one by one.
fn asks_for_setups(arguments: &mut Arguments) -> bool {
    std::mem::take(&mut arguments.ignored) || arguments.include_ignored
}

fn table(mut arguments: Arguments, factory: Factory) -> ExitCode {
    let said = match introduced(&factory, arguments.list, CONNECT_LIMIT) {
        Ok(said) => said,
        Err(why) => {
            say(std::io::stderr(), &format!("the harness cannot be created: it {why}\n"));
            return ExitCode::FAILURE;
        }
    };
    let name = said.harness.name();
    if arguments.list {
        list(&arguments, &*said.harness, std::io::stdout());
        return ExitCode::SUCCESS;
    }
    if !said.harness.on_context_clock() {
        arguments.test_threads.get_or_insert(said.harness.cases_at_once().max(1));
    }
    if let Some(reason) = said.unavailable {
        return unavailable(&arguments, &*said.harness, &reason);
    }
    let run = Arc::new(Run::new(factory, Presence::of(said.harness, CONNECT_LIMIT), Limits::default()));
    let trial = |case: &'static Case| {
        let run = Arc::clone(&run);
        Trial::ignorable_test(format!("{name}/{}", case.name), move || Ok(run.outcome(case)?))
    };
    let mut trials: Vec<Trial> = run.budget.ordered(CASES).into_iter().map(trial).collect();
    if let Some(deployment) = Deployment::of(&*run.presence.harness) {
        let run = Arc::clone(&run);
        trials.push(Trial::test(format!("{name}/{NOTHING_LOST}"), move || {
            Ok(deployment.check(&run.presence)?)
        }));
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    let chosen = |case: &Case| {
        let trial = Trial::test(format!("{name}/{}", case.name), || Ok(()));
        !arguments.is_filtered_out(&trial)
    };
    let flaky = run.retries.flaky();
    let text = report::text(&run.presence, &flaky, chosen);
    match arguments.format {
        // JSON lines keep standard output to themselves.
        Some(FormatSetting::Json) => {
            say(std::io::stdout(), &report::json(name, &flaky));
            say(std::io::stderr(), &text);
        }
        _ => say(std::io::stdout(), &text),
    }
    conclusion.exit_code()
}

/// An extra trial for built-in deployments, on which a lost capability would otherwise only skip cases.
const NOTHING_LOST: &str = "config/built_in_deployment_keeps_its_capabilities";

/// Prints; whoever reads may have gone (`| head`), which is no failure of the store.
fn say(mut out: impl Write, text: &str) {
    let _ = out.write_all(text.as_bytes());
    let _ = out.flush();
}

/// The names that the command line selects, as libtest prints them. Nothing is connected to.
fn list(arguments: &Arguments, harness: &dyn Harness, out: impl Write) {
    let names = CASES.iter().map(|case| case.name).chain(Deployment::of(harness).map(|_| NOTHING_LOST));
    let harness = harness.name();
    let trials = names.map(|name| Trial::test(format!("{harness}/{name}"), || Ok(())));
    let chosen = trials.filter(|trial| !arguments.is_filtered_out(trial));
    let lines: String = chosen.map(|trial| format!("{}: test\n", trial.name())).collect();
    say(out, &lines);
}

/// One run of the table.
struct Run {
    factory: Factory,
    presence: Presence,
    limits: Limits,
    prefix: String,
    /// How many cases in a row were stopped by force; never less again once it is too many.
    hung: AtomicU32,
    retries: Retries,
    budget: Budget,
}

impl Run {
    fn new(factory: Factory, presence: Presence, limits: Limits) -> Self {
        let (prefix, hung, retries) = (fresh_prefix(), AtomicU32::new(0), Retries::default());
        let budget = Budget::of(&presence);
        Run { factory, presence, limits, prefix, hung, retries, budget }
    }

    /// What one trial says.
    fn outcome(&self, case: &'static Case) -> Result<Completion, String> {
        if let Err(error) = &self.presence.backend {
            return Err(format!("cannot connect: {error}"));
        }
        match self.presence.skips(case) {
            Some(reason) => Ok(Completion::ignored_with(reason)),
            None => self.run(case).map(|()| Completion::Completed),
        }
    }

    fn run(&self, case: &'static Case) -> Result<(), String> {
        if self.hung.load(Ordering::Relaxed) >= HUNG_IN_A_ROW_MAX {
            return Err(format!(
                "not run: {HUNG_IN_A_ROW_MAX} cases in a row were stopped by force, so this store hangs; \
                 see the first of them"
            ));
        }
        let _admitted = self.budget.admit(case);
        let run = || run_limited(case, &self.factory, self.limits, &self.prefix, |_| {});
        let result = match self.presence.harness.on_context_clock() {
            true => run(),
            false => self.retries.run(case.name, run).map(drop),
        };
        let hung = result.as_ref().is_err_and(|stop| stop.hung);
        let count = |before: u32| match before {
            HUNG_IN_A_ROW_MAX.. => None,
            _ if hung => Some(before + 1),
            _ => Some(0),
        };
        let before = self.hung.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count);
        if hung && before == Ok(HUNG_IN_A_ROW_MAX - 1) {
            let text =
                format!("{HUNG_IN_A_ROW_MAX} cases in a row were stopped by force: the run ends here\n");
            say(std::io::stderr(), &text);
        }
        result.map_err(|stop| stop.why)
    }
}

/// A store that is not there is loud: all cases fail with the reason, or are ignored where it is not required.
fn unavailable(arguments: &Arguments, harness: &dyn Harness, reason: &str) -> ExitCode {
    let name = harness.name();
    let required = std::env::var("LEASEHOLD_REQUIRE").unwrap_or_default();
    let required = harness.is_required() || required.split(',').any(|wanted| wanted.trim() == name);
    let trials = CASES.iter().map(|case| {
        let reason = reason.to_owned();
        Trial::ignorable_test(format!("{name}/{}", case.name), move || match required {
            true => Err(format!("the store is required, but unavailable: {reason}").into()),
            false => Ok(Completion::ignored_with(reason)),
        })
    });
    libtest_mimic::run(arguments, trials.collect()).exit_code()
}

#[cfg(test)]
mod lists;
#[cfg(test)]
mod stalls;
#[cfg(test)]
mod tests;
