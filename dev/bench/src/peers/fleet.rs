//! leasehold's side of a round: clients with default settings, each with its own watchdog and connections.

use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use leasehold_core::{LeaseClient, LeaseName, Settings, Wait, Watchdog};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Runtime;

use super::{Access, Load};
use crate::beside::{names, users_runtime};
use crate::memory::Failure;

pub(super) struct Fleet {
    url: String,
    clients: Vec<LeaseClient>,
    runtime: Runtime,
}

impl Fleet {
    pub(super) fn new(url: String) -> Result<Self, Failure> {
        Ok(Fleet { url, clients: Vec::new(), runtime: users_runtime()? })
    }

    /// The grants of each task.
    pub(super) fn round(&mut self, load: Load, length: Duration) -> Result<Vec<u64>, Failure> {
        Ok(self.timed_round(load, length)?.0)
    }

    /// The grants of each task, and the wait for each grant in seconds.
    pub(super) fn timed_round(
        &mut self,
        load: Load,
        length: Duration,
    ) -> Result<(Vec<u64>, Vec<f64>), Failure> {
        self.runtime.block_on(async {
            while self.clients.len() < load.clients {
                let watchdog = Watchdog::start()?;
                self.clients.push(LeaseClient::with_backend(
                    leasehold::connect(&self.url, &watchdog).await?,
                    &watchdog,
                ));
            }
            // One load must not inherit what another has left in the store.
            let prefix = match load.access {
                Access::Lease => "peers".to_owned(),
                Access::ReadWrite { read_percent } => format!("reads-{read_percent}"),
                Access::Permit { limit } => format!("limit-{limit}"),
            };
            let names: Vec<_> =
                names(&prefix, load.names)?.into_iter().map(|name| (name, Arc::default())).collect();
            let from = Instant::now() + load.lead_in;
            let start = |task: usize| {
                let (client, (name, taken)) = (&self.clients[task % load.clients], &names[task % load.names]);
                tokio::spawn(work(client.clone(), name.clone(), Arc::clone(taken), load, from..from + length))
            };
            let waits = futures_util::future::try_join_all((0..load.tasks).map(start)).await?;
            let waits = waits.into_iter().collect::<Result<Vec<_>, Failure>>()?;
            Ok((waits.iter().map(|of_task| of_task.len() as u64).collect(), waits.concat()))
        })
    }
}

/// Returns the wait for each grant within `counted`. `taken` detects overlaps: a reader or a permit adds one, and a writer the whole capacity.
async fn work(
    client: LeaseClient,
    name: LeaseName,
    taken: Arc<AtomicUsize>,
    Load { tasks, hold, access, .. }: Load,
    counted: Range<Instant>,
) -> Result<Vec<f64>, Failure> {
    let (timer, settings, mut waits) = (hold_timer()?, Settings::new(), Vec::new());
    let capacity = if let Access::Permit { limit } = access { limit as usize } else { tasks };
    while let Some(asked) = Some(Instant::now()).filter(|now| *now < counted.end) {
        let (lease, weight) = match access {
            Access::Lease => (client.acquire(&name, &settings, Wait::Forever).await?, capacity),
            Access::ReadWrite { read_percent } if fastrand::u32(..100) < read_percent => {
                (client.lock(name.as_str()).shared().acquire().await?, 1)
            }
            Access::ReadWrite { .. } => (client.lock(name.as_str()).acquire().await?, capacity),
            Access::Permit { limit } => (client.lock(name.as_str()).limit(limit).acquire().await?, 1),
        };
        if taken.fetch_add(weight, Ordering::SeqCst) + weight > capacity {
            return Err(format!("{name} has conflicting holders").into());
        }
        let granted = Some(Instant::now()).filter(|now| counted.contains(now));
        waits.extend(granted.map(|now| (now - asked).as_secs_f64()));
        if !hold.is_zero() {
            let once = Itimerspec { it_interval: Timespec::default(), it_value: hold.try_into()? };
            timerfd_settime(&timer, TimerfdTimerFlags::empty(), &once)?;
            timer.async_io(Interest::READABLE, |fd| Ok(rustix::io::read(fd, &mut [0; 8])?)).await?;
        }
        taken.fetch_sub(weight, Ordering::SeqCst);
        lease.release().await?;
    }
    Ok(waits)
}

/// Tokio's timer would double a hold of one millisecond.
#[allow(deprecated, reason = "the replacement is unsafe, and an OwnedFd never swaps its descriptor")]
fn hold_timer() -> std::io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(
        timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK)?,
        Interest::READABLE,
    )
}
