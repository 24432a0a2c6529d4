//! The parts of the test run. No part runs a failed test again.

use std::process::Command;
use std::time::{Instant, UNIX_EPOCH};

use leasehold_testkit::Tier;

use crate::cargo::{Cargo, Counts, root, target_dir};
use crate::jobs::{self, Selection};
use crate::journal::Journal;
use crate::leftovers::Marked;
use crate::side_by_side::{self, Job, Shown};
use crate::targets::{MODEL, SHARED_FEATURES, Target, Targets};
use crate::{
    api, campaigns, client_cases, dist, docs, features, optimised, packages, portable, promises, python,
    readme, releases, versions,
};

/// One part of the test run.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) what: &'static str,
    /// The first tier that includes it. A part that is named always runs.
    pub(crate) tier: Tier,
    /// Whether `-p` and a filter apply to it. With either, the other parts run only when named.
    pub(crate) is_per_package: bool,
    /// It is killed after this time, which allows for a cold build on two slow cores.
    pub(crate) limit_mins: u64,
    pub(crate) run: fn(&Turn<'_>) -> Result<Done, String>,
}

/// What a part gets.
pub(crate) struct Turn<'a> {
    pub(crate) tier: Tier,
    /// The targets of the selected packages.
    pub(crate) targets: &'a Targets,
    pub(crate) filter: Option<&'a str>,
    /// The name of the part.
    pub(crate) part: &'static str,
    pub(crate) journal: &'a Journal,
    pub(crate) mark: &'a Marked,
    pub(crate) until: Instant,
}

/// What a part did.
pub(crate) enum Done {
    Tests(Counts),
    Note(String),
}

