//! What many waiters for one name cost the server: `leasehold-bench --scale`.

use std::time::{Duration, Instant};

use leasehold_core::{LeaseClient, Settings, Watchdog};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::server::Server;
use crate::beside::users_runtime;
use crate::memory::Failure;
use crate::report::{RATIO, Report, Target};

const WAITERS: usize = 1_000;
/// On stores whose connections are limited.
const CLIENTS_MAX: usize = 20;
/// Four refreshes of each queue entry.
const IDLE: Duration = Duration::from_secs(8);
/// Shorter than [`IDLE`], so that the holder depends on its renewals.
const SHORT_TTL: Duration = Duration::from_secs(6);
const GROWTH_MAX: f64 = 12.0;
const PATIENCE: Duration = Duration::from_secs(120);

/// What the server has used in some time.
#[derive(Clone, Copy)]
struct Cost {
    at: Instant,
    cpu: Duration,
    bytes: u64,
}

impl Cost {
    fn of(server: &Server) -> Result<Self, Failure> {
        Ok(Cost { bytes: server.bytes_written()?, cpu: server.cpu_time()?, at: Instant::now() })
    }

    /// Seconds, seconds of CPU time and bytes.
    fn since(self, earlier: Cost) -> [f64; 3] {
        let cpu = self.cpu.saturating_sub(earlier.cpu);
        [(self.at - earlier.at).as_secs_f64(), cpu.as_secs_f64(), (self.bytes - earlier.bytes) as f64]
    }
}

/// Measures Redis, etcd or PostgreSQL, and nothing on other stores.
///
/// # Errors
/// When the server does not start, the holder loses its lease, or a waiter fails or is not served.
pub fn measure(report: &mut Report, store: &str) -> Result<(), Failure> {
    if !matches!(store, "redis" | "etcd" | "postgres") {
        return Ok(());
    }
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    if store != "etcd" {
        let mut rates = Vec::new();
        for waiters in [10, 100] {
            // With the default TTL, no renewal of the holder is counted.
            let [start, idle, _] = queue_up(store, waiters, waiters, Settings::TTL)?;
            let [seconds, _, bytes] = idle.since(start);
            report.note(format!("{store}, {waiters} idle waiters: written"), bytes / seconds, "bytes/s");
            rates.push(bytes / seconds);
        }
        let what = format!("{store}: written by 100 idle waiters / by 10");
        report.check(what, rates[1] / rates[0], RATIO, Target::AtMost(GROWTH_MAX));
    }
    let clients = if store == "redis" { WAITERS } else { CLIENTS_MAX };
    let [start, idle, end] = queue_up(store, clients, WAITERS, SHORT_TTL)?;
    let at = format!("{store}, {WAITERS} waiters of {clients} clients");
    let [seconds, cpu, bytes] = idle.since(start);
    report.note(format!("{at}, idle: server CPU"), 100.0 * cpu / seconds, "% of a core");
    report.note(format!("{at}, idle: written"), bytes / seconds, "bytes/s");
    let [seconds, cpu, bytes] = end.since(idle);
    report.note(format!("{at}, serving all: time"), seconds, "s");
    report.note(format!("{at}, serving all: server CPU"), cpu, "s");
    report.note(format!("{at}, serving all: written"), bytes, "bytes");
    Ok(())
}

/// The server's totals when all wait, after they were idle, and when all have had the name.
fn queue_up(store: &str, clients: usize, waiters: usize, ttl: Duration) -> Result<[Cost; 3], Failure> {
    let server = Server::start(store)?;
    server.log_writes();
    users_runtime()?.block_on(async {
        let connect = async |watchdog: &Watchdog| -> Result<LeaseClient, Failure> {
            Ok(LeaseClient::with_backend(leasehold::connect(&server.url(), watchdog).await?, watchdog))
        };
        let holder = connect(&Watchdog::start()?).await?;
        let held = holder.lock("bench/scale").ttl(ttl).acquire().await?;
        // One for all waiters, which saves two threads each.
        let (watchdog, mut waiting) = (Watchdog::start()?, JoinSet::new());
        for _ in 0..clients {
            let lock = connect(&watchdog).await?.lock("bench/scale");
            for lock in vec![lock; waiters / clients] {
                waiting.spawn(async move {
                    lock.acquire().await?.complete().await.map_err(leasehold::Error::from)
                });
            }
        }
        // The store's queue has one task of each client.
        let all_queued = async {
            while holder.inspect(held.name()).await?.waiting < Some(clients as u64) {
                sleep(Duration::from_millis(50)).await;
            }
            Ok::<(), Failure>(())
        };
        timeout(PATIENCE, all_queued).await.map_err(|_| "not all clients have joined the queue")??;
        let start = Cost::of(&server)?;
        sleep(IDLE).await;
        let idle = Cost::of(&server)?;
        held.complete().await?;
        let served =
            timeout(PATIENCE, waiting.join_all()).await.map_err(|_| "not all waiters were served")?;
        served.into_iter().collect::<Result<(), _>>()?;
        Ok([start, idle, Cost::of(&server)?])
    })
}
