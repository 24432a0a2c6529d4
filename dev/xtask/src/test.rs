//! `cargo xtask test`: chooses the parts, runs them in order, and prints the summary.

use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use leasehold_testkit::Tier;

use crate::cargo::{Counts, root, target_dir};
use crate::journal::{Finished, Journal};
use crate::leftovers::Marked;
use crate::parts::{Done, PARTS, Part, Turn};
use crate::targets::Targets;
use crate::{Outcome, needs, preflight, python, table};

const SEED: &str = "PROPTEST_RNG_SEED";
/// The value that `.cargo/config.toml` gives [`SEED`] unless the user has set it.
const DEFAULT_SEED: &str = "1";

/// The arguments of one test run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    tier: Tier,
    list: bool,
    resume: bool,
    /// All when empty.
    packages: Vec<String>,
    /// Those of the tier when empty.
    parts: Vec<String>,
    filter: Option<String>,
}

impl Options {
    /// Reads the arguments of `cargo xtask test`.
    ///
    /// # Errors
    /// The argument that is wrong, and the usage.
    pub(crate) fn parse(args: &[&str]) -> Result<Self, String> {
        let mut options = Options::default();
        let mut args = args.iter();
        while let Some(&arg) = args.next() {
            let mut value =
                || args.next().map(|&value| value.to_owned()).ok_or(format!("{arg} needs a value"));
            match arg {
                "--full" => options.tier = options.tier.max(Tier::Full),
                "--release" => options.tier = options.tier.max(Tier::Release),
                "--resume" => options.resume = true,
                "--all-setups" => options.tier = Tier::AllSetups,
                "--list" => options.list = true,
                "-p" | "--package" => options.packages.push(value()?),
                "--" | "--filter" => options.filter = Some(value()?),
                name if name == "needs" || PARTS.iter().any(|part| part.name == name) => {
                    options.parts.push(name.to_owned());
                }
                other => return Err(format!("no such part or option: {other}\n\n{}", crate::USAGE)),
            }
        }
        Ok(options)
    }

    fn is_narrowed(&self) -> bool {
        !self.packages.is_empty() || self.filter.is_some()
    }

    fn chosen(&self) -> Vec<&'static Part> {
        let has_python = self.packages.is_empty()
            || self.packages.iter().any(|name| name == "python" || name == python::PACKAGE);
        let is_wanted = |part: &&Part| match self.parts.is_empty() {
            true if part.name.starts_with("python") && !has_python => false,
            true => part.tier <= self.tier && (part.is_per_package || !self.is_narrowed()),
            false => self.parts.iter().any(|name| name == part.name),
        };
        PARTS.iter().filter(is_wanted).collect()
    }
}

