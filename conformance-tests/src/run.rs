//! Running the table: one trial a case, each on a thread of its own under a hard time limit.
//!
//! A store may hang or panic in every call. Nothing of it is run without a limit, not even the first
//! connection, whose failure is told by every case; `--list` connects to nothing. When several cases
//! in a row had to be stopped by force the store is given up: the others fail without being run.

use std::ffi::OsStr;
use std::io::Write;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use leasehold_core::OwnerId;
use libtest_mimic::{Arguments, Completion, FormatSetting, Trial};

use crate::budget::Budget;
use crate::failure::rule_line;
use crate::limited::{Stop, limited};
use crate::presence::{Presence, introduced};
use crate::report::junit::{Test, document};
use crate::retry::{CallRetries, Retries};
use crate::shipped::Deployment;
use crate::{Bench, CASES, Case, Failed, FailureKind, Harness, Outcome, Row, bypass, endurance, report};

/// Making a harness and connecting for the first time may start a server: so long, and no longer.
pub(crate) const CONNECT_LIMIT: Duration = Duration::from_secs(30);
/// When so many cases in a row hang, so will the others.
pub(crate) const HUNG_IN_A_ROW_MAX: u32 = 5;
/// How many usual cases fit into the connection budget.
const BUDGETED_CASES_MAX: usize = 8;

/// The environment variable with the timeout of one case, in seconds.
const CASE_TIMEOUT: &str = "LEASEHOLD_TEST_CASE_TIMEOUT";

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
        let bench = Bench::new(factory(), case.name, &prefix, limits.patience).made_by(factory);
        meet(&bench);
        on_this_thread(case, bench)
    };
    let with_rule = |stop: Stop| match case.rule() {
        Some(rule) => Stop { why: format!("{}\n{}", stop.why, rule_line(rule)), ..stop },
        None => stop,
    };
    limited(case.name, limits.case, body).map_err(with_rule)?.map_err(|failed| {
        let (kind, explained) = (failed.kind(), failed.explained(case.rule()));
        Stop {
            why: format!("{} failure after {:.1?}: {explained}", kind.word(), started.elapsed()),
            kind,
            hung: false,
        }
    })
}

/// As [`run_limited`], with the `retries` of a run, if any. Returns the case's row, and whether it hung.
pub(crate) fn run_retrying(
    case: &'static Case,
    factory: &Factory,
    limits: Limits,
    prefix: &str,
    retries: Option<&Retries>,
    meet: impl FnOnce(&Bench) + Clone + Send + 'static,
) -> (Row, bool) {
    let started = Instant::now();
    // Leases of the default TTL outlast a stall, and a second try would take minutes.
    let retries = retries.filter(|_| !endurance::includes(case));
    let (tries, calls_of_tries) = std::sync::mpsc::channel::<CallRetries>();
    let run = || {
        let (meet, tries) = (meet.clone(), tries.clone());
        run_limited(case, factory, limits, prefix, move |bench| {
            // The receiver is gone only if the case has been stopped.
            let _ = tries.send(bench.retries());
            meet(bench);
        })
    };
    let result = match retries {
        Some(retries) => retries.run(case.name, run),
        None => run().map(|()| None),
    };
    let (mut row, hung) = match result {
        Ok(flaky) => (Row { flaky, ..Row::new(case, Outcome::Passed) }, false),
        Err(stop) => (Row::failed(case, stop.why, stop.kind), stop.hung),
    };
    row.took = started.elapsed();
    row.retries.extend(retries.into_iter().flat_map(|retries| retries.take(case.name)));
    row.retries.extend(calls_of_tries.try_iter().flat_map(|calls| calls.take()));
    (row, hung)
}

fn on_this_thread(case: &'static Case, bench: Bench) -> Result<(), Failed> {
    // One thread: in virtual time "nothing is ready" can then be known.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on((case.run)(bench.clone()));
    let result = result.map_err(|failed| runtime.block_on(bypass::diagnosed(&bench, failed)));
    let result = bench.judged(result);
    bench.audit();
    // Tasks that a failed case left behind hang in calls that are held on purpose.
    runtime.shutdown_background();
    result
}

