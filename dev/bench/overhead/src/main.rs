//! `leasehold-overhead PAIRS [LISTENER...]` acquires and releases leases in memory, and prints the processor time of
//! one pair in nanoseconds. With `check` or `clock` in place of the listeners, it checks a lease or reads the clock so often.
//!
//! A package of its own, so that it can be built with metrics and tracing compiled out.

use std::error::Error;
use std::hint::black_box;
use std::time::Duration;

use leasehold_core::{
    Clock, LeaseClient, LeaseName, MemoryBackend, Settings, SystemClock, TryAcquire, Wait, Watchdog,
};
use rustix::time::{ClockId, clock_gettime};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;

/// Pairs of one round, each under another name.
const NAMES: u32 = 1024;

#[cfg(feature = "metrics")]
fn record_metrics() -> Result<(), Box<dyn Error>> {
    metrics_exporter_prometheus::PrometheusBuilder::new().install_recorder()?;
    leasehold_core::metrics::enable();
    Ok(())
}

/// The subscriber discards its events: formatting and writing them is its cost, not the library's.
fn subscribe(level: LevelFilter) -> Result<(), Box<dyn Error>> {
    Ok(tracing::subscriber::set_global_default(tracing_subscriber::registry().with(level))?)
}

fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("not negative")
}

fn repeat(what: &str, times: u32) -> Result<(), Box<dyn Error>> {
    let watchdog = Watchdog::start()?;
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let lease = runtime.block_on(client.acquire(&"n".parse()?, &Settings::new(), Wait::Forever))?;
    match what {
        "check" => (0..times).try_for_each(|_| lease.check())?,
        _ => (0..times).for_each(|_| _ = black_box(SystemClock.now())),
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let pairs: u32 =
        args.next().ok_or("usage: leasehold-overhead PAIRS [metrics|discard] [LEVEL]")?.parse()?;
    for listener in args {
        match listener.as_str() {
            #[cfg(feature = "metrics")]
            "metrics" => record_metrics()?,
            // Without a recorder all is measured, and discarded.
            #[cfg(feature = "metrics")]
            "discard" => leasehold_core::metrics::enable(),
            "check" | "clock" => return repeat(&listener, pairs),
            level => subscribe(level.parse()?)?,
        }
    }
    let watchdog = Watchdog::start()?;
    let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    let names = (0..NAMES).map(|n| LeaseName::new(format!("bench/{n}"))).collect::<Result<Vec<_>, _>>()?;
    let settings = Settings::new();
    tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
        // The fastest round is the one that other processes disturbed least.
        let mut fastest = Duration::MAX;
        for _ in 0..pairs.div_ceil(NAMES) {
            let started = thread_time();
            for name in &names {
                let TryAcquire::Granted(lease) = client.try_acquire(name, &settings).await? else {
                    return Err(format!("{name} is held").into());
                };
                lease.release().await?;
            }
            fastest = fastest.min(thread_time() - started);
        }
        println!("{}", (fastest / NAMES).as_nanos());
        Ok(())
    })
}
