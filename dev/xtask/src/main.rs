//! Development commands: `cargo xtask COMMAND`.
//!
//! | command | what it does |
//! |---|---|
//! | `test` | the tests, in four tiers |
//! | `campaigns` | the program, killed and frozen, for as long as wanted |
//! | `sim` | simulated runs of client, watchdog and locks, as many as wanted |
//! | `docs` | writes the generated parts of the pages anew; `--check` only compares |
//! | `dist` | the release archive |
//! | `bench` | the measurements, beside the raw client |
//! | `overhead` | what metrics and tracing cost |
//!
//! `test` installs the few system packages it needs or stops and prints the command that
//! does, runs every part under a time limit, and looks after each part for processes that
//! the part left behind.

mod campaigns;
mod cargo;
mod cases;
mod dist;
mod docs;
mod features;
mod inputs;
mod janitor;
mod jobs;
mod leftovers;
mod load;
mod needs;
mod optimised;
mod overhead;
mod packages;
mod pages;
mod parts;
mod plan;
mod portable;
mod preflight;
mod promises;
mod python;
mod readme;
mod releases;
mod results;
mod seed;
mod side_by_side;
mod stores;
mod table;
mod targets;
mod test;
mod turn;
mod versions;

use std::process::ExitCode;

const USAGE: &str = "\
Usage: cargo xtask COMMAND

  test [--full | --release | --all-setups] [--changed | --status] [-p CRATE]... [PART...] [-- FILTER]
                      run the default tier, or the named parts
      --full          also run fault tests, chaos tests, mutants, a longer simulation, compatibility checks and the endurance group
      --release       also check features, other platforms, rustdoc, packaging and the release archive
      --all-setups    also run clusters, secured servers and other server versions (dev/setups/README.md)
      --changed       run only what has no valid result; also --resume, as it continues an interrupted run
      --status        show each part as passed, failed or outdated, and run nothing
      -p CRATE        only the tests of this package or directory
      -- FILTER       only the tests whose names contain FILTER
      --list          print the test plan
  campaigns [--rounds N] [--times K] [--at-once J] [--seed S] [STORE...]
                      on every store, or those named, K campaigns of N grants (1 of 500), J at a time (3):
                      the program is killed and frozen while it contends; each run has another seed
  sim [--scenario leases|waiting|records|waiting-records|standby|failover|crowd|recovery|replicated|waiting-replicated] [--seeds N] [--from SEED] [--jobs N] [--keep-going] | [--seed SEED]
                      simulated runs of client, watchdog and locks: a search (2000 seeds), or one run
  docs [--check]      write the generated parts of the pages anew, or compare them
  dist                build the static release archive and the Python packages in target/dist; `test dist` also tests them
  dist python         build only the Python wheel and sdist
  bench [ARG...]      measure; arguments go to the benchmark (--help lists them)
  bench --peers       compare with other lock libraries (needs Go, a JDK and Maven)
  bench --primitives  measure semaphores and shared locks; with --peers, beside other libraries
  bench --contention  measure hand-overs among 1 to 64 clients
  bench --baseline    write the request counts that the full tier compares with
  bench --migration   measure what a migration from Redis to etcd costs
  bench --quorum      measure an acquire on a quorum of five Redis servers
  bench top           measure the keys and requests of `top` with 10,000 leases
  bench python [ARG...]
                      measure the Python package beside redis-py's lock
  overhead            count what metrics and tracing add to a lease in memory (needs valgrind)
";

/// What a command gives: the message of the failure, if it failed.
type Outcome = Result<(), String>;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["test", ref rest @ ..] => test::Options::parse(rest).and_then(test::run),
        [janitor::COMMAND, pid] => janitor::command(pid),
        [command, ref rest @ ..] => janitor::start(&[]).and_then(|()| other(command, rest)),
        [] => Err(USAGE.to_owned()),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{}", message.trim_end());
            ExitCode::FAILURE
        }
    }
}

fn other(command: &str, rest: &[&str]) -> Outcome {
    match command {
        "campaigns" => campaigns::command(rest),
        "dist" => dist::command(rest),
        "docs" => docs::command(rest),
        "bench" if rest == ["--baseline"] => baseline(),
        "bench" if rest == ["--migration"] => measure("moving_speed::"),
        "bench" if rest == ["--quorum"] => measure("quorum_speed::"),
        "bench" if rest == ["top"] => measure_top(),
        "bench" if rest.first() == Some(&"python") => python::bench(&rest[1..]),
        "bench" => optimised("leasehold-bench", rest),
        "overhead" => overhead::command(),
        "sim" => optimised("leasehold-sim", rest),
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(())
        }
        _ => Err(USAGE.to_owned()),
    }
}

/// Writes `dev/bench/baseline.json`.
fn baseline() -> Outcome {
    let counts = targets::Targets::of(&[])?.only(|target| target.label == "counts");
    run(counts.cargo("test").args(["counts_are_those_of_the_baseline"]).env("LEASEHOLD_WRITE_BASELINE", "1"))
}

/// Runs a measurement that shares its fixtures with the facade's tests.
fn measure(module: &str) -> Outcome {
    let cargo = cargo::Cargo::new("test").args(["--profile=bench", "-p", "leasehold", "--all-features"]);
    run(cargo.with_kubernetes_version().args(["--test", "long", module, "--", "--ignored", "--nocapture"]))
}

/// Runs the measurement that needs the CLI and its tests' terminal.
fn measure_top() -> Outcome {
    let cargo = cargo::Cargo::new("test").args(["--profile=bench", "-p", "leasehold-cli"]);
    run(cargo.args(["--test", "cli_long", "top_speed::", "--", "--ignored", "--nocapture"]))
}

fn run(cargo: cargo::Cargo) -> Outcome {
    let status = cargo.command().status().map_err(|e| format!("cargo: {e}"))?;
    if status.success() { Ok(()) } else { Err(format!("cargo failed ({status})")) }
}

/// Builds a program of the workspace for speed, and runs it.
fn optimised(package: &str, args: &[&str]) -> Outcome {
    let cargo = cargo::Cargo::new("run").args(["--profile=bench", "--quiet", "-p", package, "--"]);
    run(cargo.args(args.iter().copied()))
}
