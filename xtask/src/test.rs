//! `cargo xtask test`: the parts of the test run, in order, each within its budget.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::cargo::{Cargo, Counts, Program, root};
use crate::leftovers::Marked;
use crate::side_by_side::{self, Failure, Job, Shown};
use crate::{Outcome, campaigns, docs, features, needs, promises, readme, table, versions};

/// How one test run goes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    quick: bool,
    all_setups: bool,
    list: bool,
    /// The parts to run; all when empty.
    only: Vec<String>,
}

/// One part. Budget and limit are for a cold build on two cores.
struct Part {
    name: &'static str,
    what: &'static str,
    /// What it should take, in seconds.
    budget_secs: u64,
    /// What it may take: ended then.
    limit_secs: u64,
    when: When,
    run: fn(&Turn<'_>) -> Result<Done, String>,
}

/// Which runs have a part. Named, it is always run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum When {
    Always,
    /// Not with `--quick`.
    Whole,
    /// Only with `--all-setups`.
    AllSetups,
}

/// What a part gets.
struct Turn<'a> {
    options: &'a Options,
    mark: &'a Marked,
    until: Instant,
}

/// What a part did.
enum Done {
    Tests(Counts),
    Note(String),
}

/// What all parts of an ordinary run may take together. Cold, they take half an hour on two fast processors, and fifty
/// minutes on two slow ones.
const RUN_LIMIT: Duration = Duration::from_secs(75 * 60);

const PARTS: &[Part] = &[
    Part {
        name: "needs",
        what: "system packages that the tests use",
        budget_secs: 60,
        limit_secs: 120,
        when: When::Always,
        run: |_| needs::install().map(|()| Done::Note("installed".to_owned())),
    },
    Part {
        name: "workspace",
        what: "unit, integration and documentation tests, and the conformance suite on every backend",
        budget_secs: 1650,
        limit_secs: 2400,
        when: When::Always,
        run: workspace,
    },
    Part {
        name: "speed",
        what: "no ratio to the raw clients is worse by a third than bench/baseline.json has it, no count differs, no waiter starves",
        budget_secs: 60,
        limit_secs: 150,
        when: When::Whole,
        run: speed,
    },
    Part {
        name: "campaigns",
        what: "on each store, a hundred runs of the program that are killed and frozen",
        budget_secs: 400,
        limit_secs: 800,
        when: When::Always,
        run: campaigns,
    },
    Part {
        name: "setups",
        what: "clusters, replicas and secured servers: each store's tests/setup_*.rs",
        budget_secs: 1500,
        limit_secs: 2400,
        when: When::AllSetups,
        run: setups,
    },
    Part {
        name: "versions",
        what: "the suite on the oldest and the newest servers; needs micromamba, go and mvn to install them",
        budget_secs: 1500,
        limit_secs: 2400,
        when: When::AllSetups,
        run: |t| versions::run(t.mark, t.until).map(Done::Tests),
    },
    Part {
        name: "failovers",
        what: "on each clustered set-up, 500 runs of the program while servers fail over",
        budget_secs: 1200,
        limit_secs: 2400,
        when: When::AllSetups,
        run: failovers,
    },
    Part {
        name: "partitions",
        what: "on each clustered set-up, 500 runs of the program while network and servers fail; needs root",
        budget_secs: 1200,
        limit_secs: 2400,
        when: When::AllSetups,
        run: partitions,
    },
    Part {
        name: "mutants",
        what: "planted defects, each of which its case must find",
        budget_secs: 380,
        limit_secs: 900,
        when: When::Whole,
        run: mutants,
    },
    Part {
        name: "sim",
        what: "simulated runs of client and watchdog, each with faults of its own",
        budget_secs: 240,
        limit_secs: 700,
        when: When::Whole,
        run: sim,
    },
    Part {
        name: "shuttle",
        what: "the core's races under a scheduler that tries many orders",
        budget_secs: 100,
        limit_secs: 240,
        when: When::Whole,
        run: shuttle,
    },
    Part {
        name: "features",
        what: "each feature alone compiles, and none brings OpenSSL",
        budget_secs: 300,
        limit_secs: 800,
        when: When::Whole,
        run: |t| features::run(t.mark, t.until).map(|()| Done::Note("compiled".to_owned())),
    },
    Part {
        name: "tls",
        what: "the examples and a lease over TLS with each store, in a build that has no other; the suite on ZooKeeper with TLS",
        budget_secs: 800,
        limit_secs: 1600,
        when: When::AllSetups,
        run: tls,
    },
    Part {
        name: "pages",
        what: "transcripts come out as printed, and generated parts are up to date",
        budget_secs: 50,
        limit_secs: 400,
        when: When::Always,
        run: pages,
    },
];

