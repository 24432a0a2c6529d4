//! What people may do to leases: compared, recorded, and told to the holder.

use std::time::Duration;

use leasehold_core::{Attempt, ForceRelease, LeaseState, LostCause, Released, RenewAnswer, Token};

use super::{FLOOR_AHEAD, SOON, becomes_free, deadline, not_expired, stays_taken};
use crate::case::{check, check_until, take};
use crate::{Bench, Failed};

const BY: &str = "an operator";
const REASON: &str = "the host is gone (\"rack 7\")";

fn force(bench: &Bench, name: &leasehold_core::LeaseName, token: Token) -> ForceRelease {
    ForceRelease::new(name.clone(), token, BY, REASON, Duration::ZERO, bench.now())
}

/// A forced release with the wrong token leaves the grant unchanged and returns `NotHeld`.
pub(crate) async fn forced_release_compares_the_token(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    for wrong in [grant.token.get() - 1, grant.token.get() + 1] {
        let answer = b.admin()?.force_release(&force(&bench, &name, Token::new(wrong)?)).await?;
        let by = take!(answer, Released::NotHeld { by } => by, "expected `NotHeld` for the wrong token {wrong}, got");
        check!(
            by.is_none_or(|by| by.token == grant.token),
            "expected `NotHeld` to show the holder's token, but it shows another"
        );
    }
    b.refused(&name, b.ttl()).await?;
    take!(a.renew(&grant.claim(), a.ttl()).await?, RenewAnswer::Renewed { .. } => (), "expected `Renewed` for the holder, got");
    let free = b.admin()?.force_release(&force(&bench, &bench.name(), grant.token)).await?;
    take!(free, Released::AlreadyReleased => (), "expected `AlreadyReleased` for a free name, got");
    Ok(())
}

/// A forced release frees the name at once, and the next token is larger than the one it ended.
pub(crate) async fn forced_release_raises_the_floor(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let answer = b.admin()?.force_release(&force(&bench, &name, grant.token)).await?;
    take!(answer, Released::Released => (), "expected `Released` from the forced release, got");
    let next = b.grant(&name, b.long_ttl()).await?;
    check!(next.token > grant.token, "expected a larger token, got {} after {}", next.token, grant.token);
    let answer = b.admin()?.force_release(&force(&bench, &name, grant.token)).await?;
    take!(answer, Released::NotHeld { .. } => (), "expected `NotHeld` for the old token after a new grant, got");
    take!(a.release(&grant.claim()).await?, Released::NotHeld { .. } => (), "expected `NotHeld` for the former holder's release, got");
    a.refused(&name, a.ttl()).await?;
    Ok(())
}

/// B50: after a forced release, the holder's next renewal tells it who revoked the lease and why.
pub(crate) async fn holder_learns_who_revoked_and_why(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    b.admin()?.force_release(&force(&bench, &name, lease.token())).await?;
    // No later than half a ttl: the longest interval between renewals.
    let lost = || lease.state().is_over();
    bench.until_true("the holder learns of its loss", a.ttl() / 2 + SOON, lost).await?;
    not_expired(&lease)?;
    let state = lease.state();
    let expected = LostCause::Revoked { by: BY.to_owned(), reason: REASON.to_owned() };
    check!(
        state == LeaseState::Lost(expected),
        "expected `Lost(Revoked)` with the requester and reason, got {state:?}"
    );
    check!(lease.check().is_err(), "expected `check` to fail after the forced release, but it passed");
    Ok(())
}

/// A forced release with `keep_for` leaves the name taken, without a holder, for that long.
pub(crate) async fn forced_release_may_keep_the_name(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.ttl()).await?;
    let mut request = force(&bench, &name, grant.token);
    request.keep_for = a.ttl() * 2;
    let end = bench.now() + request.keep_for;
    let answer = b.admin()?.force_release(&request).await?;
    let is_released = matches!(answer, Released::Released);
    check_until!(
        bench,
        grant.anchor + grant.ttl,
        is_released,
        "expected `Released` from the forced release, got {answer:?}"
    );
    check!(
        b.store_inspect(&name).await?.holders.is_empty(),
        "expected a kept name without a holder, but `inspect` shows one"
    );
    stays_taken(&bench, &b, &name, end).await?;
    becomes_free(&bench, &b, &name, request.keep_for).await?;
    Ok(())
}

