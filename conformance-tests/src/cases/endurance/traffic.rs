//! A distant client beside near ones that use its lock without a break.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::Lock;

use super::{FINISH_WITHIN, HOLD};
use crate::case::in_time;
use crate::endurance::site::{Site, all_held, retire};
use crate::{Bench, Failed};

const FAR: Duration = Duration::from_millis(100);
const BRIEF: Duration = Duration::from_millis(20);
const NEAR_CLIENTS: u32 = 3;
const DISTANT_CLIENTS: u32 = 2;

/// Distant readers join, stay beyond their TTL and leave, while near clients keep taking brief read locks.
pub(crate) async fn distant_readers_outlast_traffic(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| beside_traffic(site, Lock::shared).await).await
}

/// Distant clients get permits, keep them beyond their TTL and release them, while near clients keep taking the others.
pub(crate) async fn distant_permits_outlast_traffic(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        beside_traffic(site, |lock| lock.limit(NEAR_CLIENTS + DISTANT_CLIENTS)).await
    })
    .await
}

async fn beside_traffic(site: &Site, mode: fn(Lock) -> Lock) -> Result<(), Failed> {
    let (near, far) = (site.link(Duration::ZERO).await?, site.link(FAR).await?);
    let (name, grants, finished) = (site.name(), Cell::new(0_u32), Cell::new(0));
    let brief = async |_| {
        let client = near.patient_client().await?;
        while finished.get() < DISTANT_CLIENTS {
            let lease = mode(client.lock(&name)).acquire().await?;
            grants.set(grants.get() + 1);
            site.sleep(BRIEF).await;
            lease.complete().await?;
        }
        retire(&client).await;
        Ok::<_, Failed>(())
    };
    let long = async |_| {
        let client = far.patient_client().await?;
        while grants.get() < NEAR_CLIENTS {
            site.sleep(FAR).await;
        }
        let lease = mode(client.lock(&name)).acquire().await?;
        let before = grants.get();
        site.sleep(HOLD).await;
        all_held("distant holders", std::slice::from_ref(&lease))?;
        let beside = grants.get() - before;
        in_time!(
            beside >= NEAR_CLIENTS * 3,
            "expected the near clients to go on, but they got {beside} grants"
        );
        lease.complete().await?;
        finished.set(finished.get() + 1);
        retire(&client).await;
        Ok::<_, Failed>(())
    };
    let (brief, long) =
        (try_join_all((0..NEAR_CLIENTS).map(brief)), try_join_all((0..DISTANT_CLIENTS).map(long)));
    site.within("the distant clients finish", FINISH_WITHIN, async {
        tokio::try_join!(brief, long).map(drop)
    })
    .await
}