impl Options {
    /// Reads the arguments of `cargo xtask test`.
    ///
    /// # Errors
    /// The usage, or the name of an unknown part.
    pub(crate) fn parse(args: &[&str]) -> Result<Self, String> {
        let mut options = Options::default();
        for &arg in args {
            match arg {
                "--quick" => options.quick = true,
                "--all-setups" => options.all_setups = true,
                "--list" => options.list = true,
                name if PARTS.iter().any(|part| part.name == name) => options.only.push(name.to_owned()),
                other => return Err(format!("no such part or option: {other}\n\n{}", crate::USAGE)),
            }
        }
        Ok(options)
    }

    fn wants(&self, part: &Part) -> bool {
        if self.only.is_empty() {
            match part.when {
                When::Always => true,
                When::Whole => !self.quick,
                When::AllSetups => self.all_setups,
            }
        } else {
            self.only.iter().any(|n| n == part.name)
        }
    }

    /// The environment that tells the tests how thorough to be.
    fn env(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.quick.then_some(("LEASEHOLD_TEST_QUICK", "1")).into_iter()
    }

    fn put_on(&self, cargo: Cargo) -> Cargo {
        self.env().fold(cargo, |cargo, (name, value)| cargo.env(name, value))
    }

    /// A test program with these arguments, as [`side_by_side`] runs it.
    fn job(&self, program: &Program, args: &[&str]) -> Job {
        let mut command: Command = program.command();
        command.args(args).envs(self.env());
        Job { name: program.name(), command }
    }
}

/// Runs the parts and prints the table.
///
/// # Errors
/// Which parts failed.
pub(crate) fn run(options: Options) -> Outcome {
    if options.list {
        for part in PARTS {
            println!("{:<10} {:>5} s  {}", part.name, part.budget_secs, part.what);
        }
        return Ok(());
    }
    let started = Instant::now();
    let mut rows = vec![["part", "budget", "took", "result"].map(str::to_owned).to_vec()];
    let mut failed = Vec::new();
    let mut messages = Vec::new();
    let mut total = Counts::default();
    for part in PARTS.iter().filter(|part| options.wants(part)) {
        println!("\n=== {}: {} (budget {} s)\n", part.name, part.what, part.budget_secs);
        let began = Instant::now();
        let result = run_part(part, &options, started, &mut total);
        let took = began.elapsed().as_secs();
        if let Err(message) = &result {
            println!("\n{} FAILED: {message}", part.name);
            messages.push(format!("{}: {message}", part.name));
            failed.push(part.name);
        }
        let late = if took > part.budget_secs { ", over budget" } else { "" };
        let result = result.map_or_else(|_| "FAILED".to_owned(), |what| format!("ok: {what}{late}"));
        rows.push(vec![part.name.to_owned(), format!("{} s", part.budget_secs), format!("{took} s"), result]);
    }
    println!("\n{}", table::format(&rows));
    // Once more, for whoever sees only the end.
    messages.iter().for_each(|message| println!("{message}"));
    close(total, failed.is_empty(), started.elapsed());
    if failed.is_empty() { Ok(()) } else { Err(format!("failed: {}", failed.join(", "))) }
}

/// The sum of all summary lines, in their own form, for whoever reads only the end.
fn close(total: Counts, ok: bool, took: Duration) {
    let Counts { passed, failed, ignored, skipped } = total;
    if passed + failed == 0 {
        return;
    }
    if skipped > 0 {
        println!(
            "{skipped} of the tests that passed were skipped: this machine lacks what they need (see SKIPPED above)"
        );
    }
    println!(
        "test result: {}. {passed} passed; {failed} failed; {ignored} ignored; 0 measured; 0 filtered out; finished in {:.2}s",
        if ok { "ok" } else { "FAILED" },
        took.as_secs_f64(),
    );
}

