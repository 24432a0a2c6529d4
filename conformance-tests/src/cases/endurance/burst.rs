//! Thousands of tasks of one client that want the same name at once.

use std::cell::Cell;
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::try_join3;
use futures_util::stream::FuturesUnordered;
use leasehold_core::{Lease, LeaseClient, Lock};

use super::FINISH_WITHIN;
use crate::case::in_time;
use crate::endurance::site::{Site, retire};
use crate::endurance::turn;
use crate::{Bench, Failed, Faulty};

const WORK: Duration = Duration::from_millis(5);
const LIMIT: u32 = 8;
/// How long the burst waits behind the first holder.
const BLOCKED_FOR: Duration = Duration::from_secs(3);
const OTHER_NAME_EVERY: Duration = Duration::from_millis(500);
/// An emulated mode takes up to half as many calls for a task that has to wait.
const CALLS_PER_TASK_MAX: u64 = 60;

/// A burst of readers in one client is served with a linear number of calls, while other names keep working.
pub(crate) async fn burst_of_readers_is_served(bench: Bench) -> Result<(), Failed> {
    bursts(bench, Lock::shared, |writer| writer).await
}

/// A burst of callers for permits in one client is served with a linear number of calls, while other names keep working.
pub(crate) async fn burst_of_permits_is_served(bench: Bench) -> Result<(), Failed> {
    bursts(bench, |lock| lock.limit(LIMIT), |lock| lock.limit(LIMIT).permits(LIMIT)).await
}

/// A tenth of the tasks on a free name and then behind a `blocker`, and all of them behind one.
async fn bursts(bench: Bench, task: fn(Lock) -> Lock, blocker: fn(Lock) -> Lock) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        let _turn = turn::take().await?;
        let link =
            site.link(if site.sizes.is_small { site.sizes.round_trip } else { Duration::ZERO }).await?;
        let (other, (client, calls)) = (link.patient_client().await?, link.counting_client().await?);
        let all = site.sizes.burst;
        for (tasks, is_blocked) in [(all / 10, false), (all / 10, true), (all, true)] {
            let name = site.name();
            let first = if is_blocked { Some(blocker(other.lock(&name)).acquire().await?) } else { None };
            serve(site, (&client, &calls), &task(client.lock(&name)), tasks, first).await?;
        }
        retire(&client).await;
        retire(&other).await;
        Ok(())
    })
    .await
}

async fn serve(
    site: &Site,
    (client, calls): (&LeaseClient, &Faulty),
    lock: &Lock,
    tasks: usize,
    first: Option<Lease>,
) -> Result<(), Failed> {
    let (served, before) = (Cell::new(0), calls.begun());
    let task = async |_| {
        let lease = lock.acquire().await?;
        site.sleep(WORK).await;
        lease.complete().await?;
        served.set(served.get() + 1);
        Ok::<_, Failed>(())
    };
    let burst = (0..tasks).map(task).collect::<FuturesUnordered<_>>().try_collect::<()>();
    let unblock = async {
        let Some(first) = first else { return Ok(()) };
        site.sleep(BLOCKED_FOR).await;
        Ok(first.complete().await?)
    };
    let other_name = async {
        let other = client.lock(site.name());
        while served.get() < tasks {
            other.try_acquire().await?.complete().await?;
            site.sleep(OTHER_NAME_EVERY).await;
        }
        Ok(())
    };
    let what = format!("{tasks} tasks are served");
    site.within(&what, FINISH_WITHIN * 2, try_join3(burst, unblock, other_name)).await?;
    let (made, most) = (calls.begun() - before, tasks as u64 * CALLS_PER_TASK_MAX);
    in_time!(made <= most, "expected at most {most} calls for {tasks} tasks, got {made}");
    Ok(())
}
