//! Profiles are true: what is declared works, what is not is refused before any I/O.

use std::time::Duration;

use leasehold_core::{
    AcquireError, AcquireRequest, Admission, Attempt, BackendError, Declared, Effect, ErrorKind, Expiry,
    ForceRelease, LeaseBackend, Mode, Profile, ReleaseRequest, Released, RenewError, Renewal, Settings,
    TtlChange,
};

use crate::case::{check, take};
use crate::{Bench, Failed, LEAST, Node, Op};

/// The profile has consistent limits, is the same on every connection, and does not change.
pub(crate) async fn profile_is_constant_and_sane(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let before = a.profile().clone();
    check!(before == *b.profile(), "expected the same profile on two connections, but they differ");
    check!(
        !before.name.is_empty() && before.batch_max > 0,
        "expected a name and a `batch_max` above 0, got {before:?}"
    );
    check!(
        before.ttl_min > Duration::ZERO && before.ttl_min < before.ttl_max,
        "expected 0 < `ttl_min` < `ttl_max`, got {before:?}"
    );
    check!(before.ttl_granularity > Duration::ZERO, "expected a `ttl_granularity` above 0, got {before:?}");
    check!(before.margin < before.ttl_min, "expected `margin` below `ttl_min`, got {before:?}");
    let grant = a.grant(&bench.name(), a.ttl()).await?;
    a.release(&grant.claim()).await?;
    check!(before == *a.profile(), "expected a constant profile, but it changed after a grant");
    Ok(())
}

/// A store with the profile name of a built-in store declares at least what `LEAST` lists for it.
pub(crate) async fn shipped_store_declares_its_least(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let facets = a.store.facets();
    for least in LEAST.iter().filter(|least| least.name == a.profile().name) {
        let lacks = least.lacks(a.profile(), facets.admin.is_some(), facets.fenced.is_some());
        check!(lacks.is_empty(), "{} no longer declares {lacks:?}", least.name);
    }
    Ok(())
}

fn refused_before_io(error: &BackendError, kind: ErrorKind) -> Result<(), Failed> {
    if error.kind() != kind {
        return Err(Failed::unexpected(&format!("an error of kind {kind:?}"), error));
    }
    check!(error.effect() == Effect::None, "expected `Effect::None` for a rejected request, got {error:?}");
    check!(!error.is_retryable(), "expected an error that is not retryable, got {error:?}");
    Ok(())
}

/// Refused by attempt and waiter alike, and the name stays free.
async fn undeclared(node: &Node, request: &AcquireRequest) -> Result<(), Failed> {
    let error = take!(node.store.acquire(request).await, Err(e) => e, "expected `Unsupported` for a capability that the profile does not declare, got");
    refused_before_io(&error, ErrorKind::Unsupported)?;
    let error = take!(node.store.waiter(request).await, Err(e) => e, "expected `waiter` to reject an undeclared capability, got");
    refused_before_io(&error, ErrorKind::Unsupported)?;
    check!(
        node.is_free(&request.name).await?.is_some(),
        "expected a free name, but the rejected request took it"
    );
    Ok(())
}

/// If the profile declares `shared`, shared grants coexist and exclude an exclusive one; otherwise they are rejected as
/// unsupported.
pub(crate) async fn shared_mode_is_kept_or_refused(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let shared = |node: &Node, name| {
        let mut request = node.request(name, node.long_ttl());
        request.mode = Mode::Shared;
        request
    };
    let name = bench.name();
    if a.profile().shared == Declared::No {
        return undeclared(&a, &shared(&a, &name)).await;
    }
    let (first, second) = (a.granted(&shared(&a, &name)).await?, b.granted(&shared(&b, &name)).await?);
    b.refused(&name, b.ttl()).await?;
    a.release(&first.claim()).await?;
    b.refused(&name, b.ttl()).await?;
    b.release(&second.claim()).await?;
    a.grant(&name, a.long_ttl()).await?;
    take!(b.attempt(&shared(&b, &name)).await?, Attempt::Held(_) => (), "expected `Held` for a shared request during an exclusive grant, got");
    Ok(())
}

/// [`Mode::Permit`] only describes a waiter, so a request for it is rejected as unsupported.
pub(crate) async fn permit_mode_is_refused(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let mut request = a.request(&bench.name(), a.long_ttl());
    request.mode = Mode::Permit { of: 2 };
    undeclared(&a, &request).await
}