type Run = fn(&Turn<'_>) -> Result<Done, String>;

const fn part(name: &'static str, tier: Tier, limit_mins: u64, run: Run, what: &'static str) -> Part {
    Part { name, what, tier, is_per_package: false, limit_mins, run }
}

const fn per_package(part: Part) -> Part {
    Part { is_per_package: true, ..part }
}

#[rustfmt::skip]
pub(crate) const PARTS: &[Part] = &[
    per_package(part("build", Tier::Default, 30, build, "test binaries and examples")),
    per_package(part("tests", Tier::Default, 40, tests, "unit and integration tests, a short simulation, and the conformance suite")),
    per_package(part("doctests", Tier::Default, 15, doctests, "the Rust examples of the API and the manual")),
    part("pages", Tier::Default, 10, pages, "the manual's transcripts and generated sections"),
    per_package(part("python", Tier::Default, 30, python::default_tier, "the Python package: ruff, mypy, and pytest on real servers")),
    per_package(part("python-full", Tier::Full, 45, python::full_tier, "the Python package under gunicorn, Celery and Django, beside Rust and CLI holders, and forked on every store; needs micromamba")),
    per_package(part("long", Tier::Full, 60, long, "fault tests of each store, links and waits over TLS, models, request counts; needs micromamba")),
    part("speed", Tier::Full, 10, speed, "no waiter starves on an idle machine"),
    part("campaigns", Tier::Full, 35, campaigns, "chaos tests: 100 grants on each store while processes are killed and frozen; needs micromamba"),
    part("incidents", Tier::Full, 30, incidents, "a mixed workload with default timeouts while each store is out for 10 s and 40 s; takes a filter; needs micromamba"),
    part("mutants", Tier::Full, 20, mutants, "each mutant fails the case that is meant to catch it"),
    part("sim", Tier::Full, 30, sim, "deterministic simulation of client, watchdog and locks"),
    part("shuttle", Tier::Full, 6, shuttle, "the core's races under a randomised scheduler"),
    part("api", Tier::Full, 30, api, "the public API and Cargo features of each release are still there"),
    part("released", Tier::Full, 30, released, "each release's binary beside the current one, on every store; needs the git history and micromamba"),
    part("endurance", Tier::Full, 60, endurance, "each store far away, crowded, out of order and after many names; takes a filter; needs micromamba"),
    part("features", Tier::Release, 45, features, "each feature compiles alone, and none brings OpenSSL"),
    part("tls", Tier::Release, 60, tls, "the examples and a lease over TLS with each store's feature alone, and with each crypto provider; needs micromamba"),
    part("portable", Tier::Release, 50, portable, "macOS and Windows compile; the core and the suite pass under Wine; needs rustup"),
    part("rustdoc", Tier::Release, 15, rustdoc, "the API documentation builds without warnings"),
    part("packages", Tier::Release, 75, packages::run, "each published crate builds from its own package"),
    part("wheel", Tier::Release, 90, python::wheel, "the Python package installs from a path, from git, and as a wheel without Rust"),
    part("dist", Tier::Release, 120, dist, "the static binary passes the CLI's tests, and works in an empty root and in its image; needs rustup and micromamba"),
    part("setups", Tier::AllSetups, 55, setups, "clusters, replicas, secured servers, and the connection budget on stock servers"),
    part("versions", Tier::AllSetups, 40, versions, "the suite on the oldest and newest servers; needs micromamba, go and mvn"),
    part("failovers", Tier::AllSetups, 40, failovers, "chaos tests on each cluster while servers fail over"),
    part("partitions", Tier::AllSetups, 40, partitions, "chaos tests on each cluster while the network fails; needs root"),
    part("scheduler", Tier::AllSetups, 30, scheduler, "a Kubernetes leader survives the faults that kube-scheduler survives; needs micromamba"),
    part("models", Tier::AllSetups, 60, models, "the large scopes of the model checker"),
];

impl Turn<'_> {
    fn run(&self, mut jobs: Vec<Job>, at_once: usize) -> Result<Counts, String> {
        for job in &mut jobs {
            let args: Vec<_> = job.command.get_args().collect();
            job.entry = Some(self.journal.entry((self.part, &job.name, args)));
        }
        side_by_side::run(Shown::Whole, jobs, at_once, self.mark, self.until)
    }

    /// The jobs for the tests that are not ignored, and for the deployments of `tier`.
    fn jobs(&self, targets: &Targets, tier: Tier) -> Result<Vec<Job>, String> {
        let selection = Selection { filter: self.filter, ignored: false };
        jobs::of(&targets.build(self.mark, self.until)?, selection, |own| own == tier)
    }

    /// The jobs for the ignored tests in those modules of the `long` targets whose names `wanted` accepts.
    fn ignored(&self, wanted: impl Fn(&str) -> bool) -> Result<Vec<Job>, String> {
        let programs = self.targets.only(|target| target.role() == "long").build(self.mark, self.until)?;
        let mut jobs = jobs::of(&programs, Selection { filter: self.filter, ignored: true }, |_| false)?;
        jobs.retain(|job| wanted(job.module()));
        Ok(jobs)
    }

    /// Runs most jobs concurrently. The suite needs both cores to keep leases of one second on ZooKeeper and on
    /// PostgreSQL, which forks for each reconnect, and when it runs with as many threads as its connection budget allows.
    /// On etcd, its unoptimised gRPC client takes more than a core.
    /// Hundreds of waiters would starve the tests beside them, and so would a Kubernetes API server or MinIO.
    fn run_mixed(&self, jobs: Vec<Job>) -> Result<Done, String> {
        // Most tests sleep for most of their time, and a job waits while the processors are busy.
        let at_once = std::thread::available_parallelism().map_or(2, usize::from) + 4;
        let suites = [
            "backend-etcd/conformance",
            "backend-zk/conformance",
            "backend-postgres/conformance",
            "backend-kubernetes/conformance",
            "backend-kubernetes/long",
            "backend-s3/conformance",
        ];
        let is_heavy = |job: &Job| {
            suites.iter().any(|suite| job.name.starts_with(suite))
                || matches!(job.module(), "stock_servers" | "crowd" | "record_stores" | "dist")
                || job.name == "cli/long/detached"
        };
        let (mut heavy, mut others): (Vec<Job>, Vec<Job>) = jobs.into_iter().partition(is_heavy);
        // The models have no deadlines, and use the processor time that the heavy jobs leave.
        heavy.extend(others.extract_if(.., |job| job.name.starts_with("model/")).map(Job::in_background));
        both(self.run(jobs::interleaved(others), at_once), self.run(heavy, 1))
    }
}

