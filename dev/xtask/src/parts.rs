//! What the parts of the test plan do.

use std::process::Command;
use std::time::UNIX_EPOCH;

use leasehold_testkit::Scratch;

use crate::cargo::{Cargo, target_dir};
use crate::plan::Pace;
use crate::side_by_side::{self, Job};
use crate::targets::shared_features;
use crate::turn::{Done, Turn};
use crate::{campaigns, dist, docs, features, optimised, portable, promises, readme, releases, versions};

/// Runs the rows as they are.
pub(crate) fn rows(turn: &Turn<'_>) -> Result<Done, String> {
    rows_with(turn, |command| command)
}

fn rows_with(turn: &Turn<'_>, adjust: impl Fn(&mut Command) -> &mut Command) -> Result<Done, String> {
    let mut jobs = turn.jobs()?;
    jobs.iter_mut().for_each(|job| _ = adjust(&mut job.command));
    turn.run(jobs).map(Done::Tests)
}

pub(crate) fn build(turn: &Turn<'_>) -> Result<Done, String> {
    Ok(Done::Note(format!("{} test binaries", turn.programs()?.len())))
}

pub(crate) fn pages(turn: &Turn<'_>) -> Result<Done, String> {
    let commands = readme::run(turn)?;
    let parts = docs::run(true, turn.mark, turn.until)?;
    Ok(Done::Note(format!("{commands} commands, {parts} generated parts")))
}

pub(crate) fn campaigns(turn: &Turn<'_>) -> Result<Done, String> {
    rows_with(turn, |command| command.env(campaigns::ROUNDS, campaigns::ROUNDS_SHORT))
}

/// The default seeds of each scenario with debug assertions, and then optimised searches of waiters from a fresh seed.
pub(crate) fn sim(turn: &Turn<'_>) -> Result<Done, String> {
    let checked = Cargo::new("run").args(["--profile", "sim", "--quiet", "-p", "leasehold-sim"]);
    checked.run(turn.mark, turn.until)?;
    optimised::build("seeds", None, turn.mark, turn.until)?;
    // Runs that start a second apart share no seed.
    let from = (UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() * 100_000).to_string();
    for (scenario, seeds) in [("waiting", "100000"), ("waiting-records", "25000")] {
        let mut job =
            Job::new(format!("sim/{scenario}"), Command::new(target_dir().join("release/leasehold-sim")));
        job.command.args(["--scenario", scenario, "--from", &from, "--seeds", seeds]);
        job.must_pass_a_test = false;
        turn.run(vec![job]).map_err(|error| format!("{scenario} from seed {from}: {error}"))?;
    }
    Ok(Done::Note(format!("long searches from seed {from}")))
}

pub(crate) fn shuttle(turn: &Turn<'_>) -> Result<Done, String> {
    let cargo = Cargo::new("test").args(["-p", "leasehold-core", "--lib"]).with_cfg("shuttle", "shuttle");
    cargo.run(turn.mark, turn.until).map(Done::Tests)
}

pub(crate) fn released(turn: &Turn<'_>) -> Result<Done, String> {
    let programs = releases::build(turn.mark, turn.until)?;
    rows_with(turn, |command| command.env(releases::PROGRAMS, &programs))
}

pub(crate) fn endurance(turn: &Turn<'_>) -> Result<Done, String> {
    let (scratch, mut jobs) = (Scratch::new(), turn.jobs()?);
    for job in &mut jobs {
        // A case may wait for the turns of all other stores, or share the processors with three suites.
        job.command.env("LEASEHOLD_TEST_CASE_TIMEOUT", "1800");
        if job.pace == Pace::Turns {
            job.command.env("LEASEHOLD_TEST_LOAD_LOCK", scratch.join("turn"));
        }
    }
    turn.run(jobs).map(Done::Tests)
}

pub(crate) fn features(turn: &Turn<'_>) -> Result<Done, String> {
    features::run(turn.mark, turn.until).map(Done::Tests)
}

pub(crate) fn tls(turn: &Turn<'_>) -> Result<Done, String> {
    features::examples(turn.mark, turn.until)?;
    features::over_tls(turn.mark, turn.until).map(Done::Tests)
}

pub(crate) fn portable(turn: &Turn<'_>) -> Result<Done, String> {
    portable::run(turn.mark, turn.until).map(Done::Tests)
}

pub(crate) fn rustdoc(turn: &Turn<'_>) -> Result<Done, String> {
    let cargo =
        Cargo::new("doc").args(["--workspace", "--no-deps"]).args(shared_features()[2..].iter().copied());
    cargo
        .env("RUSTDOCFLAGS", "-D warnings")
        .run(turn.mark, turn.until)
        .map(|_| Done::Note("built".to_owned()))
}

/// The release archive, and the CLI's tests on its program.
pub(crate) fn dist(turn: &Turn<'_>) -> Result<Done, String> {
    let (program, mut jobs) = (dist::build(turn.mark, turn.until)?, turn.jobs()?);
    jobs.iter_mut().for_each(|job| _ = job.command.env(dist::FOLDER, dist::folder()));
    dist::standing_in(&program, || turn.run(jobs)).map(Done::Tests)
}

/// Ends with one table of what each deployment guarantees.
pub(crate) fn setups(turn: &Turn<'_>) -> Result<Done, String> {
    let jobs = turn.jobs()?;
    let suites = jobs.iter().map(|job| job.name.clone()).filter(|name| name.contains("conformance/"));
    let suites: Vec<String> = suites.collect();
    let done = turn.run(jobs).map(Done::Tests);
    if let Some(table) = promises::table(suites.iter().map(|name| side_by_side::said_by(name))) {
        println!("\n{table}");
    }
    done
}

pub(crate) fn versions(turn: &Turn<'_>) -> Result<Done, String> {
    versions::run(&turn.programs()?, turn.mark, turn.until).map(Done::Tests)
}

/// Whole campaigns, each in a network namespace of its own. Each gets two cores: two campaigns on them leave no idle time, and a
/// healthy etcd then takes up to 250 ms for a request, where a reader's renewal has 800 ms for five.
pub(crate) fn partitions(turn: &Turn<'_>) -> Result<Done, String> {
    let at_once = std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1));
    rows_with(turn, |command| command.arg(format!("--test-threads={at_once}")))
}
