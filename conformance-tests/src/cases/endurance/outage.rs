//! Ten seconds in which the store grants and renews nothing.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::{Lease, LeaseClient, Settings};

use super::{FINISH_WITHIN, give_way, take_a_turn};
use crate::case::check;
use crate::endurance::site::{Link, Site, retire};
use crate::endurance::{Condition, OUTAGE, turn};
use crate::{Bench, Failed};

const STANDBYS: usize = 3;
/// From the grant to the outage, which then covers the first renewal.
const LEAD: Duration = Duration::from_secs(Settings::TTL.as_secs() / 6);

/// A holder and its standbys outlast ten seconds of denials, and the holder keeps its connections.
pub(crate) async fn denials_end_nobody(bench: Bench) -> Result<(), Failed> {
    outlast(bench, Condition::Denial).await
}

/// A holder and its standbys outlast ten seconds of throttling, keep their connections, and honour `Retry-After`.
pub(crate) async fn throttling_ends_nobody(bench: Bench) -> Result<(), Failed> {
    outlast(bench, Condition::Throttling).await
}

/// A holder and its standbys outlast ten seconds of blocked writes, and the holder keeps its connections.
pub(crate) async fn blocked_writes_end_nobody(bench: Bench) -> Result<(), Failed> {
    outlast(bench, Condition::BlockedWrites).await
}

/// A holder and its standbys outlast a server that is down for ten seconds and keeps its data.
pub(crate) async fn restart_ends_nobody(bench: Bench) -> Result<(), Failed> {
    outlast(bench, Condition::Restart).await
}

async fn outlast(bench: Bench, condition: Condition) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        // Beside another run's burst, a server's start can add ten seconds to the outage, and the answer to a blocked write
        // can come after the client's timeout.
        let needs_quiet = matches!(condition, Condition::Restart | Condition::BlockedWrites);
        let _turn = if needs_quiet { turn::take().await? } else { None };
        // The holder has a link of its own, because a waiter may close a connection to leave room.
        let (own, others) = (site.link(Duration::ZERO).await?, site.link(Duration::ZERO).await?);
        let (holder, witness) = (own.client().await?, others.client().await?);
        let standbys = try_join_all((0..STANDBYS).map(|_| others.client())).await?;
        let (name, is_taken) = (site.name(), AtomicBool::new(true));
        let lease = holder.lock(&name).try_acquire().await?;
        let waiting = try_join_all(standbys.iter().map(|standby| take_a_turn(standby, &name, &is_taken)));
        let holding = async {
            disturb(site, condition, &own, &witness, &lease).await?;
            give_way(lease, &is_taken).await
        };
        // Not `try_join`: the condition must end even if a standby fails, or it would fail the next case too.
        let (served, held) =
            tokio::join!(site.within("all standbys are served", FINISH_WITHIN, waiting), holding);
        held?;
        served?;
        for client in standbys.iter().chain([&holder, &witness]) {
            retire(client).await;
        }
        Ok(())
    })
    .await
}

/// Brings the condition about, ends it, and waits for the holder's next renewal.
async fn disturb(
    site: &Site,
    condition: Condition,
    own: &Link<'_>,
    witness: &LeaseClient,
    lease: &Lease,
) -> Result<(), Failed> {
    site.sleep(LEAD).await;
    let (ended_before, began) = (own.ended_connections(), site.context().now());
    site.hook(async move |control| control.begin(condition).await).await?;
    let lock = witness.lock(site.name());
    let context = site.context();
    let (tried, ()) = tokio::join!(context.timeout(OUTAGE / 2, lock.try_acquire()), site.sleep(OUTAGE));
    let deadline = lease.valid_until();
    let seen = site.hook(async move |control| control.end(condition).await).await?;
    let lasted = context.now().since(began);
    check!(
        !matches!(tried, Some(Ok(_))),
        "expected the harness's {condition:?} to prevent an acquire, but it was granted"
    );
    let renewed = site.renewed(lease, deadline).await;
    renewed.map_err(|failed| failed.noting(&format!("the outage lasted {lasted:.1?}")))?;
    let dropped = own.ended_connections().saturating_sub(ended_before) + seen.dropped_connections;
    check!(
        dropped == 0 || condition == Condition::Restart,
        "expected healthy connections to be kept, but {dropped} were closed"
    );
    check!(
        seen.early_requests == 0,
        "expected clients to wait as long as they were told, but {} requests came earlier",
        seen.early_requests
    );
    Ok(())
}
