//! A server that stops in the middle of its grants.

use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::{Lease, LeaseClient};
use tokio::sync::watch;

use crate::endurance::site::{Site, retire};
use crate::endurance::{Condition, turn};
use crate::{Bench, Failed};

/// With several writes under way, one is usually waiting for the disk.
const TASKS: usize = 8;
/// Bounds the load if a server is slow to stop.
const GRANTS_MAX: usize = 200;

/// After how many grants the server stops, and after how many the tasks start no further acquire.
fn counts(site: &Site) -> (usize, usize) {
    let most = GRANTS_MAX.min(site.sizes.leases.saturating_sub(TASKS)).max(1);
    (most.div_ceil(5), most)
}

/// A store that declares durability keeps every grant that it has acknowledged, also those just before its server stops.
pub(crate) async fn restart_loses_no_recent_grant(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        let turn = turn::take().await?;
        let link = site.link(Duration::ZERO).await?;
        let (client, grants) = (link.patient_client().await?, watch::Sender::new(0));
        let (before, most) = counts(site);
        let restart = async {
            grants.subscribe().wait_for(|grants| *grants >= before).await?;
            site.hook(async |control| control.begin(Condition::Restart).await).await?;
            grants.send_replace(most);
            site.hook(async |control| control.end(Condition::Restart).await).await
        };
        let acquires =
            try_join_all((0..TASKS.min(most)).map(|_| acquire_until_the_stop(site, &client, &grants)));
        let (leases, _) = tokio::try_join!(acquires, restart)?;
        drop(turn);

        let leases: Vec<_> = leases.into_iter().flatten().map(|lease| (lease.valid_until(), lease)).collect();
        for (deadline, lease) in &leases {
            site.renewed(lease, *deadline).await?;
        }
        drop(leases);
        retire(&client).await;
        Ok(())
    })
    .await
}

async fn acquire_until_the_stop(
    site: &Site,
    client: &LeaseClient,
    grants: &watch::Sender<usize>,
) -> Result<Vec<Lease>, Failed> {
    let (before, most) = counts(site);
    let (mut leases, mut count) = (Vec::new(), grants.subscribe());
    loop {
        // `acquire` retries, so a store that throttles these tasks does not fail the case.
        let lock = client.lock(site.name());
        let result = tokio::select! {
            biased;
            _ = count.wait_for(|grants| *grants >= most) => break,
            result = lock.acquire() => result,
        };
        match result {
            Ok(lease) => leases.push(lease),
            Err(_) if *grants.borrow() >= before => break,
            Err(error) => return Err(error.into()),
        }
        grants.send_modify(|grants| *grants += 1);
    }
    Ok(leases)
}
