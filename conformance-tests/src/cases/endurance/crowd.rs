//! Many clients on a server with a connection limit.

use std::cell::Cell;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::{Lease, LeaseClient};
use tokio::sync::{Barrier, watch};

use super::{FINISH_WITHIN, HOLD, give_way, take_a_turn};
use crate::endurance::site::{Link, Site, all_held, retire};
use crate::endurance::turn;
use crate::{Bench, Failed};

/// Between the starts of two clients. Two hundred arrive before a holder's first renewal.
const STAGGER: Duration = Duration::from_millis(40);
/// At this distance the calls of readers overlap, so that each client fills its pool.
const READERS_ROUND_TRIP: Duration = Duration::from_millis(70);
/// How often the application logs in, a second apart.
const LOGINS: u32 = 5;

/// Hundreds of waiting clients cost no holder its lease, leave connections for others, and are all served.
pub(crate) async fn waiting_clients_leave_room(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        let _turn = turn::take().await?;
        let link = site.link(Duration::ZERO).await?;
        let holder = link.client().await?;
        let count = site.sizes.waiting_clients.div_ceil(site.sizes.waiters_per_name.max(1));
        let names: Vec<_> = (0..count).map(|_| (site.name(), AtomicBool::new(true))).collect();
        let mut leases = Vec::new();
        for (name, _) in &names {
            leases.push(holder.lock(name).try_acquire().await?);
        }
        let bystander = holder.lock(site.name()).try_acquire().await?;
        let (arrived, connected) = (Barrier::new(site.sizes.waiting_clients + 1), Cell::new(0));
        let waiter = async |nth: usize| {
            let (name, is_taken) = &names[nth % count];
            let client = arrive(site, &link, nth).await?;
            connected.set(connected.get() + 1);
            let ((), ()) = tokio::try_join!(take_a_turn(&client, name, is_taken), async {
                arrived.wait().await;
                Ok(())
            })?;
            retire(&client).await;
            Ok::<_, Failed>(())
        };
        let holding = async {
            if site.context().timeout(HOLD * 2, arrived.wait()).await.is_none() {
                let (connected, refusal) = (connected.get(), site.refusal.take().unwrap_or_default());
                return Err(Failed::timing(format!("only {connected} waiters connected in time: {refusal}")));
            }
            has_room(site, &link, &leases).await?;
            for (lease, (_, is_taken)) in leases.into_iter().zip(&names) {
                give_way(lease, is_taken).await?;
            }
            Ok::<_, Failed>(())
        };
        let all =
            async { tokio::try_join!(try_join_all((0..site.sizes.waiting_clients).map(waiter)), holding) };
        site.within("all waiters are served", FINISH_WITHIN, all).await?;
        leave(&holder, bystander).await
    })
    .await
}

/// Dozens of distant clients that read one name all keep their locks, and leave connections for others.
pub(crate) async fn reading_clients_leave_room(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        let link = site.link(READERS_ROUND_TRIP).await?;
        let (holder, name) = (link.client().await?, site.name());
        let bystander = holder.lock(site.name()).try_acquire().await?;
        let (arrived, may_leave) = (Barrier::new(site.sizes.reading_clients + 1), watch::Sender::new(false));
        let reader = async |nth| {
            let client = arrive(site, &link, nth).await?;
            let lease = client.lock(&name).shared().acquire().await?;
            arrived.wait().await;
            may_leave.subscribe().wait_for(|may| *may).await?;
            leave(&client, lease).await
        };
        let holding = async {
            arrived.wait().await;
            let room = has_room(site, &link, std::slice::from_ref(&bystander));
            let (room, ()) = tokio::join!(room, site.sleep(HOLD));
            may_leave.send_replace(true);
            room
        };
        let all =
            async { tokio::try_join!(try_join_all((0..site.sizes.reading_clients).map(reader)), holding) };
        site.within("all readers finish", FINISH_WITHIN, all).await?;
        leave(&holder, bystander).await
    })
    .await
}

async fn arrive(site: &Site, link: &Link<'_>, nth: usize) -> Result<LeaseClient, Failed> {
    site.sleep(STAGGER * nth as u32).await;
    link.patient_client().await
}

async fn leave(client: &LeaseClient, lease: Lease) -> Result<(), Failed> {
    all_held("holders", std::slice::from_ref(&lease))?;
    lease.complete().await?;
    retire(client).await;
    Ok(())
}

/// While the crowd is there, the application logs in, a new client gets another name, and the holders renew.
async fn has_room(site: &Site, link: &Link<'_>, leases: &[Lease]) -> Result<(), Failed> {
    let deadlines: Vec<_> = leases.iter().map(Lease::valid_until).collect();
    for _ in 0..LOGINS {
        site.sleep(Duration::from_secs(1)).await;
        site.hook(async |control| {
            control.log_in().await.map_err(|why| format!("expected the application to log in, got: {why}"))
        })
        .await?;
        let newcomer = link.client().await?;
        leave(&newcomer, newcomer.lock(site.name()).try_acquire().await?).await?;
    }
    for (lease, before) in leases.iter().zip(deadlines) {
        site.renewed(lease, before).await?;
    }
    Ok(())
}