pub(crate) fn both(first: Result<Counts, String>, second: Result<Counts, String>) -> Result<Done, String> {
    sum(first, second).map(Done::Tests)
}

/// The sum, or all failures.
pub(crate) fn sum(first: Result<Counts, String>, second: Result<Counts, String>) -> Result<Counts, String> {
    match (first, second) {
        (Ok(mut counts), Ok(more)) => {
            counts.add(more);
            Ok(counts)
        }
        (first, second) => {
            Err([first.err(), second.err()].into_iter().flatten().collect::<Vec<_>>().join("\n  "))
        }
    }
}

fn is_suite(target: &Target) -> bool {
    target.kind == "test" && target.name.ends_with("conformance")
}

fn build(turn: &Turn<'_>) -> Result<Done, String> {
    let count = turn.targets.up_to(turn.tier).build(turn.mark, turn.until)?.len();
    build_examples(turn)?;
    Ok(Done::Note(format!("{count} test binaries")))
}

/// Some tests run the examples as processes.
fn build_examples(turn: &Turn<'_>) -> Result<(), String> {
    let examples = turn.targets.only(|target| target.kind == "example");
    if !examples.is_empty() {
        examples.cargo("build").run(turn.mark, turn.until)?;
    }
    Ok(())
}

fn tests(turn: &Turn<'_>) -> Result<Done, String> {
    build_examples(turn)?;
    let mut jobs = turn.jobs(&turn.targets.up_to(Tier::Default), Tier::Default)?;
    if turn.tier == Tier::Default && turn.filter.is_none() {
        jobs.iter_mut().try_for_each(client_cases::skip)?;
    }
    turn.run_mixed(jobs)
}

fn doctests(turn: &Turn<'_>) -> Result<Done, String> {
    let libraries = turn.targets.up_to(turn.tier).only(|target| target.kind == "lib");
    let mut counts = Counts::default();
    for group in libraries.by_configuration() {
        let cargo = group.on_packages("test").args(["--doc", "--no-fail-fast"]).args(turn.filter);
        counts.add(cargo.run(turn.mark, turn.until)?);
    }
    Ok(Done::Tests(counts))
}

fn pages(turn: &Turn<'_>) -> Result<Done, String> {
    let commands = readme::run(turn.mark, turn.until)?;
    let parts = docs::run(true, turn.mark, turn.until)?;
    Ok(Done::Note(format!("{commands} commands, {parts} generated parts")))
}

fn long(turn: &Turn<'_>) -> Result<Done, String> {
    build_examples(turn)?;
    let mut jobs = turn.jobs(&turn.targets.up_to(Tier::Default).only(is_suite), Tier::Full)?;
    if turn.filter.is_none() {
        // TLS changes only how a client connects and listens. The other cases have run without it.
        for job in jobs.iter_mut().filter(|job| job.module().ends_with("-tls")) {
            jobs::keep_areas(job, &["config", "link", "wait"])?;
        }
    }
    jobs.extend(turn.jobs(&turn.targets.only(|target| target.tier() == Some(Tier::Full)), Tier::Full)?);
    // Slow unit tests are marked as ignored.
    let libraries = turn.targets.up_to(Tier::Default).only(|target| target.kind == "lib");
    let selection = Selection { filter: turn.filter, ignored: true };
    jobs.extend(jobs::of(&libraries.build(turn.mark, turn.until)?, selection, |_| false)?);
    turn.run_mixed(jobs)
}

/// Runs alone: load hides starvation.
fn speed(turn: &Turn<'_>) -> Result<Done, String> {
    turn.run(turn.ignored(|module| module == "starvation")?, 1).map(Done::Tests)
}

fn campaigns(turn: &Turn<'_>) -> Result<Done, String> {
    let mut jobs = turn.ignored(|module| module.starts_with("rounds_") || module == "moving")?;
    jobs.iter_mut().for_each(|job| _ = job.command.env(campaigns::ROUNDS, campaigns::ROUNDS_SHORT));
    // One takes over half of two cores. Beside another, a reconnect can outlast a lease that only faults may end.
    turn.run(jobs, 1).map(Done::Tests)
}

