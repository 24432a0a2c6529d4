//! A primary that is replaced before its replicas have its last writes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, maybe_done};
use leasehold_core::{
    Attempt, BackendError, BootTime, Claim, Durability, Grant, LeaseBackend, LeaseName, ReleaseRequest,
    RenewAnswer, Renewal, TtlChange,
};

use crate::case::{check, check_until, in_time};
use crate::{Bench, Failed, Node, ReplicaSet};

/// How long calls get to end while replication is held. A store may give up waiting for its replicas, and acknowledge anyway.
const HELD_FOR: Duration = Duration::from_secs(5);
/// For a client to find the new primary.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(20);
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// I1, I2: A grant or renewal that the store has acknowledged survives a failover to a replica that was behind.
pub(crate) async fn acknowledged_grant_survives(bench: Bench) -> Result<(), Failed> {
    let start = bench.store().replica_set().map_err(Failed::harness)?;
    let set: Arc<dyn ReplicaSet> = Arc::from(hook("replica set's start", start).await?);
    bench.flowing(fail_over(&bench, &set)).await
}

async fn fail_over(bench: &Bench, set: &Arc<dyn ReplicaSet>) -> Result<(), Failed> {
    // Two clients, so that neither call waits behind the other.
    let (holder, newcomer) = (connect(bench, &**set).await?, connect(bench, &**set).await?);
    if holder.profile().durability < Durability::Replicated {
        return Err(Failed::harness("the replica set's client does not declare `Durability::Replicated`"));
    }
    let ttl = holder.long_ttl();
    // The renewal lengthens the grant, so that its loss shows without waiting for the expiry.
    let is_fixed = holder.profile().ttl_change == TtlChange::Refused;
    let first_ttl = if is_fixed { ttl } else { (ttl / 2).max(holder.ttl()) };
    newcomer.is_free(&bench.name()).await?;
    let earlier = holder.grant(&bench.name(), first_ttl).await?;

    let holding = Arc::clone(set);
    hook("replica set's hold_replication", async move { holding.hold_replication().await }).await?;
    let request = newcomer.request(&bench.name(), ttl);
    let renewals = [Renewal::new(earlier.claim(), ttl, bench.now())];
    let mut acquire = pin!(maybe_done(newcomer.store.acquire(&request)));
    let mut renew = pin!(maybe_done(holder.store.renew(&renewals)));
    let _ = tokio::time::timeout(HELD_FOR, join(acquire.as_mut(), renew.as_mut())).await;
    let was_unreplicated = matches!(acquire.as_mut().output_mut(), Some(Ok(Attempt::Granted(_))));

    // Calls in flight go on. Whichever primary acknowledges them, they count.
    let replacing = Arc::clone(set);
    let replaced = hook("replica set's replace_primary", async move { replacing.replace_primary().await });
    let calls = tokio::time::timeout(bench.patient(FOLLOWED_WITHIN), join(acquire.as_mut(), renew.as_mut()));
    join(replaced, calls).await.0?;
    let later = match acquire.take_output() {
        Some(Ok(Attempt::Granted(grant))) => Some(grant),
        _ => None,
    };
    let renewed_until = match renew.take_output().and_then(|mut answers| answers.pop()) {
        Some(Ok(RenewAnswer::Renewed { anchor, ttl, .. })) => Some(anchor + ttl),
        _ => None,
    };

    let rival = connect(bench, &**set).await?;
    if let Some(later) = &later {
        let what = "the grant that was acknowledged while replication was held";
        is_kept(bench, &rival, later, later.anchor + later.ttl, what).await?;
    }
    let (until, what) = match renewed_until {
        Some(until) => (until, "the renewal that was acknowledged while replication was held"),
        None => (earlier.anchor + earlier.ttl, "the grant from before replication was held"),
    };
    is_kept(bench, &rival, &earlier, until, what).await?;
    if was_unreplicated {
        return Err(Failed::harness(
            "a grant was acknowledged after `hold_replication` and reached the new primary, so the hook does not hold \
             replication back, or the primary was not replaced",
        ));
    }

    release(bench, &newcomer, &Claim::new(request.name.clone(), request.owner, None)).await?;
    release(bench, &holder, &earlier.claim()).await?;
    let next = successor(bench, &rival, &earlier.name).await?;
    check!(
        next.token > earlier.token,
        "expected the new primary to grant a token above {}, got {}",
        earlier.token,
        next.token
    );
    release(bench, &rival, &next.claim()).await
}