/// The `main` of [`crate::conformance_main!`]: runs all cases with libtest's command line (`--list`, filters,
/// `--test-threads`, `--format json`). If `LEASEHOLD_TEST_JUNIT` names a file or an existing directory, it also writes
/// the results there as JUnit XML. `--endurance` selects the [endurance group](crate::endurance) instead, and
/// `LEASEHOLD_TEST_CASE_TIMEOUT` sets the timeout of a case, in seconds.
pub fn main(factory: impl Fn() -> Box<dyn Harness> + Send + Sync + 'static) -> ExitCode {
    table(arguments(), Arc::new(factory), junit_path().as_deref())
}

/// The `main` of [`crate::setup_main!`]: runs all cases if the command line requests ignored tests, and
/// otherwise prints one ignored line with the test program's name.
pub fn setup_main(program: &str, factory: impl Fn() -> Box<dyn Harness> + Send + Sync + 'static) -> ExitCode {
    let mut arguments = arguments();
    if asks_for_setups(&mut arguments) {
        return table(arguments, Arc::new(factory), junit_path().as_deref());
    }
    // The harness is not even made: that may start a cluster.
    let why = || Ok(Completion::ignored_with("a separate deployment: run with --ignored"));
    libtest_mimic::run(&arguments, vec![Trial::ignorable_test(program, why)]).exit_code()
}

/// The command line, without the argument that libtest does not know.
fn arguments() -> Arguments {
    Arguments::from_iter(std::env::args_os().filter(|argument| argument != endurance::ARGUMENT))
}

fn is_endurance(harness: &dyn Harness) -> bool {
    harness.runs_endurance() || endurance::is_requested()
}

/// The cases that a test runs.
fn group(harness: &dyn Harness) -> &'static [Case] {
    if is_endurance(harness) { endurance::CASES } else { CASES }
}

/// The deployment whose capabilities are checked beside the ordinary cases.
fn deployment(harness: &dyn Harness) -> Option<&'static Deployment> {
    Deployment::of(harness).filter(|_| !is_endurance(harness))
}

/// The limits of a test, given the value of [`CASE_TIMEOUT`].
fn limits(harness: &dyn Harness, timeout: Option<&OsStr>) -> Result<Limits, String> {
    let usual = Limits::default();
    let case = match timeout.filter(|text| !text.is_empty()) {
        Some(text) => {
            let seconds = text.to_str().and_then(|text| text.parse::<NonZeroU32>().ok());
            let invalid = || {
                format!("{CASE_TIMEOUT}={text:?} is invalid: give a positive number of seconds, such as 180")
            };
            Duration::from_secs(seconds.ok_or_else(invalid)?.get().into())
        }
        None if is_endurance(harness) => endurance::CASE_LIMIT,
        None => harness.case_limit().unwrap_or(usual.case),
    };
    Ok(Limits { case, ..usual })
}

/// Whether ignored tests are wanted. The cases of a set-up are not marked as ignored one by one.
fn asks_for_setups(arguments: &mut Arguments) -> bool {
    std::mem::take(&mut arguments.ignored) || arguments.include_ignored
}

/// A variable and not a flag, because `cargo test` passes its flags to every test binary.
fn junit_path() -> Option<PathBuf> {
    std::env::var_os("LEASEHOLD_TEST_JUNIT").filter(|path| !path.is_empty()).map(PathBuf::from)
}