/// A row mostly sleeps, but all its processes reconnect together. More at once would delay the handovers that the rows time.
fn incidents(turn: &Turn<'_>) -> Result<Done, String> {
    let cli = Turn { targets: &turn.targets.only(|target| target.folder == "cli"), ..*turn };
    let mut jobs = cli.ignored(|module| module == "incidents")?;
    jobs.iter_mut().for_each(|job| _ = job.command.arg("--test-threads=3"));
    turn.run(jobs, 1).map(Done::Tests)
}

/// One build for all stores, on top of the shared dependencies.
fn mutants(turn: &Turn<'_>) -> Result<Done, String> {
    let wrapper = root().join("dev/xtask/rustc-with-mutants").display().to_string();
    let targets =
        turn.targets.only(|target| target.kind == "test" && matches!(target.role(), "mutants" | "defects"));
    let with_mutants = |cargo: Cargo| cargo.env("RUSTC_WORKSPACE_WRAPPER", &wrapper);
    let programs = targets.build_with(with_mutants, turn.mark, turn.until)?;
    let jobs = programs.iter().map(|program| Job::new(program.name(), program.command()));
    // A store's mutants use a third of a core.
    turn.run(jobs.collect(), 4).map(Done::Tests)
}

/// The default seeds of each scenario with debug assertions, and then optimised searches of waiters from a fresh seed.
fn sim(turn: &Turn<'_>) -> Result<Done, String> {
    let checked = Cargo::new("run").args(["--profile", "sim", "--quiet", "-p", "leasehold-sim"]);
    checked.run(turn.mark, turn.until)?;
    optimised::build("seeds", turn.mark, turn.until)?;
    // Runs that start a second apart share no seed.
    let from = (UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() * 100_000).to_string();
    for (scenario, seeds) in [("waiting", "100000"), ("waiting-records", "25000")] {
        let mut job =
            Job::new(format!("sim/{scenario}"), Command::new(target_dir().join("release/leasehold-sim")));
        job.command.args(["--scenario", scenario, "--from", &from, "--seeds", seeds, "--seconds", "170"]);
        job.must_pass_a_test = false;
        turn.run(vec![job], 1).map_err(|error| format!("{scenario} from seed {from}: {error}"))?;
    }
    Ok(Done::Note(format!("long searches from seed {from}")))
}

fn shuttle(turn: &Turn<'_>) -> Result<Done, String> {
    let cargo = Cargo::new("test").args(["-p", "leasehold-core", "--lib"]).with_cfg("shuttle", "shuttle");
    cargo.run(turn.mark, turn.until).map(Done::Tests)
}

fn features(turn: &Turn<'_>) -> Result<Done, String> {
    features::run(turn.mark, turn.until).map(Done::Tests)
}

fn portable(turn: &Turn<'_>) -> Result<Done, String> {
    portable::run(turn.mark, turn.until).map(Done::Tests)
}

fn rustdoc(turn: &Turn<'_>) -> Result<Done, String> {
    let cargo =
        Cargo::new("doc").args(["--workspace", "--no-deps"]).args(SHARED_FEATURES[2..].iter().copied());
    cargo
        .env("RUSTDOCFLAGS", "-D warnings")
        .run(turn.mark, turn.until)
        .map(|_| Done::Note("built".to_owned()))
}

/// The release archive, and the CLI's default tests on its program. Two long modules add Kubernetes, S3 and OpenTelemetry.
fn dist(turn: &Turn<'_>) -> Result<Done, String> {
    // These shift the clock or slow the disk with `LD_PRELOAD`, which a static program ignores.
    const PRELOADING_MODULES: [&str; 2] = ["cli/it/waiters", "cli/it/wallclock"];
    const PRELOADING_TESTS: [&str; 4] = [
        "periods::a_calendar_job_runs_on_each_local_day_and_is_told_which",
        "periods::a_key_is_forgotten_by_its_age",
        "periods::a_midnight_job_that_starts_early_warns_or_runs_with_an_offset",
        "periods::zones_with_one_name_and_other_rules_repeat_no_period",
    ];
    let program = dist::build(turn.mark, turn.until)?;
    let cli = Turn { targets: &turn.targets.only(|target| target.folder == "cli"), ..*turn };
    build_examples(&cli)?;
    let mut jobs = cli.jobs(&cli.targets.only(|target| target.kind == "test"), Tier::Default)?;
    jobs.retain(|job| match job.name.strip_prefix("cli/long/") {
        Some(module) => matches!(module, "otel" | "record_stores"),
        None => !PRELOADING_MODULES.contains(&job.name.as_str()),
    });
    jobs.extend(cli.ignored(|module| module == "dist")?);
    for job in &mut jobs {
        job.command.env(dist::FOLDER, dist::folder());
        job.command.args(PRELOADING_TESTS.into_iter().flat_map(|test| ["--skip", test]));
    }
    dist::standing_in(&program, || turn.run_mixed(jobs))
}

