//! Releases: idempotent, by the owner alone, and never forgotten (I4, I5, I8).

use std::time::Duration;

use leasehold_core::{
    AcquireError, Attempt, Claim, Declared, Effect, EndReason, ErrorKind, Expiry, LeaseBackend, LeaseState,
    OwnerId, Released,
};

use super::{SOON, becomes_free, not_expired, stays_taken};
use crate::case::{check, check_until, take};
use crate::failure::{answered, check_if_answered};
use crate::history::Action;
use crate::{Bench, Failed, Fate, Op};

/// A release frees the name at once, and a repeated release returns `AlreadyReleased`, or `NotHeld` once there is a new
/// holder.
pub(crate) async fn second_release_says_so(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    take!(a.release(&grant.claim()).await?, Released::Released => (), "expected `Released` from the first release, got");
    take!(a.release(&grant.claim()).await?, Released::AlreadyReleased => (), "expected `AlreadyReleased` from the second release, got");
    let next = b.grant(&name, b.long_ttl()).await?;
    let third = a.release(&grant.claim()).await?;
    let by =
        take!(third, Released::NotHeld { by } => by, "expected `NotHeld` once there is a new holder, got");
    if let Some(by) = by {
        check!(
            by.token == next.token,
            "got `NotHeld` with token {}, expected the new holder's token {}",
            by.token,
            next.token
        );
    }
    Ok(())
}

/// Releasing a name that was never granted returns `AlreadyReleased`, not an error.
pub(crate) async fn claim_without_a_grant_is_no_error(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let claim = Claim::new(bench.name(), OwnerId::random(), None);
    take!(a.release(&claim).await?, Released::AlreadyReleased => (), "expected `AlreadyReleased` for a name that was never granted, got");
    check!(a.is_free(&claim.name).await?.is_some(), "expected a free name, but the release took it");
    Ok(())
}

/// B08: a release with another owner ID returns `NotHeld` and leaves the grant, even if it has the right token.
pub(crate) async fn forged_claim_ends_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    for token in [None, Some(grant.token)] {
        let forged = Claim::new(name.clone(), OwnerId::random(), token);
        take!(b.release(&forged).await?, Released::NotHeld { .. } => (), "expected `NotHeld` for a release with another owner ID, got");
    }
    let holder = a.store_inspect(&name).await?.holder().map(|h| h.token);
    check!(
        holder == Some(grant.token),
        "expected the holder to be unchanged, but its token is now {holder:?}"
    );
    b.refused(&name, b.ttl()).await?;
    Ok(())
}

/// A release by an owner that only waited changes nothing, even if that owner is next in the queue.
pub(crate) async fn refused_waiter_has_nothing_to_release(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let keeps = a.profile().keep_for == Declared::Yes;
    for keep_for in [Duration::ZERO, if keeps { a.long_ttl() } else { Duration::ZERO }] {
        let request = b.request(&name, b.ttl());
        let _waiter = b.store.waiter(&request).await?;
        take!(b.attempt(&request).await?, Attempt::Held(_) => (), "expected `Held` while the name is held, got");
        let answer = b.release_keeping(&request.claim(), keep_for).await?;
        take!(answer, Released::NotHeld { .. } => (), "expected `NotHeld` for a waiter's release, got");
        let holder = b.store_inspect(&name).await?.holder().map(|holder| holder.token);
        check!(
            holder == Some(grant.token),
            "expected the holder to be unchanged, but its token is now {holder:?}"
        );
    }
    let request = b.request(&name, b.ttl());
    let _waiter = b.store.waiter(&request).await?;
    take!(b.attempt(&request).await?, Attempt::Held(_) => (), "expected `Held` while the name is held, got");
    take!(a.release(&grant.claim()).await?, Released::Released => (), "expected `Released` from the holder's release, got");
    take!(b.release(&request.claim()).await?, Released::AlreadyReleased => (), "expected `AlreadyReleased` for the next waiter's release, got");
    check!(
        a.is_free(&name).await?.is_some(),
        "expected a free name, but the released waiter still blocks it"
    );
    Ok(())
}