fn run_part(part: &Part, options: &Options, started: Instant, total: &mut Counts) -> Result<String, String> {
    let mark = Marked::new(part.name);
    let mut until = Instant::now() + Duration::from_secs(part.limit_secs);
    if options.only.is_empty() && !options.all_setups {
        until = until.min(started + RUN_LIMIT);
    }
    let done = (part.run)(&Turn { options, mark: &mark, until });
    // Also after a failure: nothing may run on into the next part.
    let left = mark.check();
    if let Ok(Done::Tests(counts)) = &done {
        total.add(*counts);
    }
    let what = match done? {
        Done::Tests(Counts { passed: 0, .. }) => return Err("not one test was run".to_owned()),
        Done::Tests(Counts { passed, ignored, skipped, .. }) => {
            format!("{} passed, {ignored} ignored, {skipped} skipped", passed.saturating_sub(skipped))
        }
        Done::Note(what) => what,
    };
    left?;
    if Instant::now() >= until {
        return Err(format!(
            "it took more than its hard limit of {} s, or the whole run more than {} s",
            part.limit_secs,
            RUN_LIMIT.as_secs()
        ));
    }
    Ok(what)
}

/// More than there are processors: most programs sleep for most of their time.
fn at_once() -> usize {
    std::thread::available_parallelism().map_or(2, usize::from) + 1
}

/// The features that the program has only on request are tested too.
pub(crate) const ON_REQUEST: [&str; 3] =
    ["--workspace", "--features", "leasehold-cli/etcd,leasehold-cli/otel"];

fn workspace(turn: &Turn<'_>) -> Result<Done, String> {
    let tests = turn.options.put_on(Cargo::new("test").args(ON_REQUEST));
    let programs = interleaved(tests.test_programs(turn.mark, turn.until)?);
    // The suite on a Java server needs both processors to keep leases of one second.
    let jobs = programs.iter().map(|program| turn.options.job(program, &[]));
    let (heavy, others): (Vec<Job>, Vec<Job>) =
        jobs.partition(|job| job.name.starts_with("backend-zk/conformance"));
    let run = |jobs, at_once| side_by_side::run_all(Shown::Whole, jobs, at_once, turn.mark, turn.until);
    let ran = run(others, at_once()).and_then(|(mut counts, mut failures)| {
        let (more, failed) = run(heavy, 1)?;
        counts.add(more);
        failures.extend(failed);
        alone(turn, &programs, &[], counts, failures)
    });
    let documented = tests.args(["--doc", "--no-fail-fast"]).run(turn.mark, turn.until);
    match (ran, documented) {
        (Ok(mut counts), Ok(more)) => {
            counts.add(more);
            Ok(Done::Tests(counts))
        }
        (ran, documented) => {
            Err([ran.err(), documented.err()].into_iter().flatten().collect::<Vec<_>>().join("\n  "))
        }
    }
}

/// Spreads each package's programs evenly over the run. In cargo's order, three that each start ZooKeeper servers run
/// together and starve each other, and then three that sleep.
fn interleaved(mut programs: Vec<Program>) -> Vec<Program> {
    programs.sort_by_key(|program| (program.folder.clone(), program.name()));
    let mut placed = Vec::new();
    for package in programs.chunk_by(|a, b| a.folder == b.folder) {
        // Neighbours by name are alike (`conformance`, `conformance_tls`): every third one in turn.
        let apart = (0..3).flat_map(|first| package.iter().skip(first).step_by(3));
        placed.extend(apart.enumerate().map(|(i, program)| (i * 1_000 / package.len(), program.clone())));
    }
    placed.sort_by_key(|(place, _)| *place);
    placed.into_iter().map(|(_, program)| program).collect()
}

/// Most programs whose tests may fail beside others and pass alone.
const UNSTEADY_MAX: usize = 5;

