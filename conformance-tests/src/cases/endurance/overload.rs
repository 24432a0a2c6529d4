//! More acquires than a slow store can answer.

use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold_core::{Effect, Error, LeaseClient, LeaseName};

use super::FINISH_WITHIN;
use crate::case::{check, in_time};
use crate::endurance::site::{Site, all_held, retire};
use crate::endurance::turn;
use crate::{Bench, Failed};

const SLOW: Duration = Duration::from_millis(250);
const SLOW_FOR: Duration = Duration::from_secs(45);
/// Acquires a second: three times what the largest default pool carries at that distance, and the pool of a small run.
const RATE: u32 = 50;
const SMALL_RATE: u32 = 10;
const HELD_MAX: usize = 100;
/// For the round trips of an attempt that has got a connection, including its login.
const OWN_REQUESTS: Duration = SLOW.saturating_mul(12);
const RECOVERY: Duration = Duration::from_secs(5);
/// How many tasks prepare and check the names.
const TASKS: usize = 4;

/// If acquires arrive faster than the store answers, each ends in time, no lease is lost, and no grant is left behind.
pub(crate) async fn excess_acquires_end_in_time(bench: Bench) -> Result<(), Failed> {
    Site::run(bench, async |site| {
        let link = site.link(Duration::ZERO).await?;
        let client = link.patient_client().await?;
        // Renewing these leases one by one leaves no time for a server that another run's burst slows down further.
        let _turn = if client.profile().batch_max == 1 { turn::take().await? } else { None };
        let held = stream::iter(0..HELD_MAX.min(site.sizes.leases / 2))
            .map(async |_| client.lock(site.name()).acquire().await);
        let held = async { Ok(held.buffer_unordered(TASKS).try_collect::<Vec<_>>().await?) };
        let held = site.within("all leases are granted", FINISH_WITHIN, held).await?;

        let rate = if site.sizes.is_small { SMALL_RATE } else { RATE };
        let names: Vec<_> = (0..u64::from(rate) * SLOW_FOR.as_secs()).map(|_| site.name()).collect();
        link.set_round_trip(SLOW).await?;
        let calls = try_join_all(names.iter().zip(0u32..).map(async |(name, at)| {
            site.sleep(Duration::from_secs(1) * at / rate).await;
            is_granted(site, &client, name, Duration::from_secs((at % 2).into())).await
        }));
        let recovery = async {
            site.sleep(SLOW_FOR).await;
            link.set_round_trip(Duration::ZERO).await?;
            site.sleep(RECOVERY).await;
            let cycle = async { Ok(client.lock(site.name()).try_acquire().await?.complete().await?) };
            site.within("a lock after the overload", Duration::from_secs(1), cycle).await
        };
        let (grants, ()) = tokio::try_join!(calls, recovery)?;

        // The queue was full during the middle third.
        let third = grants.len() / 3;
        let granted = grants[third..third * 2].iter().filter(|is_granted| **is_granted).count();
        in_time!(granted >= 15, "expected a grant a second during the overload, got {granted} in 15 s");
        all_held("leases", &held)?;
        // The latest first, before a grant that was left behind expires.
        let mut seen = stream::iter(names.iter().rev()).map(|name| client.inspect(name)).buffered(TASKS);
        while let Some(seen) = seen.try_next().await? {
            in_time!(seen.holder().is_none(), "expected no grant to be left behind, got {seen:?}");
        }
        drop(held);
        retire(&client).await;
        Ok(())
    })
    .await
}

/// Acquires a free name, and drops its lease.
async fn is_granted(
    site: &Site,
    client: &LeaseClient,
    name: &LeaseName,
    wait: Duration,
) -> Result<bool, Failed> {
    let (lock, bound) = (client.lock(name).wait(wait), wait + LeaseClient::OPERATION_TIMEOUT + OWN_REQUESTS);
    match site.within("an acquire ends", bound, async { Ok(lock.acquire().await) }).await? {
        Ok(_) => Ok(true),
        Err(Error::Backend(error)) => {
            check!(error.is_retryable(), "expected an error that can be retried, got: {error}");
            in_time!(
                error.effect() == Effect::None,
                "expected an excess acquire to have no effect, got: {error}"
            );
            Ok(false)
        }
        Err(other) => Err(Failed::new(format!("expected a grant or the store's error, got: {other}"))),
    }
}