/// B06, B09: a release that arrives after its grant expired leaves the next holder's grant and expiry unchanged.
pub(crate) async fn late_release_leaves_the_next_holder(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let old = a.grant(&name, a.profile().ttl_min).await?;
    becomes_free(&bench, &b, &name, a.profile().ttl_min * 3).await?;
    let new = b.grant(&name, b.ttl()).await?;
    let keeps = a.profile().keep_for == Declared::Yes;
    let keep_for = if keeps { a.long_ttl() } else { Duration::ZERO };
    let late = a.release_keeping(&old.claim(), keep_for).await?;
    let end = new.anchor + new.ttl;
    check_until!(
        bench,
        end,
        matches!(late, Released::NotHeld { .. }),
        "expected `NotHeld` for the former holder's release, got {late:?}"
    );
    a.refused(&name, a.long_ttl()).await?;
    let seen = a.store_inspect(&name).await?;
    check_until!(
        bench,
        end,
        seen.holder().map(|h| h.token) == Some(new.token),
        "expected the next holder to be shown, got {seen:?}"
    );
    check!(
        seen.free_in <= Some(b.ttl()),
        "expected the next holder's expiry to be unchanged, but it has {:?} left",
        seen.free_in
    );
    Ok(())
}

/// A name that is released with `keep_for` stays taken, without a holder, for exactly that long.
pub(crate) async fn kept_name_stays_taken(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.ttl()).await?;
    let sent_at = bench.now();
    let keep_for = a.ttl() * 2;
    let answer = a.release_keeping(&grant.claim(), keep_for).await?;
    check_until!(
        bench,
        grant.anchor + grant.ttl,
        matches!(answer, Released::Released),
        "expected `Released`, got {answer:?}"
    );
    let seen = b.store_inspect(&name).await?;
    check!(seen.holders.is_empty(), "expected a kept name without a holder, got {seen:?}");
    check_until!(
        bench,
        sent_at + keep_for,
        seen.free_in.is_some(),
        "expected the name to be kept, but `inspect` shows it as free"
    );
    check!(
        seen.free_in <= Some(keep_for),
        "expected the name to be kept for at most {keep_for:?}, got {:?}",
        seen.free_in
    );
    stays_taken(&bench, &b, &name, sent_at + keep_for).await?;
    becomes_free(&bench, &b, &name, keep_for + SOON).await?;
    Ok(())
}

/// A second release does not free a name that the first one kept with `keep_for`.
pub(crate) async fn second_release_leaves_a_kept_name(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    a.release_keeping(&grant.claim(), a.long_ttl()).await?;
    for _ in 0..2 {
        take!(a.release(&grant.claim()).await?, Released::AlreadyReleased => (), "expected `AlreadyReleased` for a kept name, got");
    }
    b.refused(&name, b.ttl()).await?;
    Ok(())
}

/// With `min_hold`, a name stays taken for that long after the grant, even if the lease is released earlier.
pub(crate) async fn min_hold_outlives_the_release(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let min_hold = a.ttl();
    let before = bench.now();
    let lease = a.lease(&name, &a.settings().min_hold(min_hold)).await?;
    lease.release_grant().await?;
    stays_taken(&bench, &b, &name, before + min_hold).await?;
    becomes_free(&bench, &b, &name, min_hold + SOON).await?;
    Ok(())
}

/// B43, B44: a failed release returns its error, and is retried in the background until the store responds.
pub(crate) async fn failed_release_goes_on(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    for fate in [Fate::Refuse, Fate::DropRequest] {
        let name = bench.name();
        let lease = a.lease(&name, &a.settings().ttl(a.long_ttl())).await?;
        let before = a.store.count(Op::Release);
        a.store.set_times(Op::Release, fate, 3);
        let releasing = tokio::spawn(lease.release_grant());
        becomes_free(&bench, &b, &name, Bench::OPERATION_TIMEOUT * 4 + SOON).await?;
        check!(releasing.await?.is_err(), "expected the failed release to return an error, but it succeeded");
        let tries = a.store.count(Op::Release) - before;
        check!(tries >= 4, "expected at least 4 attempts to release, got {tries}");
    }
    Ok(())
}