/// If the profile declares `queue`, queued requests are granted in order; otherwise they are rejected as unsupported.
pub(crate) async fn queue_is_kept_or_refused(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let queued = |node: &Node, name| {
        let mut request = node.request(name, node.long_ttl());
        request.admission = Admission::Queue;
        request
    };
    let name = bench.name();
    if a.profile().queue == Declared::No {
        return undeclared(&a, &queued(&a, &name)).await;
    }
    let holder = a.grant(&name, a.long_ttl()).await?;
    let (first, second) = (queued(&a, &name), queued(&b, &name));
    for request in [&first, &second] {
        take!(a.attempt(request).await?, Attempt::Held(_) => (), "expected `Held` while the name is held, got");
    }
    a.release(&holder.claim()).await?;
    take!(b.attempt(&second).await?, Attempt::Held(_) => (), "expected `Held` for the second in the queue, got");
    a.granted(&first).await?;
    Ok(())
}

/// If the profile declares `keep_for`, a release can keep the name taken; otherwise that release is rejected and
/// changes nothing.
pub(crate) async fn keep_for_is_kept_or_refused(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let mut request = ReleaseRequest::new(grant.claim(), bench.now());
    request.keep_for = a.long_ttl();
    if a.profile().keep_for == Declared::Yes {
        take!(a.store.release(&request).await?, Released::Released => (), "expected `Released` from the holder's release, got");
        b.refused(&name, b.ttl()).await?;
        return Ok(());
    }
    let error = take!(a.store.release(&request).await, Err(error) => error, "expected `Unsupported` for a capability that the profile does not declare, got");
    refused_before_io(&error, ErrorKind::Unsupported)?;
    if let Some(admin) = a.store_admin() {
        let (by, reason) = ("an operator", "a test");
        let forced = ForceRelease::new(name.clone(), grant.token, by, reason, a.long_ttl(), bench.now());
        let error = take!(admin.force_release(&forced).await, Err(error) => error, "expected `Unsupported` for a capability that the profile does not declare, got");
        refused_before_io(&error, ErrorKind::Unsupported)?;
    }
    let holder = b.store_inspect(&name).await?.holder().map(|holder| holder.token);
    check!(
        holder == Some(grant.token),
        "expected the rejected release to leave the grant, but the holder is {holder:?}"
    );
    take!(a.release(&grant.claim()).await?, Released::Released => (), "expected `Released` without `keep_for`, got");
    check!(
        b.is_free(&name).await?.is_some(),
        "expected the name to be free after the release, but it is taken"
    );
    Ok(())
}

/// Checks that `settings` are rejected without a store call, and that plain ones are granted.
async fn is_unsupported(bench: &Bench, node: &Node, settings: &Settings) -> Result<(), Failed> {
    let name = bench.name();
    let error = take!(node.client.try_acquire(&name, settings).await, Err(error) => error, "expected the setting to be rejected, got");
    let error = take!(error, AcquireError::Backend(error) => error, "expected a backend error, got");
    refused_before_io(&error, ErrorKind::Unsupported)?;
    check!(
        node.store.log().is_empty(),
        "expected a rejection without a store call, but the store was called"
    );
    node.lease(&name, &node.settings()).await?.release_grant().await?;
    Ok(())
}

/// The client rejects `min_hold` without a store call if the profile does not declare `keep_for`.
pub(crate) async fn min_hold_is_refused_where_no_name_is_kept(bench: Bench) -> Result<(), Failed> {
    let a = bench.node_with(|profile| profile.with_keep_for(Declared::No)).await?;
    is_unsupported(&bench, &a, &a.settings().min_hold(a.ttl())).await
}

/// The client rejects `lock_delay` without a store call if grants expire with a session.
pub(crate) async fn lock_delay_is_refused_where_sessions_carry_grants(bench: Bench) -> Result<(), Failed> {
    let in_sessions = |mut profile: Profile| {
        profile.expiry = Expiry::Session;
        profile
    };
    let a = bench.node_with(in_sessions).await?;
    is_unsupported(&bench, &a, &a.settings().lock_delay(a.ttl())).await
}

/// The client rejects `set_ttl` without a store call, and keeps the lease, if the profile does not allow a TTL to
/// change.
pub(crate) async fn ttl_change_is_refused_where_it_is_fixed(bench: Bench) -> Result<(), Failed> {
    let fixed = |mut profile: Profile| {
        profile.ttl_change = TtlChange::Refused;
        profile
    };
    let a = bench.node_with(fixed).await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings().ttl(a.long_ttl()).fixed()).await?;
    let ttl = lease.ttl();
    for other in [a.ttl(), a.long_ttl() / 2] {
        let error =
            take!(lease.set_ttl(other).await, Err(error) => error, "expected `set_ttl` to be rejected, got");
        let error = take!(error, RenewError::Backend(error) => error, "expected a backend error, got");
        refused_before_io(&error, ErrorKind::Unsupported)?;
        check!(
            lease.ttl() == ttl,
            "expected the TTL to stay {ttl:?} after the rejection, got {:?}",
            lease.ttl()
        );
    }
    check!(
        a.store.count(Op::Renew) == 0,
        "expected a rejection without a store call, but the store was called"
    );
    let left = a.store_inspect(&name).await?.free_in;
    check!(
        left > Some(a.long_ttl() / 2),
        "expected the original expiry in the store, but only {left:?} remain"
    );
    lease.check()?;
    lease.release_grant().await?;
    Ok(())
}

