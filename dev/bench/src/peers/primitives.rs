//! Semaphores and shared locks beside the plain lock: `leasehold-bench --primitives`.

use super::fleet::Fleet;
use super::queue::{self, Costs};
use super::server::Server;
use super::{Access, ROUND, compare, sixteen_clients};
use crate::memory::Failure;
use crate::report::{EACH, RATIO, Report, Target};

const LIMITS: [u32; 3] = [5, 50, 1_000];
/// The limit at which joining has a target.
const JOIN_LIMIT: u32 = 50;
const HANDOVER_REQUESTS_MAX: f64 = 12.0;
const JOIN_RATIO_MAX: f64 = 2.0;
const READERS_RATIO_MIN: f64 = 2.0;

/// Measures the rate of readers and, on a store with a server, a semaphore's requests. `quick` takes fewer samples.
///
/// # Errors
/// When the server does not start, a call fails, or a name has conflicting holders.
pub fn measure(report: &mut Report, store: &str, quick: bool) -> Result<(), Failure> {
    let has_server = {
        let server = Server::start(store)?;
        measure_readers(report, store, &server, quick)?;
        server.address().is_some()
    };
    if has_server { measure_requests(report, store, quick) } else { Ok(()) }
}

fn measure_readers(report: &mut Report, store: &str, server: &Server, quick: bool) -> Result<(), Failure> {
    let mut fleet = Fleet::new(server.url())?;
    let mut round = |is_read| {
        let read_percent = if is_read { 100 } else { 0 };
        fleet.round(sixteen_clients(Access::ReadWrite { read_percent }), ROUND)
    };
    round(true)?;
    round(false)?;
    let at = format!("{store}, 16 clients");
    compare(report, &at, ["read-only", "exclusive"], Some(READERS_RATIO_MIN), quick, round)
}

fn measure_requests(report: &mut Report, store: &str, quick: bool) -> Result<(), Failure> {
    let samples = if quick { 2 } else { 6 };
    // Counting is mostly waiting, so the limits run at once, each on its own server.
    let (plain, semaphores) = std::thread::scope(|scope| {
        let threads = LIMITS.map(|limit| scope.spawn(move || queue::costs(store, Some(limit), samples)));
        (queue::costs(store, None, samples), threads.map(|thread| thread.join()))
    });
    let plain = plain.map_err(|e| format!("plain lock: {e}"))?;
    report.note(format!("{store}, plain lock: requests per hand-over"), plain.handover, EACH);
    for (limit, costs) in LIMITS.into_iter().zip(semaphores) {
        let costs = costs.map_err(|_| "a thread panicked")?.map_err(|e| format!("limit {limit}: {e}"))?;
        let (what, most) = (
            format!("{store}, limit {limit}: requests per hand-over"),
            Target::AtMost(HANDOVER_REQUESTS_MAX),
        );
        report.check(what, costs.handover, EACH, most);
        if limit == JOIN_LIMIT {
            report_joins(report, store, &costs, &plain);
        }
    }
    Ok(())
}

fn report_joins(report: &mut Report, store: &str, semaphore: &Costs, plain: &Costs) {
    for (who, semaphore, plain) in
        [("first", semaphore.first_join, plain.first_join), ("later", semaphore.later_join, plain.later_join)]
    {
        let at = format!("{store}, requests of a {who} waiter to join");
        report.note(format!("{at}: plain lock"), plain, EACH);
        report.note(format!("{at}: limit {JOIN_LIMIT}"), semaphore, EACH);
        let most = Target::AtMost(JOIN_RATIO_MAX);
        report.check(format!("{at}: limit {JOIN_LIMIT} / plain lock"), semaphore / plain, RATIO, most);
    }
}
