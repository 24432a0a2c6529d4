//! A server that restarts without its last writes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold_core::{BootTime, Error, ErrorKind, Lease, LeaseClient, LeaseName, Lock, Watchdog};

use super::failover::{answered, hook};
use super::{SOON, deadline};
use crate::case::{check, has_readers, in_time};
use crate::{Bench, Failed, LossyServer};

/// The forgotten holders must outlast a server's start.
const TTL: Duration = Duration::from_secs(15);

/// How a name is held, or asked for.
type Kind = fn(Lock) -> Lock;
const EXCLUSIVE: Kind = |lock| lock;
const SHARED: Kind = Lock::shared;
const PERMIT: Kind = |lock| lock.limit(1);

/// A lease that the server forgets.
struct Forgotten {
    name: LeaseName,
    lease: Lease,
    /// Until when its holder may work.
    until: BootTime,
    /// What it excludes.
    rival: Kind,
}

impl Forgotten {
    fn lock_of(&self, client: &LeaseClient) -> Lock {
        (self.rival)(client.lock(&self.name).ttl(TTL))
    }

    fn is_over(&self, bench: &Bench) -> Result<(), Failed> {
        let left = self.until.since(bench.now());
        if left.is_zero() {
            return Ok(());
        }
        let message = format!(
            "expected a recovery delay, but a rival was granted the name {left:?} before the deadline of a holder that the \
             server had forgotten. A store that can lose grants must offer `Facets::forgetful`"
        );
        Err(Failed::second_grant(&self.name, message))
    }
}

/// I1: After a restart that loses grants, no name is granted or reported as held until they have expired, and other leases go on.
pub(crate) async fn forgotten_holder_has_no_rival(bench: Bench) -> Result<(), Failed> {
    let start = bench.store().lossy_server().map_err(Failed::harness)?;
    let server: Arc<dyn LossyServer> = Arc::from(hook("lossy server's start", start).await?);
    bench.flowing(restart(&bench, &server)).await
}

async fn restart(bench: &Bench, server: &Arc<dyn LossyServer>) -> Result<(), Failed> {
    let host = bench.node().await?;
    let client = async || connect(bench, &**server, &host.watchdog).await;
    let (holder, connected) = (client().await?, client().await?);
    let survivor = holder.lock(bench.name()).ttl(host.long_ttl()).try_acquire().await?;
    connected.lock(bench.name()).ttl(TTL).try_run(async |_| ()).await?;
    let saving = Arc::clone(server);
    hook("lossy server's checkpoint", async move { saving.checkpoint().await }).await?;

    let mut kinds = vec![(EXCLUSIVE, EXCLUSIVE)];
    if has_readers(&**holder.backend()) {
        kinds.extend([(SHARED, EXCLUSIVE), (EXCLUSIVE, SHARED)]);
    }
    kinds.extend(holder.backend().facets().fenced.map(|_| (PERMIT, PERMIT)));
    let mut forgotten = Vec::new();
    for (held, rival) in kinds {
        let name = bench.name();
        let lease = held(holder.lock(&name).ttl(TTL)).try_acquire().await?;
        forgotten.push(Forgotten { until: deadline(&lease)?, name, lease, rival });
    }
    let restarting = Arc::clone(server);
    hook("lossy server's restart", async move { restarting.restart().await }).await?;

    let newcomer = client().await?;
    for Forgotten { lease, until, .. } in &mut forgotten {
        *until = lease.valid_until().unwrap_or(*until);
        if is_taken(bench, &newcomer, lease.name()).await? {
            return Err(Failed::harness("a grant from after `checkpoint` has survived `restart`"));
        }
    }
    // Each try of the connected client comes first, so that it is the one that meets the new server.
    let mut ends = BootTime::ZERO;
    for one in &forgotten {
        for rival in [&connected, &newcomer] {
            ends = ends.max(is_delayed(bench, one, rival).await?);
        }
    }
    if bench.leases_outlive_connections() {
        let renewed = async || Ok(survivor.renew().await.is_ok().then_some(()));
        bench.until("the surviving lease is renewed", TTL / 2, renewed).await?;
        let name = survivor.name().clone();
        survivor.complete().await?;
        check!(
            !is_taken(bench, &newcomer, &name).await?,
            "expected a release during the delay to free the name"
        );
        in_time!(
            bench.now() < ends,
            "expected a renewal and a release during the delay, but they took longer"
        );
    }

    let within = bench.patient(ends.since(bench.now()) + Bench::WOKEN_WITHIN + SOON);
    let waits = forgotten.iter().flat_map(|one| [&connected, &newcomer].map(|rival| (one, rival)));
    try_join_all(waits.map(|(one, rival)| is_served(bench, one, rival, within))).await?;
    for client in [holder, connected, newcomer] {
        client.backend().close().await;
    }
    Ok(())
}

/// A try fails as unavailable, for a time that outlasts the forgotten holder. Returns the end of that time.
async fn is_delayed(bench: &Bench, one: &Forgotten, rival: &LeaseClient) -> Result<BootTime, Failed> {
    let lock = one.lock_of(rival);
    let try_once = async || match lock.try_acquire().await {
        Err(Error::Backend(error)) if error.recovers_in().is_none() => Err(error),
        outcome => Ok(outcome),
    };
    let outcome = answered(bench, "a try", try_once).await?;
    let now = bench.now();
    if outcome.is_ok() {
        one.is_over(bench)?;
    }
    in_time!(
        now < one.until,
        "expected a try before the forgotten lease ends, but the restart took too long"
    );
    let left = match &outcome {
        Err(Error::Backend(error)) if error.kind() == ErrorKind::Unavailable => error.recovers_in(),
        _ => None,
    };
    let left = left
        .ok_or_else(|| Failed::new(format!("expected a try to fail with `recovers_in`, got {outcome:?}")))?;
    check!(
        one.until <= now + left && left <= TTL + SOON,
        "expected a delay between {:?} and the TTL of {TTL:?}, got {left:?}",
        one.until.since(now)
    );
    Ok(now + left)
}

async fn is_served(
    bench: &Bench,
    one: &Forgotten,
    rival: &LeaseClient,
    within: Duration,
) -> Result<(), Failed> {
    let lease = one.lock_of(rival).wait(within).acquire().await.map_err(|error| {
        Failed::timing(format!("expected a grant soon after the recovery delay, got the error: {error}"))
    })?;
    one.is_over(bench)?;
    Ok(lease.complete().await?)
}

async fn is_taken(bench: &Bench, client: &LeaseClient, name: &LeaseName) -> Result<bool, Failed> {
    let seen = answered(bench, "an inspection", async || client.backend().inspect(name).await).await?;
    Ok(seen.free_in.is_some() || seen.holder().is_some())
}

/// Its calls are not recorded. The server may grant a forgotten name to a client, which then takes that back unused.
async fn connect(
    bench: &Bench,
    server: &dyn LossyServer,
    watchdog: &Watchdog,
) -> Result<LeaseClient, Failed> {
    let backend = answered(bench, "a login", async || server.connect(watchdog.context()).await).await?;
    Ok(LeaseClient::with_backend(backend, watchdog).without_clean_up())
}
