//! `cargo xtask test`: chooses the parts, runs them in order, and prints the summary.

use std::time::{Duration, Instant};

use leasehold_testkit::Tier;

use crate::cargo::Counts;
use crate::leftovers::Marked;
use crate::plan::{self, PLAN, Part};
use crate::results::{self, Entry, Finished, Results};
use crate::targets::Targets;
use crate::turn::{Done, Turn};
use crate::{Outcome, janitor, needs, preflight, seed, table};

/// The arguments of one test run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    tier: Tier,
    list: bool,
    changed: bool,
    status: bool,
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
                "--changed" | "--resume" => options.changed = true,
                "--status" => options.status = true,
                "--all-setups" => options.tier = Tier::AllSetups,
                "--list" => options.list = true,
                "-p" | "--package" => options.packages.push(value()?),
                "--" | "--filter" => options.filter = Some(value()?),
                name if name == "needs" || PLAN.iter().any(|part| part.name == name) => {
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

    fn chosen(&self, targets: &Targets) -> Vec<&'static Part> {
        let has_tests =
            |part: &Part| part.rows_of(self.tier).any(|row| targets.iter().any(|it| row.covers(&it.name())));
        let is_wanted = |part: &&Part| match self.parts.is_empty() {
            true => {
                part.tier <= self.tier && (!self.is_narrowed() || (part.is_per_package && has_tests(part)))
            }
            false => self.parts.iter().any(|name| name == part.name),
        };
        PLAN.iter().filter(is_wanted).collect()
    }

    /// The highest tier that the run reaches.
    fn reach(&self) -> Tier {
        let named = PLAN.iter().filter(|part| self.parts.iter().any(|name| name == part.name));
        named.map(|part| part.tier).fold(self.tier, Tier::max)
    }

    /// The result of `part` as a whole. Tiers in which it has the same rows share it.
    fn entry(&self, part: &Part, targets: &Targets, results: &Results) -> Entry {
        let name = (part.rows_of(self.tier).count(), &self.packages, &self.filter);
        // Whether it may pass without a test.
        let recipe = self.is_narrowed() && self.parts.is_empty();
        let inputs = results.tree.of_part(part, self.tier, targets);
        results.entry(&format!("{}/{}", part.name, results::WHOLE), name, recipe, &inputs)
    }
}

/// Installs what the parts need, or says what is missing.
fn prepare(options: &Options, parts: &[&Part], targets: &Targets) -> Outcome {
    let on_conda_servers =
        targets.iter().any(|it| matches!(it.folder(), "cli" | "kubernetes" | "mongodb" | "s3"));
    if on_conda_servers && parts.iter().any(|part| part.needs_conda_servers) {
        needs::conda_servers()?;
    }
    println!("{}", needs::install(options.reach())?);
    // A run of one package may need neither these servers nor that much space.
    if options.packages.is_empty() {
        preflight::check(options.tier)?;
    }
    if parts.iter().any(|part| part.needs_python) { needs::python() } else { Ok(()) }
}

const NOT_IN_TIER: &str = "these packages have no test in this tier: add --full";

/// Prints the recorded result of each part, and fails unless all have passed.
fn status(options: &Options, parts: &[&Part], targets: &Targets, results: &Results) -> Outcome {
    if parts.is_empty() {
        return Err(NOT_IN_TIER.to_owned());
    }
    let mut rows = vec![["part", "status", "commit", "finished", "took"].map(str::to_owned).to_vec()];
    for part in parts {
        let mut row = vec![part.name.to_owned(), "no result".to_owned()];
        if let Some(record) = options.entry(part, targets, results).record() {
            let verdict = if record.finished.failures.is_empty() { "passed" } else { "failed" };
            row[1] = if record.is_valid { verdict } else { "outdated" }.to_owned();
            row.extend([record.commit, record.date, format!("{} s", record.finished.took.as_secs())]);
        }
        rows.push(row);
    }
    print!("{}", table::format(&rows));
    let open = rows[1..].iter().filter(|row| row[1] != "passed").count();
    if open == 0 { Ok(()) } else { Err(format!("{open} of {} parts have not passed", parts.len())) }
}

/// Runs the parts and prints the summary.
///
/// # Errors
/// Which parts failed.
pub(crate) fn run(options: Options) -> Outcome {
    if options.list {
        print!("{}", plan::list());
        return Ok(());
    }
    let starts_afresh =
        !(options.changed || options.status || options.is_narrowed()) && options.parts.is_empty();
    let seed =
        seed::choose(&results::folder(), options.reach(), std::env::var(seed::VARIABLE).ok(), starts_afresh)?;
    janitor::start(&[(seed::VARIABLE, &seed)])?;
    let (started, targets) = (Instant::now(), Targets::of(&options.packages)?);
    let parts = options.chosen(&targets);
    if options.status {
        return status(&options, &parts, &targets, &Results::open(seed, true)?);
    }
    let seed_line = match &*seed {
        seed::DEFAULT => String::new(),
        _ => format!("{}={seed} repeats this run's property tests\n", seed::VARIABLE),
    };
    print!("{seed_line}");
    prepare(&options, &parts, &targets)?;
    let results = Results::open(seed, options.changed)?;
    let mut rows = vec![["part", "took", "result"].map(str::to_owned).to_vec()];
    let (mut total, mut failures) = (Counts::default(), Vec::new());
    for part in parts {
        println!("\n=== {}: {}\n", part.name, part.what);
        let entry = options.entry(part, &targets, &results);
        let finished = if let Some(earlier) = entry.load() {
            println!("its inputs have not changed");
            Finished { note: format!("{} (recorded)", earlier.note), ..earlier }
        } else {
            let finished = run_part(part, &options, &targets, &results);
            entry.save(&finished)?;
            finished
        };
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
            failures.push(NOT_IN_TIER.to_owned());
        }
    }
    if rows.len() > 1 {
        println!("\n{}", table::format(&rows));
        print!("{seed_line}{}", summary(&total, failures.is_empty(), started.elapsed()));
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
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

fn run_part(part: &'static Part, options: &Options, targets: &Targets, results: &Results) -> Finished {
    let (mark, began) = (&Marked::new(part.name), Instant::now());
    let until = began + Duration::from_secs(part.limit_mins * 60);
    let filter = options.filter.as_deref();
    let done = (part.run)(&Turn { tier: options.tier, targets, filter, part, results, mark, until });
    // Also after a failure: nothing may run on into the next part.
    let left = mark.check();
    if left.is_err() {
        // Any of its jobs may have left them, so none has passed.
        let _ = std::fs::remove_dir_all(results.folder.join(part.name));
    }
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
        let options = Options::parse(args).expect("parts and options");
        options
            .chosen(&Targets::of(&options.packages).expect("packages"))
            .iter()
            .map(|part| part.name)
            .collect()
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
        assert_eq!(names(&["--all-setups", "--full"]).len(), PLAN.len());
        assert_eq!(names(&["-p", "cli", "--full"]), ["build", "tests", "doctests", "long"]);
        assert_eq!(names(&["-p", "python"]), ["build", "tests", "python"]);
        assert_eq!(names(&["--", "fork"]), ["build", "tests", "doctests", "python"]);
        assert_eq!(names(&["setups"]), ["setups"]);
        assert!(Options::parse(&["nonsense"]).is_err() && Options::parse(&["-p"]).is_err());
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