/// Runs once more, one by one, what failed beside others. A test that then passes needed more time than a busy machine
/// gave it, or has a race: it is listed, and somebody has to find out which. What says that a promise about holders
/// or tokens was broken is never asked a second time.
fn alone(
    turn: &Turn<'_>,
    programs: &[Program],
    flags: &[&str],
    mut counts: Counts,
    failures: Vec<Failure>,
) -> Result<Counts, String> {
    let lines = |failures: Vec<Failure>| {
        failures.into_iter().flat_map(|failure| failure.lines).collect::<Vec<_>>().join("\n  ")
    };
    if failures.len() > UNSTEADY_MAX || failures.iter().any(|failure| failure.is_unsafe) {
        return Err(lines(failures));
    }
    let mut unsteady = Vec::new();
    for failure in &failures {
        let Some(program) = programs.iter().find(|program| program.name() == failure.name) else { continue };
        let tests = failure.tests();
        // One by one: not every runner takes more than one name.
        let mut runs: Vec<Vec<&str>> = tests.iter().map(|test| vec![test.as_str(), "--exact"]).collect();
        if runs.is_empty() {
            runs.push(Vec::new());
        }
        for args in runs {
            let job = vec![turn.options.job(program, &[&args, flags].concat())];
            let (_, again) = side_by_side::run_all(Shown::Whole, job, 1, turn.mark, turn.until)?;
            if !again.is_empty() {
                return Err(lines(failures.iter().cloned().chain(again).collect()));
            }
        }
        counts.passed += tests.len() as u64;
        counts.failed = counts.failed.saturating_sub(tests.len() as u64);
        unsteady.push(format!("UNSTEADY {}: {}", failure.name, tests.join(", ")));
    }
    unsteady.iter().for_each(|line| println!("{line} (failed beside others, passed alone)"));
    Ok(counts)
}

/// What is measured was built with the workspace: both sides without optimisation, as for the baseline. To build all
/// clients for release would take longer than everything else here.
pub(crate) fn ratios() -> Cargo {
    Cargo::new("test").args(ON_REQUEST).args(["--test", "ratios"])
}

fn speed(turn: &Turn<'_>) -> Result<Done, String> {
    let jobs = ignored(ratios().args(["--test", "starvation"]), turn)?;
    side_by_side::run(Shown::Whole, jobs, 1, turn.mark, turn.until).map(Done::Tests)
}

/// Two thousand seeds, with debug assertions.
fn sim(turn: &Turn<'_>) -> Result<Done, String> {
    let cargo = Cargo::new("run").args(["--profile", "sim", "--quiet", "-p", "leasehold-sim"]);
    cargo.run(turn.mark, turn.until).map(|_| Done::Note("2000 seeds".to_owned()))
}

/// A short one of each store. None is asked twice: what they look for is two holders.
fn campaigns(turn: &Turn<'_>) -> Result<Done, String> {
    let mut jobs = ignored(campaigns::tests().args(["--test", "moving"]), turn)?;
    if !turn.options.quick {
        jobs.iter_mut().for_each(|job| _ = job.command.env(campaigns::ROUNDS, campaigns::ROUNDS_SHORT));
    }
    // Fleets that use two stores leave no processor to others, and leases are to be lost by faults alone.
    let moves = |job: &Job| ["/moving", "/rounds_migration"].iter().any(|end| job.name.ends_with(end));
    let (fleets, others): (Vec<Job>, Vec<Job>) = jobs.into_iter().partition(moves);
    let run = |jobs, at_once| side_by_side::run(Shown::Whole, jobs, at_once, turn.mark, turn.until);
    // Two at a time: short ones spend much of their time on starting servers.
    let mut counts = run(others, 2)?;
    counts.add(run(fleets, 1)?);
    Ok(Done::Tests(counts))
}

/// Two at a time: a cluster is three servers or more. Then what each of them promises, in one table.
fn setups(turn: &Turn<'_>) -> Result<Done, String> {
    let tests = turn.options.put_on(Cargo::new("test").args(ON_REQUEST).args(["--test", "setup_*"]));
    let programs = tests.test_programs(turn.mark, turn.until)?;
    let jobs = programs.iter().map(|program| turn.options.job(program, IGNORED)).collect();
    let (counts, failures) = side_by_side::run_all(Shown::Whole, jobs, 2, turn.mark, turn.until)?;
    if let Some(table) =
        promises::table(programs.iter().map(|program| side_by_side::said_by(&program.name())))
    {
        println!("\n{table}");
    }
    alone(turn, &programs, IGNORED, counts, failures).map(Done::Tests)
}

/// Whole campaigns, two clusters at a time.
fn failovers(turn: &Turn<'_>) -> Result<Done, String> {
    let tests = ["failovers", "rounds_etcd_cluster", "rounds_postgres", "rounds_zk"];
    let tests = tests.into_iter().flat_map(|test| ["--test", test]);
    let mut jobs = ignored(Cargo::new("test").args(ON_REQUEST).args(tests), turn)?;
    jobs.iter_mut().for_each(|job| _ = job.command.arg("--test-threads=1"));
    side_by_side::run(Shown::Whole, jobs, 2, turn.mark, turn.until).map(Done::Tests)
}

