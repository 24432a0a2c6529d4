//! A store whose replies are slow or uneven.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use leasehold_core::{LeaseClient, LeaseName, Settings};

use super::HOLD;
use crate::case::{check, in_time};
use crate::endurance::jittery::{self, Jittery};
use crate::endurance::site::{Site, all_held, retire};
use crate::endurance::turn;
use crate::{Bench, Failed, FailureKind, Outcome, Suite};

const SLOW: Duration = Duration::from_millis(1_500);
/// Behind jitter, an ordinary case takes longer than usual.
const JITTERED_CASE_LIMIT: Duration = Duration::from_secs(180);
/// Cases that take much of the processors' time, and to which a late reply adds nothing. Those of names and settings depend
/// on no timing. The model discards each sequence that falls behind real time, and the last case repeats for every poll.
const NOT_JITTERED: [&str; 4] = ["name/", "config/", "model/", "cancel/dropped_at_every_poll"];
const CLEAN_UP_LIMIT: Duration = Duration::from_secs(20);
/// The case of a small run: it depends on two clients' views of one expiry.
const SMALL_FILTER: &str = "renew/expired_grant_is_not_revived";

/// If every request takes 1.5 s from the first connection on, a client connects, and its holder keeps its lease.
/// A rival's wait ends at most one attempt late, and gets a name that is released during it.
pub(crate) async fn slow_store_keeps_its_holder(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        let link = site.link(SLOW).await?;
        // The delay leaves a connect little time, which another run's burst would use up.
        let turn = turn::take().await?;
        let client = link.client().await?;
        let (rival, hasty) = tokio::try_join!(link.client(), link.client())?;
        drop(turn);
        let sent = site.context().now();
        let lease = client.lock(site.name()).wait(HOLD).acquire().await?;
        let took = site.context().now().since(sent);
        check!(took >= SLOW, "expected the acquire to meet a delay of {SLOW:?}, but it took {took:?}");
        let rivals = tokio::join!(
            site.sleep(HOLD),
            wait_ends_in_time(site, rival, lease.name()),
            short_wait_sees_a_release(site, hasty, &client),
        );
        rivals.1.and(rivals.2)?;
        all_held("leases", std::slice::from_ref(&lease))?;
        lease.complete().await?;
        retire(&client).await;
        Ok(())
    })
    .await
}

async fn time_to_refusal(
    site: &Site,
    rival: &LeaseClient,
    name: &LeaseName,
    wait: Duration,
) -> Result<Duration, Failed> {
    let began = site.context().now();
    match rival.lock(name).wait(wait).acquire().await {
        Ok(_) => Err(Failed::new("expected a refusal of the held name, got a grant")),
        Err(error) if error.is_held() => Ok(site.context().now().since(began)),
        Err(error) => Err(error.into()),
    }
}

/// The deadline falls just after the first refusal. A subscription can take a login and several requests.
async fn wait_ends_in_time(site: &Site, rival: LeaseClient, name: &LeaseName) -> Result<(), Failed> {
    let refused_after = async |wait| time_to_refusal(site, &rival, name, wait).await;
    // The first attempt may prepare statements or open a session.
    let (first, second) = (refused_after(Duration::ZERO).await?, refused_after(Duration::ZERO).await?);
    let wait = second + SLOW / 2;
    let (took, bound) = (refused_after(wait).await?, wait + first.max(second) + SLOW);
    in_time!(took <= bound, "expected a wait of {wait:?} to end within {bound:?}, but it took {took:?}");
    retire(&rival).await;
    Ok(())
}