/// Checks that the new primary keeps the name of `grant` taken `until` the end that the old one promised.
async fn is_kept(
    bench: &Bench,
    rival: &Node,
    grant: &Grant,
    until: BootTime,
    what: &str,
) -> Result<(), Failed> {
    let until = until - bench.store_slack();
    let Attempt::Held(_) = attempt(bench, rival, &grant.name).await? else {
        let message = format!("expected {what} to survive the failover, but a rival was granted the name");
        return Err(Failed::second_grant(&grant.name, message));
    };
    let seen = answered(bench, "an inspection", async || rival.store.inspect(&grant.name).await).await?;
    let shown = seen.holder().map(|holder| holder.token);
    check_until!(
        bench,
        until,
        shown == Some(grant.token),
        "expected {what} to keep its token {} in the failover, got {shown:?}",
        grant.token
    );
    // A store with sessions shows no end.
    let Some(free_in) = seen.free_in else { return Ok(()) };
    let early = until.since(bench.now() + free_in);
    // A store may round the time that it shows down, and it runs on a clock of its own.
    check!(
        early <= rival.profile().ttl_granularity + grant.ttl / 100,
        "expected {what} to survive the failover, but the name becomes free {early:?} early"
    );
    Ok(())
}

/// Runs a hook on a thread of its own, so that clients go on while it blocks.
pub(super) async fn hook<T: Send + 'static>(
    name: &str,
    call: impl Future<Output = Result<T, String>> + Send + 'static,
) -> Result<T, Failed> {
    let runtime = tokio::runtime::Handle::current();
    let result = tokio::task::spawn_blocking(move || runtime.block_on(call)).await;
    let result = result.unwrap_or_else(|panic| Err(panic.to_string()));
    result.map_err(|why| Failed::harness(format!("the {name} failed: {why}")))
}

/// Repeats a call while it fails as it may around an election.
pub(super) async fn answered<T>(
    bench: &Bench,
    what: &str,
    call: impl AsyncFn() -> Result<T, BackendError>,
) -> Result<T, Failed> {
    let within = bench.patient(FOLLOWED_WITHIN);
    let end = bench.now() + within;
    loop {
        bench.go_on()?;
        match call().await {
            Err(error) if error.is_retryable() => {
                in_time!(bench.now() < end, "expected {what} to succeed within {within:?}, got: {error}");
                bench.retries().note(&error);
            }
            result => return Ok(result?),
        }
        bench.pass(RETRY_AFTER).await;
    }
}

async fn connect(bench: &Bench, set: &dyn ReplicaSet) -> Result<Node, Failed> {
    bench
        .node_over(async |context| {
            answered(bench, "a login", async || set.connect(context.clone()).await).await
        })
        .await
}

/// One owner asks until it has an answer, so that a try with an unknown outcome cannot refuse the next.
async fn attempt(bench: &Bench, node: &Node, name: &LeaseName) -> Result<Attempt, Failed> {
    let request = node.request(name, node.long_ttl());
    let acquire = async || {
        let mut request = request.clone();
        request.sent_at = bench.now();
        node.store.acquire(&request).await
    };
    answered(bench, "an acquire", acquire).await
}

async fn successor(bench: &Bench, node: &Node, name: &LeaseName) -> Result<Grant, Failed> {
    let granted = async || {
        Ok(match attempt(bench, node, name).await? {
            Attempt::Granted(grant) => Some(grant),
            Attempt::Held(_) => None,
        })
    };
    Ok(bench.until("the new primary grants a released name", FOLLOWED_WITHIN, granted).await?.0)
}

async fn release(bench: &Bench, node: &Node, claim: &Claim) -> Result<(), Failed> {
    let release = async || node.store.release(&ReleaseRequest::new(claim.clone(), bench.now())).await;
    answered(bench, "a release", release).await.map(drop)
}
