//! `cargo xtask overhead`: what metrics and tracing add to an acquire and a release in memory.
//!
//! One per cent is below the noise of a timer on most machines, so the verdict goes by instructions, which Valgrind counts.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cargo::{Cargo, root};
use crate::{Outcome, table};

const PACKAGE: &str = "leasehold-overhead";
/// Counted as the difference between a run of twice as many and a run of so many, which leaves the start out.
const PAIRS: u32 = 10 * 1024;
/// Instructions of `Lease::check` beside reading the clock: a load, two compares, and the calls around them.
const CHECK_MAX: f64 = 80.0;
/// Who listens, the arguments for that, and the target in per cent.
const CASES: &[(&str, &[&str], f64)] = &[
    ("nobody", &[], 1.0),
    ("a subscriber at WARN", &["warn"], 5.0),
    ("a subscriber at INFO", &["info"], 5.0),
    ("a recorder that discards", &["discard"], 5.0),
    ("a Prometheus recorder", &["metrics"], 5.0),
    ("both, at INFO", &["metrics", "info"], 5.0),
];

/// Prints the table.
///
/// # Errors
/// What could not be measured, or which targets are missed.
pub(crate) fn command() -> Outcome {
    let (base, nanos) =
        measure(&build(&["--no-default-features", "--features", "tracing/max_level_off"])?, &[])?;
    let mut rows = vec![
        ["who listens", "ns", "instructions", "more", "target"].map(str::to_owned).to_vec(),
        vec!["(compiled out)".to_owned(), nanos, format!("{base:.0}"), String::new(), String::new()],
    ];
    let program = build(&[])?;
    let mut missed = Vec::new();
    for &(who, args, target) in CASES {
        let (count, nanos) = measure(&program, args)?;
        let more = (count / base - 1.0) * 100.0;
        rows.push(vec![
            who.to_owned(),
            nanos,
            format!("{count:.0}"),
            format!("{more:.1} %"),
            format!("< {target} %"),
        ]);
        if more >= target {
            missed.push(who);
        }
    }
    println!("{}", table::format(&rows));
    let (check, clock) = (measure(&program, &["check"])?.0, measure(&program, &["clock"])?.0);
    println!("Lease::check: {check:.0} instructions, {clock:.0} of them for reading the clock");
    if check - clock > CHECK_MAX {
        missed.push("Lease::check");
    }
    if missed.is_empty() { Ok(()) } else { Err(format!("targets missed: {}", missed.join("; "))) }
}

fn build(features: &[&str]) -> Result<PathBuf, String> {
    let cargo =
        Cargo::new("build").args(["--profile=bench", "--target-dir", "target/overhead", "-p", PACKAGE]);
    // Else rustix asks the kernel for the vDSO, which Valgrind has unmapped.
    let cargo = cargo.args(["--features", "rustix/use-libc-auxv"]);
    cargo.args(features.iter().copied()).output()?;
    Ok(root().join("target/overhead/release").join(PACKAGE))
}

/// Instructions and nanoseconds of one pair.
fn measure(program: &Path, args: &[&str]) -> Result<(f64, String), String> {
    let count = instructions(program, 2 * PAIRS, args)? - instructions(program, PAIRS, args)?;
    let timed = Command::new(program).arg((30 * PAIRS).to_string()).args(args).output();
    let nanos = timed.map_err(|e| format!("{PACKAGE}: {e}"))?.stdout;
    Ok((count / f64::from(PAIRS), String::from_utf8_lossy(&nanos).trim().to_owned()))
}

fn instructions(program: &Path, pairs: u32, args: &[&str]) -> Result<f64, String> {
    let mut valgrind = Command::new("valgrind");
    valgrind
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg(program)
        .arg(pairs.to_string())
        .args(args);
    let output = valgrind.output().map_err(|e| format!("valgrind: {e} (apt-get install valgrind)"))?;
    let log = String::from_utf8_lossy(&output.stderr);
    let count = log.lines().find_map(|line| line.split_once("Collected : ")?.1.parse().ok());
    count.filter(|_| output.status.success()).ok_or_else(|| format!("no instructions were counted:\n{log}"))
}
