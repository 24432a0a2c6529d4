//! The backend's contract for [`Mode::Permits`].

use std::sync::Arc;

use leasehold_core::{
    AcquireRequest, Attempt, Claim, Contention, Fenced, HolderInfo, LeaseBackend, LeaseName, Mode, Permits,
    Semaphore,
};

use super::SOON;
use super::join::{Position, join_lock};
use super::lock::lock;
use super::movable::{has_no_token, last_of, of};
use super::reader_list::{is_released, is_renewed};
use super::readers::{costs_two_calls, woken_within};
use super::semaphore::semaphore;
use crate::case::{check, take};
use crate::shipped::Deployment;
use crate::{Bench, Failed, Node};

/// A fresh owner's request for `count` permits of `limit`, which compares no stored limit.
fn asking(node: &Node, semaphore: &Semaphore, count: u32, limit: u32) -> AcquireRequest {
    let mut request = node.request(&semaphore.queue(), node.long_ttl());
    request.mode = Mode::Permits(Permits::new(count, limit));
    request
}

/// The claims of the permits that `request` must be granted.
async fn granted(node: &Node, request: &AcquireRequest) -> Result<Vec<Claim>, Failed> {
    let grant = take!(node.attempt(request).await?, Attempt::Granted(it) => it, "expected {:?} to be granted, got", request.mode);
    Ok([grant.claim()].into_iter().chain(grant.further).collect())
}

async fn refused(node: &Node, request: &AcquireRequest) -> Result<Contention, Failed> {
    Ok(
        take!(node.attempt(request).await?, Attempt::Held(it) => it, "expected {:?} to be refused, got", request.mode),
    )
}

/// Checks that of the first `span` permits exactly those of `claims` are taken, by their owners and with their tokens.
async fn are_taken(node: &Node, semaphore: &Semaphore, span: u32, claims: &[Claim]) -> Result<(), Failed> {
    for name in semaphore.permits(span) {
        let seen = node.store_inspect(&name).await?;
        let holder = seen.holder().map(|it| (it.fingerprint.clone(), Some(it.token)));
        let claim = claims.iter().find(|it| it.name == name).map(|it| (it.owner.fingerprint(), it.token));
        check!(holder == claim, "expected {name} to have the holder {claim:?}, got {holder:?}");
    }
    Ok(())
}

/// A repeated request gets the same permits, and each of them is an ordinary exclusive lease.
pub(crate) async fn retried_request_gets_the_same_permits(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let pool = semaphore(&bench.name())?;
    let mut request = asking(&a, &pool, 2, 3);
    request.holder_info = HolderInfo::new("a caller", [("k", "v")])?;
    let (claims, again) = (granted(&a, &request).await?, granted(&a, &request).await?);
    let ids = |claims: &[Claim]| claims.iter().map(|it| (it.name.clone(), it.token)).collect::<Vec<_>>();
    check!(
        claims.len() == 2 && claims[0].name != claims[1].name && ids(&claims) == ids(&again),
        "expected the same two permits twice, got {claims:?} and {again:?}"
    );
    let seen = refused(&b, &asking(&b, &pool, 2, 3)).await?;
    check!(seen.holder.is_some(), "expected the refusal to show the holder of a permit, got {seen:?}");
    are_taken(&b, &pool, 3, &claims).await?;
    let first = b.refused(&claims[0].name, b.ttl()).await?;
    check!(
        first.holder.as_ref().is_some_and(|it| it.info.label() == "a caller"),
        "expected the first permit to show its holder's label, got {first:?}"
    );

    let further =
        b.store_inspect(&claims[1].name).await?.holder().map(|it| it.info.clone()).unwrap_or_default();
    let linked = HolderInfo::new("a caller", [("leasehold.with", request.owner.fingerprint())])?;
    // A third party's store may predate this rule.
    check!(
        further == linked || Deployment::of(bench.store()).is_none(),
        "expected the second permit to show {linked:?}, got {further:?}"
    );

    let bare = Claim::new(claims[1].name.clone(), request.owner, None);
    is_renewed(&a, &bare).await?;
    is_released(&a, &bare).await?;
    is_renewed(&a, &claims[0]).await?;
    let next = granted(&b, &asking(&b, &pool, 2, 3)).await?;
    check!(
        next.iter().any(|it| it.name == bare.name && it.token > claims[1].token),
        "expected a larger token for the permit after {:?}, got {next:?}",
        claims[1]
    );
    Ok(())
}