/// Whole campaigns, each in a network of its own, two at a time.
fn partitions(turn: &Turn<'_>) -> Result<Done, String> {
    let mut jobs = ignored(Cargo::new("test").args(ON_REQUEST).args(["--test", "partitions"]), turn)?;
    jobs.iter_mut().for_each(|job| _ = job.command.arg("--test-threads=2"));
    side_by_side::run(Shown::Whole, jobs, 1, turn.mark, turn.until).map(Done::Tests)
}

/// The suite runs by itself: ZooKeeper's handshakes need both processors.
fn tls(turn: &Turn<'_>) -> Result<Done, String> {
    features::examples(turn.mark, turn.until)?;
    let mut counts = features::over_tls(turn.mark, turn.until)?;
    let mut jobs = ignored(Cargo::new("test").args(ON_REQUEST).args(["--test", "conformance_tls"]), turn)?;
    jobs.retain(|job| job.name.starts_with("backend-zk/"));
    let suite = side_by_side::run(Shown::Whole, jobs, 1, turn.mark, turn.until)?;
    if suite.passed == 0 {
        return Err("not one case of the suite was run on ZooKeeper".to_owned());
    }
    counts.add(suite);
    Ok(Done::Tests(counts))
}

/// Has a test program run what plain `cargo test` shows as ignored.
const IGNORED: &[&str] = &["--ignored", "--nocapture"];

/// The programs that `tests` selects, each to run what plain `cargo test` shows as ignored.
fn ignored(tests: Cargo, turn: &Turn<'_>) -> Result<Vec<Job>, String> {
    let programs = turn.options.put_on(tests).test_programs(turn.mark, turn.until)?;
    Ok(programs.iter().map(|program| turn.options.job(program, IGNORED)).collect())
}

/// One build for all stores, on top of the workspace's dependencies.
fn mutants(turn: &Turn<'_>) -> Result<Done, String> {
    let wrapper = root().join("xtask/rustc-with-mutants").display().to_string();
    let tests = Cargo::new("test").args(ON_REQUEST).args(["--test", "mutants", "--test", "defects"]);
    let programs = tests.env("RUSTC_WORKSPACE_WRAPPER", wrapper).test_programs(turn.mark, turn.until)?;
    let jobs = programs.iter().map(|program| turn.options.job(program, &[])).collect();
    side_by_side::run(Shown::Whole, jobs, 2, turn.mark, turn.until).map(Done::Tests)
}

fn shuttle(turn: &Turn<'_>) -> Result<Done, String> {
    let cargo = Cargo::new("test").args(["-p", "leasehold-core", "--lib"]).with_cfg("shuttle", "shuttle");
    turn.options.put_on(cargo).run(turn.mark, turn.until).map(Done::Tests)
}

fn pages(turn: &Turn<'_>) -> Result<Done, String> {
    let commands = readme::run(turn.mark, turn.until)?;
    let parts = docs::run(true, turn.mark, turn.until)?;
    Ok(Done::Note(format!("{commands} commands, {parts} generated parts")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_run_fits_its_time() {
        let ordinary = || PARTS.iter().filter(|part| Options::default().wants(part));
        let budget: u64 = ordinary().map(|p| p.budget_secs).sum();
        // The checks before it take up to ten minutes, and no run uses up every budget.
        assert!(budget <= 54 * 60, "{budget} s");
        assert!(PARTS.iter().all(|p| p.budget_secs < p.limit_secs));
    }

    #[test]
    fn options_choose_parts() {
        let names = |args: &[&str]| -> Vec<_> {
            let options = Options::parse(args).expect("parts and options");
            PARTS.iter().filter(|p| options.wants(p)).map(|p| p.name).collect()
        };
        let (ordinary, all) = (names(&[]), names(&["--all-setups"]));
        assert!(!ordinary.contains(&"setups") && all.contains(&"setups"), "{ordinary:?}, {all:?}");
        assert_eq!(all.len(), PARTS.len());
        assert_eq!(names(&["--quick"]), ["needs", "workspace", "campaigns", "pages"]);
        assert_eq!(names(&["shuttle", "--quick"]), ["shuttle"]);
        assert_eq!(names(&["setups"]), ["setups"]);
        assert!(Options::parse(&["nonsense"]).is_err());
    }
}