fn api(turn: &Turn<'_>) -> Result<Done, String> {
    api::check(turn.mark, turn.until).map(Done::Note)
}

fn released(turn: &Turn<'_>) -> Result<Done, String> {
    let programs = releases::build(turn.mark, turn.until)?;
    let cli = Turn { targets: &turn.targets.only(|target| target.folder == "cli"), ..*turn };
    let mut jobs = cli.ignored(|module| module == "released")?;
    // Each test waits for most of its time.
    jobs.iter_mut()
        .for_each(|job| _ = job.command.env(releases::PROGRAMS, &programs).arg("--test-threads=4"));
    both(turn.run(jobs, 1), python::released(turn))
}

/// The endurance group on each store and mode, with a server of its own.
///
/// Its cases mostly sleep, and take turns with their bursts, so all stores run at once. The jitter case is a steady load
/// that would starve them. It runs afterwards, and excuses the timing failures that it causes itself.
fn endurance(turn: &Turn<'_>) -> Result<Done, String> {
    const JITTER: &str = "endurance/jitter_causes_no_safety_failure";
    // The slowest come first.
    const DEPLOYMENTS: [&str; 10] =
        ["k8s-queue", "k8s", "s3", "postgres-advisory", "zk", "etcd", "mysql", "postgres", "redis", "sqlite"];
    let mut found = Vec::new();
    let mut suites = optimised::build("conformance", turn.mark, turn.until)?;
    suites.retain(|suite| turn.targets.includes(suite));
    for suite in &suites {
        let names = jobs::deployments(suite)?;
        let places = names.iter().filter_map(|(name, _)| DEPLOYMENTS.iter().position(|known| known == name));
        found.extend(places.map(|place| (place, suite)));
    }
    found.sort_by_key(|(place, _)| *place);
    let (mut sleeping, mut jittered) = (Vec::new(), Vec::new());
    for (place, suite) in found {
        let name = DEPLOYMENTS[place];
        let job = |kind: &str| {
            let mut job = jobs::deployment(suite, name);
            job.name += kind;
            // A case may wait for the turns of all other stores, or share the processors with three suites.
            job.command.arg("--endurance").env("LEASEHOLD_TEST_CASE_TIMEOUT", "1800");
            job
        };
        let mut rest = job(" endurance");
        rest.command.args(["--skip", JITTER]).args(turn.filter);
        rest.command.env("LEASEHOLD_TEST_LOAD_LOCK", target_dir().join("endurance.lock"));
        // The filter may match only cases that this store skips.
        (rest.must_pass_a_test, rest.takes_turns) = (turn.filter.is_none(), true);
        sleeping.push(rest);
        // No proxy can stand in front of a file.
        if name != "sqlite" && turn.filter.is_none_or(|filter| format!("{name}/{JITTER}").contains(filter)) {
            let mut jitter = job(" jitter");
            jitter.command.arg(JITTER);
            jittered.push(jitter);
        }
    }
    if turn.tier < Tier::AllSetups && turn.filter.is_none() {
        jittered = third_of(jittered, &turn.journal.seed()?);
    }
    both(turn.run(sleeping, DEPLOYMENTS.len()), turn.run(jittered, 4))
}

/// Every third job. The run's seed selects which, so a resumed run has the same ones.
fn third_of<T>(jobs: Vec<T>, seed: &str) -> Vec<T> {
    let first = seed.bytes().map(usize::from).sum::<usize>() % jobs.len().clamp(1, 3);
    jobs.into_iter().skip(first).step_by(3).collect()
}