/// B66: `acquire`, `waiter` and the client reject a TTL outside the profile's range, and write nothing.
pub(crate) async fn ttl_out_of_range_is_refused(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let profile = a.profile().clone();
    let tick = Duration::from_nanos(1);
    let name = bench.name();
    for ttl in [Duration::ZERO, tick, profile.ttl_min - tick, profile.ttl_max + tick, Duration::MAX] {
        let request = a.request(&name, ttl);
        let error = take!(a.store.acquire(&request).await, Err(e) => e, "expected `acquire` to reject a TTL of {ttl:?}, got");
        refused_before_io(&error, ErrorKind::ConfigInvalid)?;
        let error = take!(a.store.waiter(&request).await, Err(e) => e, "expected `waiter` to reject a TTL of {ttl:?}, got");
        refused_before_io(&error, ErrorKind::ConfigInvalid)?;
        let before = a.store.log().len();
        let error = a.client.try_acquire(&name, &Settings::new().ttl(ttl)).await.err();
        let refused = matches!(error, Some(AcquireError::Settings(_) | AcquireError::Backend(_)));
        check!(refused, "expected the client to reject a TTL of {ttl:?}, got {error:?}");
        check!(
            a.store.log().len() == before,
            "expected no store call for a TTL of {ttl:?}, but one was made"
        );
    }
    check!(
        a.is_free(&name).await?.is_some(),
        "expected a free name, but a request with a rejected TTL took it"
    );
    Ok(())
}

/// B66: the minimum and maximum TTL are granted, and a TTL between two steps is rounded up, never down.
pub(crate) async fn ttl_at_the_bounds_is_granted(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let (min, max) = (a.profile().ttl_min, a.profile().ttl_max);
    let odd = (min + Duration::from_nanos(1_500_001)).min(max);
    for ttl in [max, odd, min] {
        let name = bench.name();
        let grant = a.grant(&name, ttl).await?;
        let most = ttl + a.profile().ttl_granularity;
        check!(
            grant.ttl <= most,
            "expected a TTL of {ttl:?}, rounded up by one step at most, got {:?}",
            grant.ttl
        );
        let left = b.store_inspect(&name).await?.free_in;
        // Where time is real the shortest may be over by now.
        check!(left.is_some() || ttl < max, "expected a grant of {ttl:?} to be shown, but the name is free");
        check!(left.is_none_or(|left| left <= most), "expected at most {most:?} remaining, got {left:?}");
        a.release(&grant.claim()).await?;
    }
    Ok(())
}

/// The client rejects contradictory settings without a store call.
pub(crate) async fn contradicting_settings_are_refused(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let name = bench.name();
    let ttl = a.ttl();
    let past = std::time::SystemTime::now() - Duration::from_secs(1);
    for settings in [
        a.settings().renew_every(ttl),
        a.settings().attempt_timeout(ttl * 2),
        a.settings().renew_every(ttl / 2).attempt_timeout(ttl / 2),
        a.settings().max_hold(Duration::ZERO),
        a.settings().min_hold(ttl * 2).max_hold(ttl),
        a.settings().deadline(past),
    ] {
        let error = a.client.try_acquire(&name, &settings).await.err();
        check!(
            matches!(error, Some(AcquireError::Settings(_))),
            "expected a settings error for {settings:?}, got {error:?}"
        );
    }
    check!(a.store.log().is_empty(), "expected a rejection without a store call, but the store was called");
    Ok(())
}

/// After `close`, every call fails with `Closed`, and grants with a TTL stay in the store.
pub(crate) async fn closed_backend_says_so(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    a.store.close().await;
    a.store.close().await;
    let closed = |op: &str, error: Option<BackendError>| match error {
        Some(error) if error.kind() == ErrorKind::Closed => Ok(()),
        Some(error) => Err(Failed::unexpected(&format!("`Closed` from `{op}` after `close`"), &error)),
        None => Err(Failed::new(format!("expected `Closed` from `{op}` after `close`, but it succeeded"))),
    };
    let request = a.request(&bench.name(), a.ttl());
    closed("acquire", a.store.acquire(&request).await.err())?;
    closed("waiter", a.store.waiter(&request).await.err())?;
    closed("inspect", a.store.inspect(&name).await.err())?;
    let release = ReleaseRequest::new(grant.claim(), bench.now());
    closed("release", a.store.release(&release).await.err())?;
    let renewals = [Renewal::new(grant.claim(), a.ttl(), bench.now())];
    closed("renew", a.store.renew(&renewals).await.remove(0).err())?;
    if a.profile().expiry == leasehold_core::Expiry::Ttl {
        b.refused(&name, b.ttl()).await?;
    }
    Ok(())
}