/// A request that follows from another limit than the stored one is granted nothing, unless it repeats a granted one.
pub(crate) async fn outdated_request_is_granted_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let pool = semaphore(&bench.name())?;
    let token = b.grant(&bench.name(), b.ttl()).await?.token;
    let store = async |value: &[u8]| {
        let written = b.fenced()?.put(&pool.limit(), Semaphore::LIMIT_KEY, value, token).await?;
        check!(written == Fenced::Accepted, "expected the limit to be written, got {written:?}");
        Ok::<_, Failed>(())
    };
    let mut request = asking(&a, &pool, 1, 2);
    request.limit_record = Some(Arc::from(&b"two"[..]));
    for stored in [None, Some(&b"twos"[..])] {
        if let Some(value) = stored {
            store(value).await?;
        }
        let seen = refused(&a, &request).await?;
        check!(seen.is_outdated, "expected `is_outdated` with the stored limit {stored:?}, got {seen:?}");
    }
    are_taken(&b, &pool, 2, &[]).await?;
    store(b"two").await?;
    let claims = granted(&a, &request).await?;
    store(b"one").await?;
    granted(&a, &request).await?;
    are_taken(&b, &pool, 2, &claims).await
}

/// A request without capacity takes no permit and no place, and reports the largest waiter.
pub(crate) async fn probe_reports_waiters_and_writes_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let pool = semaphore(&bench.name())?;
    let largest = async || Ok::<_, Failed>(refused(&a, &asking(&a, &pool, 1, 0)).await?.largest_ahead);
    let idle = [largest().await?, largest().await?];
    check!(idle == [0, 0], "expected no waiter of an unused semaphore, got {idle:?}");
    are_taken(&a, &pool, 4, &[]).await?;
    granted(&a, &asking(&a, &pool, 4, 4)).await?;
    let mut waiters = Vec::new();
    for count in [2, 3, 1] {
        let request = asking(&b, &pool, count, 4);
        refused(&b, &request).await?;
        waiters.push(b.store.waiter(&request).await?);
    }
    let is_shown = async || Ok((largest().await? == 3).then_some(()));
    bench.until("the probe shows the waiter for three permits", SOON, is_shown).await?;
    for mut waiter in waiters {
        waiter.leave().await;
    }
    let is_empty = async || Ok((largest().await? == 0).then_some(()));
    bench.until("the probe shows no waiter", SOON, is_empty).await.map(drop)
}

/// A sealed store grants no permit, and its holders can renew and release theirs.
pub(crate) async fn sealed_store_grants_no_permit(bench: Bench) -> Result<(), Failed> {
    bench.isolate().await?;
    let (a, b) = bench.pair().await?;
    let pool = semaphore(&bench.name())?;
    let claims = granted(&a, &asking(&a, &pool, 1, 3)).await?;
    b.admin()?.raise_floor(None, last_of(of(&b)?.epoch().await?)?).await?;
    for (node, count) in [(&a, 1), (&b, 2)] {
        has_no_token(node, &asking(node, &pool, count, 3), "the store is sealed").await?;
    }
    are_taken(&b, &pool, 3, &claims).await?;
    is_renewed(&a, &claims[0]).await?;
    is_released(&a, &claims[0]).await
}

/// A release wakes as many waiters as it has room for.
pub(crate) async fn release_wakes_every_waiter_that_fits(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let (c, name) = (bench.node().await?, bench.name());
    let of = |node: &Node, name: &LeaseName, count| lock(node, name).limit(3).permits(count);
    let all = of(&a, &name, 3).try_acquire().await?;
    let first = join_lock(&bench, Position::FirstForPermits(&a, &name), of(&b, &name, 1)).await?;
    let second = join_lock(&bench, Position::LargestForPermits(&a, &name, 2), of(&c, &name, 2)).await?;
    all.complete().await?;
    let are_served = || first.is_finished() && second.is_finished();
    bench.until_true("both waiters are served", woken_within(&a), are_served).await?;
    first.await??.complete().await?;
    Ok(second.await??.complete().await?)
}

/// An uncontended permit costs one acquire and one release.
pub(crate) async fn lone_permit_costs_two_calls(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    costs_two_calls(&bench, &a, lock(&a, &bench.name()).limit(4)).await
}

/// Free permits at the start of a large semaphore hide neither a retry's own permit, nor those above a lowered limit.
pub(crate) async fn high_permits_are_counted(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let pool = semaphore(&bench.name())?;
    let arriving = |node: &Node, count, limit| {
        let (mut request, mut permits) = (asking(node, &pool, count, limit), Permits::new(count, limit));
        permits.span = 40;
        (request.mode, request.holds_nothing) = (Mode::Permits(permits), true);
        request
    };
    let (low, mut request) = (granted(&b, &arriving(&b, 12, 40)).await?, arriving(&a, 1, 40));
    let own = granted(&a, &request).await?;
    granted(&b, &arriving(&b, 11, 40)).await?;
    for claim in &low {
        is_released(&b, claim).await?;
    }
    request.holds_nothing = false;
    let again = granted(&a, &request).await?;
    check!(again[0].name == own[0].name, "expected the same permit twice, got {own:?} and {again:?}");
    refused(&b, &arriving(&b, 1, 12)).await?;
    granted(&b, &arriving(&b, 1, 13)).await.map(drop)
}
