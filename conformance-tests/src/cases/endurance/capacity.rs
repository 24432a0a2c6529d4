//! Many leases in one client.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold_core::{
    AcquireRequest, Attempt, Claim, Lease, LeaseClient, OwnerId, RenewAnswer, Renewal, Settings,
};

use super::{FINISH_WITHIN, HOLD};
use crate::case::{check, in_time, take};
use crate::endurance::site::{Site, all_held, retire};
use crate::endurance::turn;
use crate::{Bench, Failed};

/// How many tasks acquire at once.
const TASKS: usize = 16;
/// With more batches of renewals than this, holding the leases is a load of its own. MongoDB needs over a third of a core
/// for 78.
const LIGHT_BATCHES_MAX: usize = 50;
/// The distance at which a store that renews leases one by one cannot keep up.
const FAR: Duration = Duration::from_millis(250);
/// The largest batch whose renewal is timed.
const SAMPLE_MAX: usize = 16;
/// A message that names an overload has one of these.
const OVERLOAD_WORDS: [&str; 4] = ["leases", "renewals", "connections", "sessions"];

/// One client at a distance keeps thousands of leases beyond their TTL.
pub(crate) async fn many_leases_are_kept(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        let turn = turn::take().await?;
        let link = site.link(site.sizes.round_trip).await?;
        let client = link.patient_client().await?;
        let acquires =
            stream::iter(0..site.sizes.leases).map(async |_| client.lock(site.name()).acquire().await);
        let acquires = async { Ok(acquires.buffer_unordered(TASKS).try_collect::<Vec<_>>().await?) };
        let leases = site.within("all leases are granted", FINISH_WITHIN, acquires).await?;
        let batches = leases.len() / client.profile().batch_max.max(1);
        let _turn = turn.filter(|_| batches > LIGHT_BATCHES_MAX);
        keep(site, &client, "leases", leases).await
    })
    .await
}

/// One client at a distance keeps many read locks of one name beyond their TTL.
pub(crate) async fn many_readers_are_kept(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        let turn = turn::take().await?;
        let link = site.link(site.sizes.round_trip).await?;
        let client = link.patient_client().await?;
        let lock = client.lock(site.name()).shared();
        let acquires = stream::iter(0..site.sizes.readers).map(|_| lock.acquire());
        let acquires = async { Ok(acquires.buffer_unordered(TASKS).try_collect::<Vec<_>>().await?) };
        let readers = site.within("all readers are granted", FINISH_WITHIN, acquires).await?;
        drop(turn);
        keep(site, &client, "readers", readers).await
    })
    .await
}

/// One call at a distance gets hundreds of permits, and keeps them beyond their TTL.
pub(crate) async fn many_permits_are_kept(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        let turn = turn::take().await?;
        let link = site.link(site.sizes.round_trip).await?;
        let (client, permits) = (link.patient_client().await?, site.sizes.permits);
        let all = client.lock(site.name()).limit(permits).permits(permits).wait(HOLD).acquire().await?;
        drop(turn);
        keep(site, &client, "sets of permits", vec![all]).await
    })
    .await
}

async fn keep(site: &Site, client: &LeaseClient, what: &str, leases: Vec<Lease>) -> Result<(), Failed> {
    site.sleep(HOLD).await;
    let held = all_held(what, &leases);
    drop(leases);
    retire(client).await;
    held
}

/// A client with more leases than its store can renew loses or is refused only the excess, and is told why.
///
/// A store that keeps them all passes.
pub(crate) async fn overload_costs_only_the_excess(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        let link = site.link(Duration::ZERO).await?;
        let client = link.patient_client().await?;
        let sample = sample(site, &client).await?;
        link.set_round_trip(FAR).await?;
        let capacity = capacity(site, &client, sample).await?;

        // From nearby, because a distant store would limit the acquires instead.
        link.set_round_trip(Duration::ZERO).await?;
        let turn = turn::take().await?;
        let all = site.sizes.too_many_leases;
        let acquires = stream::iter(0..all).map(async |_| client.lock(site.name()).try_acquire().await);
        let (mut leases, mut causes) = (Vec::new(), Vec::new());
        for result in acquires.buffer_unordered(TASKS).collect::<Vec<_>>().await {
            match result {
                Ok(lease) => leases.push(lease),
                Err(refusal) => causes.push(Some(refusal.to_string())),
            }
        }
        link.set_round_trip(FAR).await?;
        drop(turn);
        // The first round of renewals has a whole TTL, so a collapse shows only in the second.
        site.sleep(HOLD + Settings::TTL / 2).await;
        let lost = leases.iter().filter(|lease| lease.check().is_err());
        causes.extend(lost.map(|lease| lease.renewal_error().map(|error| error.to_string())));
        link.set_round_trip(Duration::ZERO).await?;
        drop(leases);
        retire(&client).await;

        let (kept, least) = (all - causes.len(), capacity.min(all) / 2);
        in_time!(
            kept >= least.max(1),
            "expected at least {least} of {all} leases to stay, because the store renews {capacity} in time, but {kept} did"
        );
        let is_named = |cause: &str| OVERLOAD_WORDS.iter().any(|word| cause.contains(word));
        let unexplained: Vec<_> = causes.iter().filter(|cause| !cause.as_deref().is_some_and(is_named)).collect();
        check!(
            unexplained.is_empty(),
            "expected each refusal and each `renewal_error` to mention one of {OVERLOAD_WORDS:?}, but {} of {} do not: {:?}",
            unexplained.len(),
            causes.len(),
            unexplained[0]
        );
        Ok(())
    })
    .await
}

/// The grants of one batch, which nothing renews.
async fn sample(site: &Site, client: &LeaseClient) -> Result<Vec<Claim>, Failed> {
    let mut claims = Vec::new();
    for _ in 0..client.profile().batch_max.min(SAMPLE_MAX) {
        let request =
            AcquireRequest::new(site.name(), OwnerId::random(), Settings::TTL, site.context().now());
        let attempt = client.backend().acquire(&request).await?;
        claims
            .push(take!(attempt, Attempt::Granted(grant) => grant.claim(), "expected a grant of a new name"));
    }
    Ok(claims)
}

/// How many leases the store renews in a third of the TTL, one batch at a time: a lower bound of what it can keep.
async fn capacity(site: &Site, client: &LeaseClient, sample: Vec<Claim>) -> Result<usize, Failed> {
    let sent = site.context().now();
    let batch: Vec<_> = sample.into_iter().map(|claim| Renewal::new(claim, Settings::TTL, sent)).collect();
    let answers = client.backend().renew(&batch).await;
    let renewed = answers.iter().filter(|answer| matches!(answer, Ok(RenewAnswer::Renewed { .. }))).count();
    in_time!(renewed > 0, "expected a renewal {FAR:?} away to succeed, got {:?}", answers.first());
    let took = site.context().now().since(sent).max(FAR);
    Ok((renewed as f64 * (Settings::TTL / 3).div_duration_f64(took)) as usize)
}