/// Two at a time, since a cluster is three servers or more. Then one table of what each deployment guarantees.
fn setups(turn: &Turn<'_>) -> Result<Done, String> {
    let mut jobs = turn.jobs(&turn.targets.only(is_suite), Tier::AllSetups)?;
    let suites: Vec<String> = jobs.iter().map(|job| job.name.clone()).collect();
    jobs.extend(turn.ignored(|module| module.starts_with("setup_") || module == "stock_servers")?);
    // ZooKeeper's TLS handshakes need both cores, and so does a suite that fills its connection budget.
    let (heavy, others): (Vec<Job>, Vec<Job>) =
        jobs.into_iter().partition(|job| matches!(job.module(), "zk-tls" | "stock_servers"));
    let done = both(turn.run(others, 2), turn.run(heavy, 1));
    if let Some(table) = promises::table(suites.iter().map(|name| side_by_side::said_by(name))) {
        println!("\n{table}");
    }
    done
}

fn versions(turn: &Turn<'_>) -> Result<Done, String> {
    let suites = turn.targets.up_to(Tier::Default).only(is_suite).build(turn.mark, turn.until)?;
    versions::run(&suites, turn.mark, turn.until).map(Done::Tests)
}

/// Whole campaigns, two clusters at a time.
fn failovers(turn: &Turn<'_>) -> Result<Done, String> {
    let modules = ["failovers", "rounds_etcd_cluster", "rounds_postgres", "rounds_zk"];
    let mut jobs = turn.ignored(|module| modules.contains(&module))?;
    jobs.iter_mut().for_each(|job| _ = job.command.arg("--test-threads=1"));
    turn.run(jobs, 2).map(Done::Tests)
}

/// Whole campaigns, each in a network namespace of its own. Each gets two cores: two campaigns on them leave no idle time, and a
/// healthy etcd then takes up to 250 ms for a request, where a reader's renewal has 800 ms for five.
fn partitions(turn: &Turn<'_>) -> Result<Done, String> {
    let mut jobs = turn.ignored(|module| module == "partitions")?;
    let at_once = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1));
    jobs.iter_mut().for_each(|job| _ = job.command.arg(format!("--test-threads={at_once}")));
    turn.run(jobs, 1).map(Done::Tests)
}

fn scheduler(turn: &Turn<'_>) -> Result<Done, String> {
    let kubernetes =
        Turn { targets: &turn.targets.only(|target| target.folder == "backend-kubernetes"), ..*turn };
    turn.run(kubernetes.ignored(|module| module == "beside_scheduler")?, 1).map(Done::Tests)
}

fn tls(turn: &Turn<'_>) -> Result<Done, String> {
    features::examples(turn.mark, turn.until)?;
    features::over_tls(turn.mark, turn.until).map(Done::Tests)
}

fn models(turn: &Turn<'_>) -> Result<Done, String> {
    let targets = turn.targets.only(|target| target.package == MODEL && target.kind == "test");
    let selection = Selection { filter: turn.filter, ignored: true };
    let mut jobs = jobs::of(&targets.build(turn.mark, turn.until)?, selection, |_| false)?;
    // One scope at a time: each uses every core and gigabytes of memory.
    jobs.iter_mut().for_each(|job| _ = job.command.arg("--test-threads=1"));
    turn.run(jobs, 1).map(Done::Tests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_seeds_cover_all_jobs() {
        assert_eq!(["9", "10", "11"].map(|seed| third_of((0..6).collect(), seed)), [[0, 3], [1, 4], [2, 5]]);
    }

    #[test]
    fn the_nightly_workflow_runs_every_part() {
        let workflow = include_str!("../../../.github/workflows/nightly.yml");
        let rows = workflow.lines().map(str::trim).skip_while(|line| *line != "parts:").skip(1);
        let listed: Vec<&str> =
            rows.map_while(|row| row.strip_prefix("- ")).flat_map(str::split_whitespace).collect();
        assert_eq!(listed, PARTS.iter().map(|part| part.name).collect::<Vec<_>>());
        assert!(workflow.contains("run: cargo xtask test --all-setups ${{ matrix.parts }}"));
    }
}
