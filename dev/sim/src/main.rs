//! `cargo xtask sim`: searches for a seed that breaks a promise.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use leasehold_sim::{Counts, Scenario, search};

const USAGE: &str = "usage: cargo xtask sim [OPTION...]
  --scenario NAME,...         only leases, waiting, records, waiting-records, replicated, waiting-replicated, standby, failover,
                              crowd or recovery (default: all)
  --seeds N                   search N seeds (default: 2000, 300 of records and replicated, 600 of waiting-records and
                              waiting-replicated, 200 of standby, 30 of crowd)
  --from SEED                 start the search at this seed (default: 0)
  --seconds N                 start no further seed after N seconds
  --jobs N                    use N threads (default: one per core)
  --keep-going                continue after a violation, and print one line for each
  --histories DIR             write the history of each violation to a file in DIR
  --seed SEED                 run one seed, and print its history on a violation";

struct Options {
    scenarios: Vec<Scenario>,
    from: u64,
    seeds: Option<u64>,
    time_limit: Duration,
    jobs: usize,
    keeps_going: bool,
    histories: Option<PathBuf>,
    one: Option<u64>,
}

impl Options {
    fn parse(mut args: impl Iterator<Item = String>) -> Option<Self> {
        let mut options = Options {
            scenarios: Scenario::ALL.to_vec(),
            from: 0,
            seeds: None,
            time_limit: Duration::MAX,
            jobs: std::thread::available_parallelism().map_or(2, usize::from),
            keeps_going: false,
            histories: None,
            one: None,
        };
        while let Some(arg) = args.next() {
            match &*arg {
                "--scenario" => {
                    let named = |name: &str| Scenario::ALL.into_iter().find(|known| known.name() == name);
                    options.scenarios = args.next()?.split(',').map(named).collect::<Option<_>>()?;
                }
                "--from" => options.from = args.next()?.parse().ok()?,
                "--seeds" => options.seeds = Some(args.next()?.parse().ok()?),
                "--seconds" => options.time_limit = Duration::from_secs(args.next()?.parse().ok()?),
                "--jobs" => options.jobs = args.next()?.parse().ok().filter(|jobs| *jobs > 0)?,
                "--keep-going" => options.keeps_going = true,
                "--histories" => options.histories = Some(args.next()?.into()),
                "--seed" => options.one = Some(args.next()?.parse().ok()?),
                _ => return None,
            }
        }
        Some(options)
    }
}

fn main() -> ExitCode {
    let Some(options) = Options::parse(std::env::args().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(64);
    };
    let mut passed = true;
    for &scenario in &options.scenarios {
        println!("scenario {}", scenario.name());
        passed &= match options.one {
            Some(seed) => run_one(scenario, seed),
            None => run_search(scenario, &options),
        };
    }
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn print(counts: &Counts) {
    counts.iter().for_each(|(what, times)| println!("{times:>10}  {what}"));
}

fn run_one(scenario: Scenario, seed: u64) -> bool {
    let outcome = scenario.simulate(seed);
    print(&outcome.counts);
    println!("digest {:016x}", outcome.digest);
    outcome.violation.inspect(|violation| println!("seed {seed} breaks {violation}")).is_none()
}

fn run_search(scenario: Scenario, options: &Options) -> bool {
    let Options { from, seeds, time_limit, jobs, keeps_going, .. } = *options;
    let seeds = seeds.unwrap_or(match scenario {
        Scenario::Leases | Scenario::Waiting | Scenario::Failover | Scenario::Recovery => 2_000,
        // Waiters poll, so a run takes several times as long.
        Scenario::Records | Scenario::Replicated => 300,
        // Only one run in a hundred compares the order of two permits.
        Scenario::WaitingRecords | Scenario::WaitingReplicated => 600,
        Scenario::Standby => 200,
        Scenario::Crowd => 30,
    });
    let (began, done, broken) = (Instant::now(), AtomicU64::new(0), AtomicU64::new(0));
    let counts = search(scenario, from..from.saturating_add(seeds), jobs, |outcome| {
        done.fetch_add(1, Ordering::Relaxed);
        let has_time = began.elapsed() < time_limit;
        let Some(violation) = &outcome.violation else { return has_time };
        broken.fetch_add(1, Ordering::Relaxed);
        if let Some(folder) = &options.histories {
            let file = folder.join(format!("{}-{}.txt", scenario.name(), outcome.seed));
            if let Err(error) = std::fs::write(&file, violation) {
                eprintln!("cannot write {}: {error}", file.display());
            }
        }
        let shown = if keeps_going { violation.lines().next().unwrap_or_default() } else { violation };
        println!("seed {} breaks {shown}", outcome.seed);
        keeps_going && has_time
    });
    print(&counts);
    let (done, broken) = (done.into_inner(), broken.into_inner());
    println!("{done} seeds from {from}, {broken} break a promise, {:.1} s", began.elapsed().as_secs_f64());
    let missing = scenario.missing(&counts);
    if !missing.is_empty() {
        println!("never happened: {}", missing.join(", "));
    }
    broken == 0 && missing.is_empty()
}