/// I4: after a forced release with `keep_for`, no renewal, acquire or release by the former holder frees the name early
/// or keeps it longer.
pub(crate) async fn forced_out_holder_frees_no_kept_name(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let asked = a.request(&name, a.long_ttl());
    let grant = a.granted(&asked).await?;
    let mut request = force(&bench, &name, grant.token);
    // Fifteen calls have to fit in, on a slow store too.
    request.keep_for = a.ttl() * 4;
    let end = bench.now() + request.keep_for;
    take!(b.admin()?.force_release(&request).await?, Released::Released => (), "expected `Released` from the forced release, got");
    let is_kept = async |after: &str| {
        let seen = b.store_inspect(&name).await?;
        check!(seen.holders.is_empty(), "expected no holder after {after}, got {:?}", seen.holders);
        let most = end.since(bench.now()) + bench.patient(b.profile().ttl_granularity);
        check_until!(
            bench,
            end,
            seen.free_in.is_some(),
            "expected the name to stay kept, but it is free after {after}"
        );
        let left = seen.free_in.unwrap_or_default();
        check!(left <= most, "expected the name to be kept for at most {most:?} after {after}, got {left:?}");
        b.refused(&name, b.ttl()).await.map(drop)
    };
    is_kept("the forced release").await?;
    let renewed = a.renew(&grant.claim(), a.long_ttl()).await?;
    take!(renewed, RenewAnswer::Lost(_) => (), "expected `Lost` for the former holder's renewal, got");
    is_kept("a renewal of the old holder").await?;
    let is_refused = matches!(a.attempt(&asked).await?, Attempt::Held(_));
    check_until!(
        bench,
        end,
        is_refused,
        "expected a refusal, but the former holder was granted the kept name"
    );
    is_kept("an acquire by the old holder").await?;
    for (keep_for, what) in [(Duration::ZERO, "a release"), (a.long_ttl(), "a release that keeps the name")] {
        let released = a.release_keeping(&grant.claim(), keep_for).await?;
        let nothing = matches!(released, Released::AlreadyReleased | Released::NotHeld { by: None });
        check!(nothing, "expected {what} by the former holder to do nothing, got {released:?}");
        is_kept(&format!("{what} of the old holder")).await?;
    }
    stays_taken(&bench, &b, &name, end).await?;
    becomes_free(&bench, &b, &name, request.keep_for).await?;
    let next = b.grant(&name, b.long_ttl()).await?;
    check!(next.token > grant.token, "expected a larger token, got {} after {}", next.token, grant.token);
    Ok(())
}

/// I6, I8: after a forced release with `keep_for`, the client reports the lease as lost, and releasing it does not free
/// the name early.
pub(crate) async fn forced_out_lease_frees_no_kept_name(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    // Told by its renewal, and released before it is told.
    for is_told in [true, false] {
        let name = bench.name();
        let lease = a.lease(&name, &a.settings()).await?;
        let mut request = force(&bench, &name, lease.token());
        request.keep_for = a.ttl() * 2;
        let end = bench.now() + request.keep_for;
        let until = deadline(&lease)?;
        let answer = b.admin()?.force_release(&request).await?;
        let is_released = matches!(answer, Released::Released);
        check_until!(
            bench,
            until,
            is_released,
            "expected `Released` from the forced release, got {answer:?}"
        );
        if is_told {
            let lost = || lease.state().is_over();
            bench.until_true("the holder learns of its loss", a.ttl() / 2 + SOON, lost).await?;
        }
        let released = lease.release_grant().await?;
        check!(
            !matches!(released, Released::Released),
            "expected the former holder's release to do nothing, got `Released`"
        );
        stays_taken(&bench, &b, &name, end).await?;
        becomes_free(&bench, &b, &name, request.keep_for).await?;
    }
    Ok(())
}

/// After `raise_floor` for a name, every later token of that name is above the floor, and a lower floor changes
/// nothing.
pub(crate) async fn raised_floor_binds_later_tokens(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let first = a.grant(&name, a.long_ttl()).await?;
    a.release(&first.claim()).await?;
    let floor = Token::new(first.token.get() + FLOOR_AHEAD)?;
    b.admin()?.raise_floor(Some(&name), floor).await?;
    b.admin()?.raise_floor(Some(&name), first.token).await?;
    for node in [&a, &b] {
        let grant = node.grant(&name, node.long_ttl()).await?;
        check!(grant.token > floor, "expected a token above the floor {floor}, got {}", grant.token);
        node.release(&grant.claim()).await?;
    }
    Ok(())
}

/// After `raise_floor` for all names, every later token is above the floor, even for a name that was never used.
pub(crate) async fn floor_of_all_binds_every_name(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let first = a.grant(&name, a.long_ttl()).await?;
    a.release(&first.claim()).await?;
    let floor = Token::new(first.token.get() + FLOOR_AHEAD)?;
    b.admin()?.raise_floor(None, floor).await?;
    b.admin()?.raise_floor(None, first.token).await?;
    for name in [name, bench.name()] {
        let grant = a.grant(&name, a.long_ttl()).await?;
        check!(grant.token > floor, "expected a token above the global floor {floor}, got {}", grant.token);
        a.release(&grant.claim()).await?;
    }
    Ok(())
}

/// After `raise_epoch`, every new token has the new epoch and is larger than all earlier tokens.
pub(crate) async fn raised_epoch_lifts_every_token(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let before = a.grant(&name, a.ttl()).await?;
    a.release(&before.claim()).await?;
    let epoch = b.admin()?.raise_epoch().await?;
    check!(epoch > before.token.epoch(), "expected an epoch above {}, got {epoch}", before.token.epoch());
    let after = a.grant(&name, a.ttl()).await?;
    check!(
        after.token.epoch() >= epoch,
        "expected a token of epoch {epoch} or later, got epoch {}",
        after.token.epoch()
    );
    check!(after.token > before.token, "expected a larger token, got {} after {}", after.token, before.token);
    Ok(())
}

/// Calling `prepare` and `probe` on a store in use leaves its grants unchanged.
pub(crate) async fn prepare_and_probe_change_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    for _ in 0..2 {
        b.admin()?.prepare().await?;
        b.admin()?.probe().await?;
    }
    b.refused(&name, b.ttl()).await?;
    take!(a.renew(&grant.claim(), a.ttl()).await?, RenewAnswer::Renewed { .. } => (), "expected `Renewed` for the holder, got");
    Ok(())
}
