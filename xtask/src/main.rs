//! Development commands: `cargo xtask COMMAND`.
//!
//! | command | what it does |
//! |---|---|
//! | `test` | everything that must pass before a change lands, part by part, each within its budget |
//! | `campaigns` | the program, killed and frozen, for as long as wanted |
//! | `sim` | simulated runs of client and watchdog, as many as wanted |
//! | `docs` | writes the generated parts of the pages anew; `--check` only compares |
//! | `bench` | the measurements, beside the raw client |
//! | `overhead` | what metrics and tracing cost |
//!
//! `test` installs the few system packages it needs where they are missing and it may, names what it
//! cannot install, runs every part under a time limit, and looks after each part for processes that
//! the part left behind.

mod campaigns;
mod cargo;
mod docs;
mod features;
mod leftovers;
mod load;
mod needs;
mod overhead;
mod pages;
mod promises;
mod readme;
mod side_by_side;
mod table;
mod test;
mod versions;

use std::process::ExitCode;

const USAGE: &str = "\
Usage: cargo xtask COMMAND

  test [--quick] [--all-setups] [PART...]
                      run all parts of the test run, or those named (--list shows them)
      --quick         leave out the slow parts, and shorten the campaigns in the others
      --all-setups    also run clusters, secured servers and other server versions (setups/README.md)
      --list          list the parts and their budgets
  campaigns [--rounds N] [--times K] [--at-once J] [--seed S] [STORE...]
                      on every store, or those named, K campaigns of N grants (1 of 500), J at a time (3):
                      the program is killed and frozen while it contends; each run has another seed
  sim [--seeds N] [--from SEED] | [--seed SEED]
                      simulated runs of client and watchdog: a search (2000 seeds), or one run
  docs [--check]      write the generated parts of the pages anew, or compare them
  bench [ARG...]      measure; arguments go to the benchmark (--help lists them)
  bench --baseline    measure what the part `speed` of the test run compares with, and write it down
  overhead            count what metrics and tracing add to a lease in memory (needs valgrind)
";

/// What a command gives: the message of the failure, if it failed.
type Outcome = Result<(), String>;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let rest: Vec<&str> = args.iter().skip(1).map(String::as_str).collect();
    let outcome = match args.first().map(String::as_str) {
        Some("test") => test::Options::parse(&rest).and_then(test::run),
        Some("campaigns") => campaigns::command(&rest),
        Some("docs") => docs::command(&rest),
        Some("bench") if rest == ["--baseline"] => baseline(),
        Some("bench") => optimised("leasehold-bench", &rest),
        Some("overhead") => overhead::command(),
        Some("sim") => optimised("leasehold-sim", &rest),
        Some("help" | "--help" | "-h") => {
            print!("{USAGE}");
            Ok(())
        }
        _ => Err(USAGE.to_owned()),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{}", message.trim_end());
            ExitCode::FAILURE
        }
    }
}

/// Writes `bench/baseline.json` anew: of each ratio the median of several runs.
fn baseline() -> Outcome {
    let cargo = test::ratios().args(["--", "--ignored", "--nocapture", "nothing_is_slower_by_a_third"]);
    let status = cargo.env("LEASEHOLD_BASELINE_RUNS", "5").command().status();
    let status = status.map_err(|e| format!("cargo: {e}"))?;
    if status.success() { Ok(()) } else { Err(format!("no baseline was written ({status})")) }
}

/// Builds a program of the workspace for speed, and runs it.
fn optimised(package: &str, args: &[&str]) -> Outcome {
    let cargo = cargo::Cargo::new("run").args(["--release", "--quiet", "-p", package, "--"]);
    let cargo = cargo.args(args.iter().copied());
    let status = cargo.command().status().map_err(|e| format!("cargo: {e}"))?;
    if status.success() { Ok(()) } else { Err(format!("{package} failed ({status})")) }
}