fn table(mut arguments: Arguments, factory: Factory, junit: Option<&Path>) -> ExitCode {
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
    let (is_endurance, cases) = (is_endurance(&*said.harness), group(&*said.harness));
    let limits = match limits(&*said.harness, std::env::var_os(CASE_TIMEOUT).as_deref()) {
        Ok(limits) => limits,
        Err(why) => {
            say(std::io::stderr(), &format!("{why}\n"));
            return ExitCode::FAILURE;
        }
    };
    if is_endurance {
        say(std::io::stderr(), &format!("{name}: {}\n", endurance::NOTICE));
        arguments.test_threads.get_or_insert(endurance::TOGETHER);
    } else if !said.harness.on_context_clock() {
        arguments.test_threads.get_or_insert(said.harness.cases_at_once().max(1));
    }
    if let Some(reason) = said.unavailable {
        return unavailable(&arguments, &*said.harness, &reason, junit);
    }
    let run = Arc::new(Run::new(factory, Presence::of(said.harness, CONNECT_LIMIT), limits));
    let trial = |case: &'static Case| {
        let run = Arc::clone(&run);
        Trial::ignorable_test(format!("{name}/{}", case.name), move || Ok(run.outcome(case)?))
    };
    let cases = if run.is_unlimited() { run.budget.interleaved(cases) } else { run.budget.ordered(cases) };
    let mut trials: Vec<Trial> = cases.into_iter().map(trial).collect();
    let deployment = deployment(&*run.presence.harness).filter(|_| is_chosen(&arguments, name, NOTHING_LOST));
    let nothing_lost = deployment
        .map(|deployment| deployment.check(&run.presence).map_or_else(Outcome::Failed, |()| Outcome::Passed));
    trials.extend(nothing_lost.clone().map(|outcome| settled(name, NOTHING_LOST, outcome)));
    let conclusion = libtest_mimic::run(&arguments, trials);
    let rows = run.rows();
    let text = report::text(&run.presence, &rows);
    match arguments.format {
        // JSON lines keep standard output to themselves.
        Some(FormatSetting::Json) => {
            say(std::io::stdout(), &report::json(name, &rows));
            say(std::io::stderr(), &text);
        }
        _ => say(std::io::stdout(), &text),
    }
    let extra = nothing_lost.iter().map(|outcome| Test {
        name: NOTHING_LOST,
        outcome,
        took: Duration::ZERO,
        failure: None,
        retries: &[],
    });
    let tests: Vec<Test<'_>> = rows.iter().map(Test::from).chain(extra).collect();
    if write_junit(junit, name, &tests) { conclusion.exit_code() } else { ExitCode::FAILURE }
}

/// Whether the command line selects a trial.
fn is_chosen(arguments: &Arguments, harness: &str, name: &str) -> bool {
    !arguments.is_filtered_out(&Trial::test(format!("{harness}/{name}"), || Ok(())))
}

/// A trial whose outcome is already known.
fn settled(harness: &str, name: &str, outcome: Outcome) -> Trial {
    Trial::ignorable_test(format!("{harness}/{name}"), move || Ok(completion(outcome)?))
}

fn completion(outcome: Outcome) -> Result<Completion, String> {
    match outcome {
        Outcome::Passed => Ok(Completion::Completed),
        Outcome::Ignored(why) => Ok(Completion::ignored_with(why)),
        Outcome::Failed(why) => Err(why),
    }
}