/// B05: a release that is repeated after a lost response leaves the next holder's grant unchanged.
pub(crate) async fn repeated_release_leaves_the_next_holder(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings().ttl(a.long_ttl())).await?;
    // The first release is applied and its reply lost; the repeat is on its way for so long that
    // somebody else holds when it arrives.
    a.store.set_times(Op::Release, Fate::BreakReply, 1);
    a.store.then(Op::Release, Fate::HoldRequest);
    let error = take!(lease.release_grant().await, Err(error) => error, "expected an error from a release whose response was lost, got");
    check!(error.effect() == Effect::Unknown, "expected an error with `Effect::Unknown`, got {error:?}");
    let repeated = || a.store.count(Op::Release) >= 2;
    bench.until_true("the release is repeated", Bench::OPERATION_TIMEOUT, repeated).await?;
    let is_free = b.store_inspect(&name).await?.holder().is_none();
    check_if_answered(
        &bench,
        Action::Release,
        is_free,
        "expected the first release to free the name, but it is held",
    )?;
    let next = b.grant(&name, b.long_ttl()).await?;
    a.store.open();
    bench.pass(SOON).await;
    let holder = a.store_inspect(&name).await?.holder().map(|h| h.token);
    check!(
        holder == Some(next.token),
        "expected the next holder to keep its grant, but the holder is {holder:?}"
    );
    b.refused(&name, b.ttl()).await?;
    Ok(())
}

/// With `lock_delay`, a name stays taken for that long after a lease ends without a release. A release frees it at
/// once, and a store with sessions rejects the setting.
pub(crate) async fn lock_delay_is_kept_or_refused(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    // Longer than what the last renewal leaves of a ttl.
    let delay = a.ttl() * 2;
    let settings = a.settings().lock_delay(delay);
    if a.profile().expiry != Expiry::Ttl {
        let error = take!(answered(a.client.try_acquire(&name, &settings).await)?, Err(error) => error, "expected the setting to be rejected, got");
        let error = take!(error, AcquireError::Backend(error) => error, "expected a backend error, got");
        check!(
            error.kind() == ErrorKind::Unsupported && error.effect() == Effect::None,
            "expected `Unsupported` with `Effect::None`, got {error:?}"
        );
        return Ok(());
    }
    a.lease(&name, &settings).await?.release_grant().await?;
    check!(
        b.is_free(&name).await?.is_some(),
        "expected a release to free the name despite `lock_delay`, but it is taken"
    );

    // Renewed at least once; its guard lives on, as in a process that hangs.
    let max_hold = a.ttl() * 3 / 2;
    let start = bench.now();
    let lease = a.lease(&name, &settings.max_hold(max_hold)).await?;
    stays_taken(&bench, &b, &name, start + max_hold + delay).await?;
    not_expired(&lease)?;
    check!(a.store.count(Op::Renew) > 0, "expected a renewal before `max_hold`, got none");
    check!(
        lease.state() == LeaseState::Ended(EndReason::MaxHold),
        "expected `Ended(MaxHold)`, got {:?}",
        lease.state()
    );
    becomes_free(&bench, &b, &name, a.ttl() + SOON).await?;
    Ok(())
}

/// A released lease is never reported as lost.
pub(crate) async fn released_lease_is_never_lost(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let lease = a.lease(&bench.name(), &a.settings()).await?;
    let (mut states, cancelled) = (lease.states(), lease.cancelled());
    lease.release_grant().await?;
    let told = states.borrow_and_update().clone();
    check!(told == LeaseState::Ended(EndReason::Released), "expected `Ended(Released)`, got {told:?}");
    bench.pass(a.ttl() * 2).await;
    check!(!cancelled.is_cancelled(), "expected no cancellation after a release, but the token fired");
    check!(
        !matches!(states.has_changed(), Ok(true)),
        "expected no state after the release, got {:?}",
        *states.borrow()
    );
    Ok(())
}

/// B89: releasing a lease that was just reported lost completes promptly and frees the name.
pub(crate) async fn lost_lease_is_released_without_a_hang(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    a.store.set(Op::Renew, Fate::DropRequest);
    let work = tokio::spawn(async move {
        tokio::select! {
            over = lease.lost() => {
                let state = over.state;
                lease.release_grant().await.map(|released| (state, released))
            }
        }
    });
    bench.until_true("the lease is lost and then released", a.ttl() * 2, || work.is_finished()).await?;
    let (state, released) = work.await??;
    check!(state.is_loss(), "expected the lease to be lost, but it is {state:?}");
    // Nobody else holds it, and the store may have let it run out or not.
    check!(
        matches!(released, Released::Released | Released::AlreadyReleased),
        "expected `Released` or `AlreadyReleased`, got {released:?}"
    );
    check!(
        a.is_free(&name).await?.is_some(),
        "expected the name to be free after the release, but it is taken"
    );
    Ok(())
}
