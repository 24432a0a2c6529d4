//! `cargo xtask sim`: searches for a seed that breaks a promise.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use leasehold_sim::{missing, search, simulate};

const USAGE: &str = "usage: cargo xtask sim [--seeds N] [--from SEED]   a search, 2,000 seeds without more
       cargo xtask sim --seed SEED                  one run, with its history where it breaks something";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (mut from, mut seeds, mut one) = (0, 2_000, None);
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        let Some(number) = rest.next().and_then(|number| number.parse().ok()) else {
            eprintln!("{USAGE}");
            return ExitCode::from(64);
        };
        match &**arg {
            "--from" => from = number,
            "--seeds" => seeds = number,
            "--seed" => one = Some(number),
            _ => {
                eprintln!("{USAGE}");
                return ExitCode::from(64);
            }
        }
    }
    if let Some(seed) = one {
        let outcome = simulate(seed);
        outcome.counts.iter().for_each(|(what, times)| println!("{times:>10}  {what}"));
        println!("digest {:016x}", outcome.digest);
        if let Some(violation) = outcome.violation {
            println!("seed {seed} breaks {violation}");
            return ExitCode::FAILURE;
        }
        return ExitCode::SUCCESS;
    }
    let began = Instant::now();
    let done = AtomicU64::new(0);
    let broken = AtomicU64::new(0);
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    let counts = search(from..from + seeds, threads, |outcome| {
        done.fetch_add(1, Ordering::Relaxed);
        if let Some(violation) = &outcome.violation {
            broken.fetch_add(1, Ordering::Relaxed);
            println!("seed {} breaks {violation}", outcome.seed);
        }
        outcome.violation.is_none()
    });
    counts.iter().for_each(|(what, times)| println!("{times:>10}  {what}"));
    let (done, broken) = (done.into_inner(), broken.into_inner());
    println!("{done} seeds from {from}, {broken} break a promise, {:.1} s", began.elapsed().as_secs_f64());
    let missing = missing(&counts);
    if !missing.is_empty() {
        println!("never happened: {}", missing.join(", "));
    }
    if broken == 0 && missing.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