/// The wait has time for another attempt, but not for a subscription. The holder releases while the first refusal is on its way.
async fn short_wait_sees_a_release(
    site: &Site,
    rival: LeaseClient,
    holder: &LeaseClient,
) -> Result<(), Failed> {
    let name = site.name();
    // The first release may load a script.
    holder.lock(&name).wait(HOLD).acquire().await?.complete().await?;
    let held = holder.lock(&name).wait(HOLD).acquire().await?;
    // The first attempt may prepare statements or open a session.
    time_to_refusal(site, &rival, &name, Duration::ZERO).await?;
    let attempt = time_to_refusal(site, &rival, &name, Duration::ZERO).await?;
    let (began, wait) = (site.context().now(), attempt + SLOW * 6 / 5);
    let release = async {
        site.sleep(SLOW / 10).await;
        held.release_grant().await.map(|_| site.context().now().since(began))
    };
    let lock = rival.lock(&name).wait(wait);
    let (answer, freed) = tokio::join!(lock.acquire(), release);
    let freed = freed?;
    match answer {
        // A release of several round trips may leave no time for an attempt.
        Err(error) if error.is_held() => in_time!(
            freed + attempt > wait,
            "expected a wait of {wait:?} to get a name that was free after {freed:?}, got a refusal"
        ),
        answer => answer?.complete().await?,
    }
    retire(&rival).await;
    Ok(())
}

/// A renewal's timeout covers each of its requests, also if none is slow by itself. Otherwise a renewal of four requests would
/// never finish on a link that has slowed down a little.
pub(crate) async fn renewals_outlast_a_slowdown(bench: Bench) -> Result<(), Failed> {
    const ROUND_TRIP: Duration = Duration::from_millis(60);
    const TIMEOUT: Duration = Duration::from_millis(200);
    Site::run(bench, async |site| {
        let link = site.link(Duration::ZERO).await?;
        let settings = Settings::new().renew_every(Duration::from_secs(2)).attempt_timeout(TIMEOUT);
        // Two clients, because the leases of one are renewed together.
        let (writer, reader) = (link.client().await?, link.client().await?);
        let lock = |client: &LeaseClient| client.lock(site.name()).settings(settings.clone()).wait(HOLD);
        let leases = [lock(&writer).acquire().await?, lock(&reader).shared().acquire().await?];
        link.set_round_trip(ROUND_TRIP).await?;
        for (lease, before) in leases.each_ref().map(|lease| (lease, lease.valid_until())) {
            site.renewed(lease, before).await?;
        }
        for lease in leases {
            lease.complete().await?;
        }
        tokio::join!(retire(&writer), retire(&reader));
        Ok(())
    })
    .await
}

/// If a third of the replies are 80 ms late, the ordinary suite reports no safety failure.
pub(crate) async fn jitter_causes_no_safety_failure(bench: Bench) -> Result<(), Failed> {
    let (harness, factory) = (bench.store(), bench.factory()?);
    let (proxy, rule) = harness.over_tcp().ok().map(|tcp| jittery::proxy(tcp.server())).transpose()?.unzip();
    let is_small = harness.control().sizes().is_some_and(|sizes| sizes.is_small);
    let mut cases = Suite::chosen(if is_small { SMALL_FILTER } else { "" });
    cases.retain(|case| !NOT_JITTERED.iter().any(|prefix| case.name.starts_with(prefix)));
    let suite = Suite::new(move || Box::new(Jittery { inner: factory(), proxy: proxy.clone() }));
    let suite = suite.map_err(Failed::new)?.limited_to(JITTERED_CASE_LIMIT);
    let (mut rows, never) = (Vec::new(), AtomicBool::new(false));
    // This blocks the case's thread, on which nothing else runs.
    suite.run(&cases, harness.cases_at_once(), bench.stop().unwrap_or(&never), |row| rows.push(row));
    suite.clean_up(CLEAN_UP_LIMIT);
    bench.go_on()?;

    let unsafe_rows = rows.iter().filter(|row| row.failure.is_some_and(|kind| kind != FailureKind::Timing));
    let failures: Vec<_> = unsafe_rows
        .filter_map(|row| match &row.outcome {
            Outcome::Failed(why) => Some(format!("{}: {why}", row.case.name)),
            _ => None,
        })
        .collect();
    check!(
        failures.is_empty(),
        "expected no safety failure, got {}:\n{}",
        failures.len(),
        failures.join("\n")
    );
    check!(rule.is_none_or(|rule| rule.hits() > 0), "expected late replies, but none passed the proxy");
    // Timing failures are excused, but a run that consists of them has shown nothing.
    let passed = rows.iter().filter(|row| row.outcome == Outcome::Passed).count();
    let late = rows.iter().filter(|row| row.failure.is_some()).count();
    in_time!(passed > late, "expected most cases to pass, but {passed} did and {late} missed a time bound");
    Ok(())
}