/// Runs the parts and prints the summary.
///
/// # Errors
/// Which parts failed.
pub(crate) fn run(options: Options) -> Outcome {
    if options.list {
        PARTS.iter().for_each(|part| println!("{:<11} {:<11} {}", part.name, part.tier.name(), part.what));
        return Ok(());
    }
    let seed = std::env::var(SEED).ok();
    let selection = (options.tier.name(), &options.packages, &options.parts, &options.filter);
    let journal = Journal::new(&target_dir(), root(), selection)?;
    let wanted =
        if options.resume { Some(journal.seed()?) } else { fresh_seed(options.tier, seed.as_deref()) };
    if let Some(wanted) = wanted.filter(|wanted| seed.as_ref() != Some(wanted)) {
        // Every test process inherits the variable, and changing it in place is unsafe.
        let program = std::env::current_exe().map_err(|e| e.to_string())?;
        let error = Command::new(program).args(std::env::args_os().skip(1)).env(SEED, wanted).exec();
        return Err(format!("cannot restart with another {SEED}: {error}"));
    }
    journal.clean_up()?;
    if !options.resume {
        journal.start(seed.as_deref().unwrap_or(DEFAULT_SEED))?;
    }
    let seed_line = seed
        .filter(|seed| seed != DEFAULT_SEED)
        .map(|seed| format!("{SEED}={seed} repeats this run's property tests\n"));
    let seed_line = seed_line.unwrap_or_default();
    print!("{seed_line}");
    let started = Instant::now();
    let parts = options.chosen();
    let targets = Targets::of(&options.packages)?;
    let on_conda_servers =
        targets.only(|target| matches!(&*target.folder, "cli" | "backend-kubernetes" | "backend-s3"));
    if !on_conda_servers.is_empty()
        && parts.iter().any(|part| {
            matches!(
                part.name,
                "long" | "campaigns" | "incidents" | "released" | "tls" | "dist" | "endurance" | "scheduler"
            )
        })
    {
        needs::conda_servers()?;
    }
    println!("{}", needs::install(parts.iter().map(|part| part.tier).fold(options.tier, Tier::max))?);
    // A run of one package may need neither these servers nor that much space.
    if options.packages.is_empty() {
        preflight::check(options.tier)?;
    }
    let in_python = parts.iter().filter(|part| matches!(part.name, "python" | "python-full" | "wheel"));
    if let Some(tier) = in_python.map(|part| part.tier).max() {
        needs::python(tier)?;
    }
    let mut rows = vec![["part", "took", "result"].map(str::to_owned).to_vec()];
    let (mut total, mut failures) = (Counts::default(), Vec::new());
    for part in parts {
        println!("\n=== {}: {}\n", part.name, part.what);
        journal.begin(std::process::id(), part.name)?;
        let entry = journal.entry(part.name);
        let recorded = entry.load().inspect(|_| println!("finished before the interruption"));
        let finished = recorded.unwrap_or_else(|| run_part(part, &options, &targets, &journal));
        entry.save(&finished)?;
        rows.push(vec![part.name.to_owned(), format!("{} s", finished.took.as_secs()), finished.note]);
        total.add(finished.counts);
        if let Some(message) = finished.failures.first() {
            println!("\n{} FAILED: {message}", part.name);
            failures.push(format!("{}: {message}", part.name));
            if part.name == "build" {
                break;
            }
        }
    }
    if failures.is_empty() && total.passed == 0 {
        if let Some(filter) = &options.filter {
            failures.push(format!("the filter {filter:?} matches no test that runs"));
        } else if options.parts.is_empty() {
            failures.push("these packages have no test in this tier: add --full".to_owned());
        }
    }
    if rows.len() > 1 {
        println!("\n{}", table::format(&rows));
        print!("{seed_line}{}", summary(&total, failures.is_empty(), started.elapsed()));
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

/// A new seed for property tests, if the tier wants one and the user has not chosen one.
fn fresh_seed(tier: Tier, current: Option<&str>) -> Option<String> {
    let is_chosen = current.is_some_and(|seed| seed != DEFAULT_SEED);
    // Short enough to type, and never the default.
    let random = || (RandomState::new().hash_one(()) >> 32) + 2;
    (tier >= Tier::Full && !is_chosen).then(|| random().to_string())
}

/// Skipped and flaky tests by name, then the sum of all summary lines in libtest's format.
fn summary(total: &Counts, ok: bool, took: Duration) -> String {
    let Counts { passed, failed, ignored, skipped, flaky } = total;
    let mut text: String = skipped.iter().chain(flaky).map(|line| format!("{line}\n")).collect();
    if !ok {
        text += "the counts below leave out the parts that failed; each test binary's log is in target/test-output\n";
    }
    if passed + failed > 0 {
        text += &format!("{} skipped, {} flaky\n", skipped.len(), flaky.len());
        text += &format!(
            "test result: {}. {} passed; {failed} failed; {} ignored; 0 measured; 0 filtered out; finished in {:.2}s\n",
            if ok { "ok" } else { "FAILED" },
            total.really_passed(),
            ignored + skipped.len() as u64,
            took.as_secs_f64(),
        );
    }
    text
}

fn run_part(part: &Part, options: &Options, targets: &Targets, journal: &Journal) -> Finished {
    let (mark, began) = (&Marked::new(part.name), Instant::now());
    let until = began + Duration::from_secs(part.limit_mins * 60);
    let filter = options.filter.as_deref();
    let done =
        (part.run)(&Turn { tier: options.tier, targets, filter, part: part.name, journal, mark, until });
    // Also after a failure: nothing may run on into the next part.
    let left = mark.check();
    let timed = Finished { took: began.elapsed(), ..Finished::default() };
    let failed = |why: String| Finished { note: "FAILED".to_owned(), failures: vec![why], ..timed.clone() };
    match done.and_then(|done| left.map(|()| done)) {
        Err(why) => failed(why),
        // One package or filter need not have tests in every part.
        Ok(Done::Tests(Counts { passed: 0, .. })) if !(options.is_narrowed() && options.parts.is_empty()) => {
            failed("no test was run".to_owned())
        }
        Ok(Done::Tests(counts)) => {
            let (skipped, flaky) = (counts.skipped.len(), counts.flaky.len());
            let note = format!("ok: {} passed, {skipped} skipped, {flaky} flaky", counts.really_passed());
            Finished { counts, note, ..timed }
        }
        Ok(Done::Note(what)) => Finished { note: format!("ok: {what}"), ..timed },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(args: &[&str]) -> Vec<&'static str> {
        Options::parse(args).expect("parts and options").chosen().iter().map(|part| part.name).collect()
    }

    #[test]
    fn options_choose_parts() {
        assert_eq!(names(&[]), ["build", "tests", "doctests", "pages", "python"]);
        let full = names(&["--full"]);
        assert!(["tests", "mutants", "endurance"].iter().all(|part| full.contains(part)), "{full:?}");
        assert!(!full.contains(&"setups"), "{full:?}");
        assert_eq!(
            names(&["--release"])[full.len()..],
            ["features", "tls", "portable", "rustdoc", "packages", "wheel", "dist"]
        );
        assert_eq!(names(&["--all-setups", "--full"]).len(), PARTS.len());
        assert_eq!(names(&["-p", "cli", "--full"]), ["build", "tests", "doctests", "long"]);
        assert_eq!(names(&["-p", "python"]), ["build", "tests", "doctests", "python"]);
        assert_eq!(names(&["--", "fork"]), ["build", "tests", "doctests", "python"]);
        assert_eq!(names(&["setups"]), ["setups"]);
        assert!(Options::parse(&["nonsense"]).is_err() && Options::parse(&["-p"]).is_err());
    }

    #[test]
    fn the_full_tier_draws_a_seed_unless_the_user_chose_one() {
        let config = include_str!("../../../.cargo/config.toml");
        assert!(config.contains(&format!("{SEED} = {DEFAULT_SEED:?}")), "the default seed has changed");
        let drawn = fresh_seed(Tier::Full, Some(DEFAULT_SEED)).expect("a fresh seed");
        assert_ne!(fresh_seed(Tier::AllSetups, None).expect("a fresh seed"), drawn);
        assert_eq!(fresh_seed(Tier::Full, Some(&drawn)), None);
        assert_eq!(fresh_seed(Tier::Default, Some(DEFAULT_SEED)), None);
    }

    #[test]
    fn flaky_and_skipped_tests_are_named_in_the_summary() {
        let output =
            "FLAKY redis/expiry/a: late\nSKIPPED a.rs::b: needs root\ntest result: ok. 5 passed; 0 failed\n";
        let (counts, _) = crate::cargo::pass_through(output.as_bytes(), std::io::sink());
        let text = summary(&counts, true, Duration::ZERO);
        let expected = "SKIPPED a.rs::b: needs root\nFLAKY redis/expiry/a: late\n1 skipped, 1 flaky\n\
                        test result: ok. 4 passed; 0 failed; 1 ignored;";
        assert!(text.starts_with(expected), "{text}");
    }
}
