//! How the cost and fairness of a hand-over change with the number of clients that want one name.

use std::time::Duration;

use super::fleet::Fleet;
use super::server::Server;
use super::{ROUND, ROUNDS, contended, rate};
use crate::memory::Failure;
use crate::report::{EACH, RATIO, Report, Target};
use crate::stats::{median, percentile};

const CLIENTS: [usize; 4] = [1, 2, 16, 64];
/// From an equal share, in percent.
const DEVIATION_MAX: f64 = 10.0;
const REQUESTS_MAX: f64 = 8.0;
const TAIL_MAX: f64 = 1.5;
/// For each client. Its first grants open connections and prepare statements.
const WARM_UP_GRANTS: u64 = 4;

/// What the rounds with one number of clients gave.
#[derive(Default)]
struct Rounds {
    rates: Vec<f64>,
    requests: Vec<f64>,
    /// The 99th percentile of the waits, divided by their median.
    tails: Vec<f64>,
    deviations: Vec<f64>,
}

/// Measures a store alone, without a peer. `quick` has two rounds.
///
/// # Errors
/// When the server does not start, a call fails, or the name has two holders.
pub fn measure(report: &mut Report, store: &str, quick: bool) -> Result<(), Failure> {
    let server = Server::start(store)?;
    let mut all: [Rounds; 4] = Default::default();
    for _ in 0..if quick { 2 } else { ROUNDS } {
        for (clients, rounds) in CLIENTS.into_iter().zip(&mut all) {
            rounds.add(&server, clients)?;
        }
    }
    for (clients, rounds) in CLIENTS.into_iter().zip(&all) {
        let at = format!("{store}, {clients} clients");
        report.note(format!("{at}: rate"), median(&rounds.rates), "grants/s");
        if !rounds.requests.is_empty() {
            let most = Target::AtMost(REQUESTS_MAX);
            report.check(format!("{at}: requests per grant"), median(&rounds.requests), EACH, most);
        }
    }
    let [one, two, sixteen, many] = &all;
    let (what, most) = ("largest deviation from an equal share", Target::AtMost(DEVIATION_MAX));
    report.check(format!("{store}, 16 clients: {what}"), median(&sixteen.deviations), "%", most);
    let most =
        if matches!(store, "etcd" | "zk" | "postgres") { Target::AtMost(TAIL_MAX) } else { Target::None };
    report.check(format!("{store}, 16 clients: p99 wait / median"), median(&sixteen.tails), RATIO, most);
    let (few, title, least) = match store {
        "redis" | "postgres" | "etcd" => (one, "1 client", Target::AtLeast(0.8)),
        "sqlite" => (two, "2 clients", Target::AtLeast(0.7)),
        _ => (one, "1 client", Target::None),
    };
    let ratios: Vec<f64> = many.rates.iter().zip(&few.rates).map(|(many, few)| many / few).collect();
    report.check(format!("{store}, 64 clients / {title}"), median(&ratios), RATIO, least);
    Ok(())
}

impl Rounds {
    /// The clients are new, because idle ones from a larger round would cost the server time.
    fn add(&mut self, server: &Server, clients: usize) -> Result<(), Failure> {
        let (mut fleet, load) = (Fleet::new(server.url())?, contended(clients, clients));
        let mut warm_up = 0;
        while warm_up < WARM_UP_GRANTS * clients as u64 {
            warm_up += fleet.round(load, Duration::from_millis(300))?.iter().sum::<u64>();
        }
        let before = server.requests()?;
        let (grants, waits) = fleet.timed_round(load, ROUND)?;
        let total = grants.iter().sum::<u64>() as f64;
        if let Some((before, after)) = before.zip(server.requests()?) {
            // All but one are still waiting at the end, and are granted after it.
            self.requests.push((after - before) as f64 / (total + clients as f64 - 1.0));
        }
        let deviation = |count: &u64| (*count as f64 * clients as f64 / total - 1.0).abs() * 100.0;
        self.deviations.push(grants.iter().map(deviation).fold(0.0, f64::max));
        self.tails.push(percentile(&waits, 99) / median(&waits));
        self.rates.push(rate(&grants));
        Ok(())
    }
}