/// Writes the JUnit report if one is wanted, and returns false if that fails. In a directory, each harness has its
/// own file.
fn write_junit(path: Option<&Path>, harness: &str, tests: &[Test<'_>]) -> bool {
    let Some(path) = path else { return true };
    let file = if path.is_dir() { path.join(format!("{harness}.xml")) } else { path.to_owned() };
    let complain = |error: &_| say(std::io::stderr(), &format!("cannot write {}: {error}\n", file.display()));
    std::fs::write(&file, document(harness, tests)).inspect_err(complain).is_ok()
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
    let names = group(harness).iter().map(|case| case.name).chain(deployment(harness).map(|_| NOTHING_LOST));
    let harness = harness.name();
    let chosen = names.filter(|name| is_chosen(arguments, harness, name));
    let lines: String = chosen.map(|name| format!("{harness}/{name}: test\n")).collect();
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
    rows: Mutex<Vec<Row>>,
}

impl Run {
    /// A built-in deployment asks for more cases only if its server has no connection limit.
    fn is_unlimited(&self) -> bool {
        let harness = &*self.presence.harness;
        harness.cases_at_once() > BUDGETED_CASES_MAX && deployment(harness).is_some()
    }

    fn new(factory: Factory, presence: Presence, limits: Limits) -> Self {
        let (prefix, hung, retries) = (fresh_prefix(), AtomicU32::new(0), Retries::default());
        let budget = Budget::of(&presence);
        Run { factory, presence, limits, prefix, hung, retries, budget, rows: Mutex::default() }
    }

    /// Runs or skips a case, and keeps its row for the report.
    fn outcome(&self, case: &'static Case) -> Result<Completion, String> {
        let row = match (&self.presence.backend, self.presence.skips(case)) {
            (Err(error), _) => Row::new(case, Outcome::Failed(format!("cannot connect: {error}"))),
            (_, Some(reason)) => Row::new(case, Outcome::Ignored(reason)),
            (_, None) => self.run(case),
        };
        let outcome = row.outcome.clone();
        // The report comes only when all cases have ended, which takes minutes in this group.
        if let (true, Outcome::Failed(why)) = (endurance::includes(case), &outcome) {
            say(std::io::stderr(), &format!("{}/{}: {why}\n", self.presence.harness.name(), case.name));
        }
        self.rows.lock().unwrap_or_else(PoisonError::into_inner).push(row);
        completion(outcome)
    }

    /// The rows so far, by name.
    fn rows(&self) -> Vec<Row> {
        let mut rows = self.rows.lock().unwrap_or_else(PoisonError::into_inner).clone();
        rows.sort_by_key(|row| row.case.name);
        rows
    }

    fn run(&self, case: &'static Case) -> Row {
        if self.hung.load(Ordering::Relaxed) >= HUNG_IN_A_ROW_MAX {
            let why = format!(
                "not run: {HUNG_IN_A_ROW_MAX} cases in a row were stopped by force, so this store hangs; \
                 see the first of them"
            );
            return Row::failed(case, why, FailureKind::Timing);
        }
        let _admitted = (!self.is_unlimited()).then(|| self.budget.admit(case));
        // A stall does not move virtual time, so it excuses nothing there.
        let retries = (!self.presence.harness.on_context_clock()).then_some(&self.retries);
        let (row, hung) = run_retrying(case, &self.factory, self.limits, &self.prefix, retries, |_| {});
        let count = |before: u32| match before {
            HUNG_IN_A_ROW_MAX.. => None,
            _ if hung => Some(before + 1),
            _ => Some(0),
        };
        let before = self.hung.try_update(Ordering::Relaxed, Ordering::Relaxed, count);
        if hung && before == Ok(HUNG_IN_A_ROW_MAX - 1) {
            let text =
                format!("{HUNG_IN_A_ROW_MAX} cases in a row were stopped by force: the run ends here\n");
            say(std::io::stderr(), &text);
        }
        row
    }
}

/// A store that is not there is loud: all cases fail with the reason, or are ignored where it is not required.
fn unavailable(arguments: &Arguments, harness: &dyn Harness, reason: &str, junit: Option<&Path>) -> ExitCode {
    let name = harness.name();
    let required = std::env::var("LEASEHOLD_REQUIRE").unwrap_or_default();
    let required = harness.is_required() || required.split(',').any(|wanted| wanted.trim() == name);
    let outcome = match required {
        true => Outcome::Failed(format!("the store is required, but unavailable: {reason}")),
        false => Outcome::Ignored(reason.to_owned()),
    };
    let trials = group(harness).iter().map(|case| settled(name, case.name, outcome.clone()));
    let conclusion = libtest_mimic::run(arguments, trials.collect());
    let chosen = group(harness).iter().filter(|case| is_chosen(arguments, name, case.name));
    let rows: Vec<Row> = chosen.map(|case| Row::new(case, outcome.clone())).collect();
    let tests: Vec<Test<'_>> = rows.iter().map(Test::from).collect();
    if write_junit(junit, name, &tests) { conclusion.exit_code() } else { ExitCode::FAILURE }
}

#[cfg(test)]
mod groups;
#[cfg(test)]
mod output;
#[cfg(test)]
mod stalls;
#[cfg(test)]
mod tests;
