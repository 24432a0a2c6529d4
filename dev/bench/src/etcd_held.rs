//! What holding many leases on etcd costs the client: `leasehold-bench etcd-held [COUNT...]`.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold_core::{Lease, LeaseClient, Settings, Wait, Watchdog};
use leasehold_etcd::{Endpoint, EtcdBackend, EtcdConfig};
use leasehold_testkit::etcd::EtcdServer;
use rustix::time::{ClockId, clock_gettime};

use crate::beside::{names, users_runtime};
use crate::memory::Failure;
use crate::report::{Report, Target};

/// The sizes that the targets are stated for.
pub const COUNTS: [usize; 2] = [10_000, 100_000];
/// The default ttl. CPU time is measured over one ttl, which is three renewal periods.
const TTL: Duration = Duration::from_secs(30);
/// Of one core.
const PERCENT_MAX: f64 = 15.0;
/// How much more a lease may cost at the largest size than at the smallest.
const GROWTH_MAX: f64 = 1.5;

/// Holds each number of leases on a fresh server, and reports the CPU share of this process and the losses.
///
/// # Errors
/// When the server does not start, or a lease is not granted.
pub fn measure(report: &mut Report, counts: &[usize]) -> Result<(), Failure> {
    let mut per_lease = Vec::new();
    for &count in counts {
        let (percent, lost) = users_runtime()?.block_on(hold(count))?;
        report.check(
            format!("etcd, {count} held: client CPU"),
            percent,
            "% of a core",
            Target::AtMost(PERCENT_MAX),
        );
        report.check(format!("etcd, {count} held: lost"), lost as f64, "leases", Target::AtMost(0.0));
        per_lease.push(percent / count as f64);
    }
    if let ([small, .., large], [first, .., last]) = (counts, &per_lease[..]) {
        let what = format!("etcd: CPU per lease among {large} over {small}");
        report.check(what, last / first, "ratio", Target::AtMost(GROWTH_MAX));
    }
    Ok(())
}

async fn hold(count: usize) -> Result<(f64, usize), Failure> {
    let server = EtcdServer::plain()?;
    let watchdog = Watchdog::start()?;
    let endpoint = Endpoint { host: server.addr().ip().to_string(), port: server.addr().port() };
    let backend = EtcdBackend::connect(EtcdConfig::new([endpoint]), watchdog.context()).await?;
    let (client, settings) = (LeaseClient::new(backend, &watchdog), Settings::new().ttl(TTL));
    let acquire = async |name| client.acquire(&name, &settings, Wait::AtMost(TTL)).await;
    let leases: Vec<Lease> =
        stream::iter(names("held", count)?).map(acquire).buffer_unordered(64).try_collect().await?;

    let (cpu, started) = (process_cpu()?, Instant::now());
    tokio::time::sleep(TTL).await;
    let percent = 100.0 * (process_cpu()? - cpu).as_secs_f64() / started.elapsed().as_secs_f64();
    let lost = leases.iter().filter(|lease| lease.check().is_err()).count();

    // So that no cleanup of these runs into the next measurement.
    stream::iter(leases).for_each_concurrent(64, async |lease| drop(lease.release().await)).await;
    client.shutdown(TTL).await;
    Ok((percent, lost))
}

fn process_cpu() -> Result<Duration, Failure> {
    Ok(clock_gettime(ClockId::ProcessCPUTime).try_into()?)
}
