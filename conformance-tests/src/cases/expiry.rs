//! Grants and leases end on time: never early, and not much later (I3, I11).

use std::time::{Duration, Instant, SystemTime};

use leasehold_core::{AcquireError, EndReason, LeaseClient, LeaseState, RenewAnswer, Wait};

use super::{SOON, anchored, becomes_free, deadline, not_expired, stays_taken};
use crate::case::{check, check_until, in_time, take};
use crate::{Bench, Failed, Fate, Op};

/// A grant excludes other owners for its whole TTL, and the name is free soon afterwards.
pub(crate) async fn grant_runs_out_on_time(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.ttl()).await?;
    let refusals = stays_taken(&bench, &b, &name, grant.anchor + grant.ttl).await?;
    in_time!(refusals > 0, "expected a refused attempt before the expiry, but none completed in time");
    becomes_free(&bench, &b, &name, grant.ttl + SOON).await?;
    Ok(())
}

/// `inspect` does not show an expired grant.
pub(crate) async fn expired_grant_is_not_shown(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.ttl()).await?;
    let is_shown = a.store_inspect(&name).await?.holder().is_some();
    check_until!(
        bench,
        grant.anchor + grant.ttl,
        is_shown,
        "expected `inspect` to show a new grant, but it shows no holder"
    );
    let gone = async || {
        let seen = a.store_inspect(&name).await?;
        Ok((seen.holders.is_empty() && seen.free_in.is_none()).then_some(()))
    };
    bench.until("`inspect` stops showing the expired grant", a.ttl() * 2, gone).await?;
    Ok(())
}

/// I2: an owner that acquires again after its grant expired gets a larger token, even if nobody held the name
/// meanwhile.
pub(crate) async fn own_expired_grant_is_a_new_one(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let request = a.request(&bench.name(), a.ttl());
    let first = a.granted(&request).await?;
    let gone = async || Ok(a.store_inspect(&request.name).await?.free_in.is_none().then_some(()));
    bench.until("`inspect` stops showing the expired grant", a.ttl() * 2, gone).await?;
    let second = a.granted(&request).await?;
    check!(second.token > first.token, "expected a larger token, got {} after {}", second.token, first.token);
    Ok(())
}

/// I3: a grant's anchor plus its TTL is never later than its expiry in the store, also when the owner repeats the
/// acquire.
pub(crate) async fn grant_promises_no_more_than_the_store(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let request = a.request(&bench.name(), a.ttl());
    for _ in 0..3 {
        let grant = a.granted(&request).await?;
        anchored(&bench, &a, &request.name, (grant.anchor, grant.ttl)).await?;
        bench.pass(a.ttl() / 3).await;
    }
    Ok(())
}

/// I3: a client's second grant lasts for its whole TTL, even if the store ties it to a session that began earlier.
pub(crate) async fn second_grant_promises_no_more_than_the_store(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    a.grant(&bench.name(), a.ttl()).await?;
    bench.pass(a.ttl() * 7 / 10).await;
    let name = bench.name();
    let second = a.grant(&name, a.ttl()).await?;
    let refusals = stays_taken(&bench, &b, &name, second.anchor + second.ttl).await?;
    in_time!(refusals > 0, "expected a refused attempt before the expiry, but none completed in time");
    becomes_free(&bench, &b, &name, second.ttl + SOON).await?;
    Ok(())
}

/// I11: renewing one lease does not keep another grant of the same client alive beyond its TTL.
pub(crate) async fn neighbour_keeps_no_grant_alive(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let (kept, left) = (bench.name(), bench.name());
    let lease = a.lease(&kept, &a.settings()).await?;
    let grant = a.grant(&left, a.ttl()).await?;
    stays_taken(&bench, &b, &left, grant.anchor + grant.ttl).await?;
    becomes_free(&bench, &b, &left, SOON).await?;
    lease.check()?;
    b.refused(&kept, b.ttl()).await?;
    lease.release_grant().await?;
    Ok(())
}

/// When the owner repeats its acquire, the expiry is reset to the requested TTL, even to an earlier time.
pub(crate) async fn asking_again_starts_the_countdown_anew(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let request = a.request(&bench.name(), a.ttl());
    a.granted(&request).await?;
    bench.pass(a.ttl() * 2 / 3).await;
    let again = a.granted(&request).await?;
    stays_taken(&bench, &b, &request.name, again.anchor + again.ttl).await?;

    let mut request = a.request(&bench.name(), a.long_ttl());
    a.granted(&request).await?;
    request.store_ttl = a.ttl();
    let again = a.granted(&request).await?;
    let left = b.store_inspect(&request.name).await?.free_in;
    // The half that a session keeps has that session's ttl.
    let is_mixed = a.profile().expiry == leasehold_core::Expiry::Mixed;
    let most = if is_mixed { a.long_ttl().max(again.ttl) } else { again.ttl } + a.profile().ttl_granularity;
    check!(
        left.is_none_or(|left| left <= most),
        "got {left:?} remaining, expected at most the new TTL of {:?}",
        again.ttl
    );
    Ok(())
}

/// A renewal resets the expiry to the requested TTL.
pub(crate) async fn renewal_starts_the_countdown_anew(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.ttl()).await?;
    bench.pass(a.ttl() / 2).await;
    let sent_at = bench.now();
    let answer = a.renew(&grant.claim(), a.ttl()).await?;
    let is_renewed = matches!(answer, RenewAnswer::Renewed { .. });
    check_until!(
        bench,
        grant.anchor + grant.ttl,
        is_renewed,
        "expected `Renewed` after half the TTL, got {answer:?}"
    );
    stays_taken(&bench, &b, &name, sent_at + a.ttl()).await?;
    becomes_free(&bench, &b, &name, a.ttl()).await?;
    Ok(())
}

/// I3: the holder's deadline counts from before the request was sent, not from the response.
pub(crate) async fn deadline_is_counted_from_the_request(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let name = bench.name();
    let delay = (a.ttl() / 4).min(Bench::OPERATION_TIMEOUT / 2);
    a.store.set(Op::Acquire, Fate::HoldReply);
    let acquiring = tokio::spawn({
        let (client, name, settings) = (a.client.clone(), name.clone(), a.settings());
        async move { client.try_acquire(&name, &settings).await }
    });
    bench.until_true("the request goes out", SOON, || a.store.count(Op::Acquire) == 1).await?;
    // The client read its clock before this.
    let sent_by = a.store.log()[0].at;
    bench.pass(delay).await;
    let replied = bench.now();
    a.store.open();
    let lease = match acquiring.await?? {
        leasehold_core::TryAcquire::Granted(lease) => lease,
        leasehold_core::TryAcquire::Held(seen) => {
            return Err(Failed::new(format!("expected a grant, got the refusal {seen:?}")));
        }
    };
    let until = deadline(&lease)?;
    check!(replied.since(sent_by) >= delay, "the reply was not late");
    check!(
        until <= sent_by + a.ttl(),
        "expected a deadline within one TTL of the request, but it is {:?} after it",
        until.since(sent_by)
    );
    Ok(())
}

/// A grant whose response arrives after the holder's deadline is released and reported as `GrantedTooLate`.
/// A caller that still waits asks again.
pub(crate) async fn grant_that_comes_too_late_is_given_back(bench: Bench) -> Result<(), Failed> {
    // Half of every ttl is margin here: three quarters of one are too late for the holder, and early
    // enough for the store.
    let ttl = bench.node().await?.ttl();
    let a = bench.node_with(|profile| profile.with_margin(ttl / 2)).await?;
    let b = bench.node().await?;
    let name = bench.name();
    let patient = LeaseClient::with_operation_timeout(std::sync::Arc::new(a.store.clone()), &a.watchdog, ttl);
    a.store.set_times(Op::Acquire, Fate::HoldReply, 1);
    let acquiring = tokio::spawn({
        let (patient, name, settings) = (patient.clone(), name.clone(), a.settings().ttl(ttl));
        async move { patient.try_acquire(&name, &settings).await }
    });
    bench.until_true("the request goes out", SOON, || a.store.count(Op::Acquire) == 1).await?;
    bench.pass(ttl * 3 / 4).await;
    in_time!(
        b.store_inspect(&name).await?.holder().is_some(),
        "expected the store to show the grant, but it had expired or not arrived"
    );
    a.store.open();
    bench.until_true("the acquire returns", SOON, || acquiring.is_finished()).await?;
    let error = take!(acquiring.await?, Err(error) => error, "expected `GrantedTooLate`, got");
    let AcquireError::GrantedTooLate { took, ttl: granted, .. } = error else {
        return Err(Failed::unexpected("`GrantedTooLate`", &error));
    };
    check!(
        took >= ttl / 2 && granted >= ttl,
        "expected the error to report the delay and the TTL, got {took:?} and {granted:?}"
    );
    // Sooner than it would run out, where that can be told apart.
    let within = if bench.manual().is_some() { ttl / 8 } else { ttl };
    becomes_free(&bench, &b, &name, within).await?;
    bench
        .until_true("the client releases the late grant", Duration::ZERO, || a.store.count(Op::Release) > 0)
        .await?;

    let before = a.store.count(Op::Acquire);
    a.store.set_times(Op::Acquire, Fate::HoldReply, 1);
    let waiting = tokio::spawn({
        let (name, settings) = (bench.name(), a.settings().ttl(ttl));
        async move { patient.acquire(&name, &settings, Wait::Forever).await }
    });
    bench.until_true("the waiter's request goes out", SOON, || a.store.count(Op::Acquire) > before).await?;
    bench.pass(ttl * 3 / 4).await;
    a.store.open();
    bench.until_true("the wait ends", ttl + SOON, || waiting.is_finished()).await?;
    let lease = waiting.await?.map_err(|error| Failed::unexpected("a waiter to ask again", &error))?;
    Ok(lease.complete().await?)
}

/// A fixed lease is never renewed automatically, and ends after one TTL.
pub(crate) async fn fixed_lease_ends_after_one_ttl(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let start = bench.now();
    let lease = a.lease(&name, &a.settings().fixed()).await?;
    let over = async || Ok(lease.check().is_err().then(|| bench.now()));
    let (at, _) = bench.until("the lease ends", a.ttl() + SOON, over).await?;
    check!(
        at.since(start) + a.ttl() / 4 >= a.ttl(),
        "expected the lease to last about one TTL, but it ended after {:?}",
        at.since(start)
    );
    check!(
        a.store.count(Op::Renew) == 0,
        "expected no renewal of a fixed lease, got {}",
        a.store.count(Op::Renew)
    );
    becomes_free(&bench, &b, &name, a.ttl()).await?;
    Ok(())
}

/// I11: a lease ends at its `max_hold` despite successful renewals, and its name becomes free.
pub(crate) async fn max_hold_ends_the_lease(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let max_hold = a.ttl() * 2;
    let start = bench.now();
    let lease = a.lease(&name, &a.settings().max_hold(max_hold)).await?;
    ends_at(&bench, &lease, start + max_hold, EndReason::MaxHold).await?;
    becomes_free(&bench, &b, &name, a.ttl() + SOON).await?;
    Ok(())
}

/// I11: a lease ends at the wall-clock `deadline` in its settings, and its name becomes free.
pub(crate) async fn business_deadline_ends_the_lease(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let left = a.ttl() * 2;
    let start = bench.now();
    let read = Instant::now();
    let lease = a.lease(&name, &a.settings().deadline(SystemTime::now() + left)).await?;
    // The wall clock goes on until the grant, also where the boot clock is virtual.
    let end = start + left.saturating_sub(read.elapsed());
    ends_at(&bench, &lease, end, EndReason::Deadline).await?;
    becomes_free(&bench, &b, &name, a.ttl() + SOON).await?;
    Ok(())
}

async fn ends_at(
    bench: &Bench,
    lease: &leasehold_core::Lease,
    end: leasehold_core::BootTime,
    reason: EndReason,
) -> Result<(), Failed> {
    /// Two clocks are never read at the same moment.
    const READING: Duration = Duration::from_millis(2);
    let within = end.since(bench.now()) + SOON;
    let over = async || Ok(lease.check().is_err().then(|| bench.now()));
    let (at, _) = bench.until("the lease ends", within, over).await?;
    not_expired(lease)?;
    check!(
        at + READING >= end,
        "expected the lease to last until its limit, but it ended {:?} earlier",
        end.since(at)
    );
    let state = lease.state();
    check!(state == LeaseState::Ended(reason), "expected `Ended({reason:?})`, got {state:?}");
    bench.until_true("the cancellation token fires", SOON, || lease.cancelled().is_cancelled()).await?;
    Ok(())
}

/// A lease with `progress_every` lasts while its holder reports progress, and ends with a call of `on_overrun` when the
/// reports stop.
pub(crate) async fn lease_without_progress_ends(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    // Longer than a busy machine keeps this case waiting.
    let every = a.ttl() * 2;
    let (tell, told) = std::sync::mpsc::channel();
    let settings =
        a.settings().progress_every(every).on_overrun(move |over| _ = tell.send(over.state.clone()));
    let lease = a.lease(&name, &settings).await?;
    let mut reported = bench.now();
    for _ in 0..10 {
        bench.pass(a.ttl() / 4).await;
        // Read first: a pause after the report must not make the end look early.
        let now = bench.now();
        lease.check()?;
        lease.report_progress();
        reported = now;
    }
    ends_at(&bench, &lease, reported + every, EndReason::NoProgress).await?;
    let heard = || told.try_recv() == Ok(LeaseState::Ended(EndReason::NoProgress));
    bench.until_true("`on_overrun` is called", SOON, heard).await?;
    becomes_free(&bench, &b, &name, a.ttl() + SOON).await?;
    Ok(())
}

/// A lease reports `NearLimit` ahead of its `max_hold`, and calls `on_overrun` once when it ends there.
pub(crate) async fn limit_is_announced_and_its_end_is_told(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let max_hold = a.ttl() * 2;
    let (tell, told) = std::sync::mpsc::channel();
    let settings = a.settings().max_hold(max_hold).on_overrun(move |over| _ = tell.send(over.state.clone()));
    let start = bench.now();
    let lease = a.lease(&bench.name(), &settings).await?;
    let states = lease.states();
    let near = || matches!(*states.borrow(), LeaseState::NearLimit { limit: EndReason::MaxHold, .. });
    bench.until_true("the limit is announced", max_hold, near).await?;
    let after = bench.now().since(start);
    let due = max_hold * 4 / 5;
    check!(after + SOON >= due, "expected `NearLimit` after {due:?}, got it after {after:?}");
    in_time!(
        after <= bench.patient(due + bench.step()),
        "expected `NearLimit` after {due:?}, got it after {after:?}"
    );
    lease.check()?;
    check_until!(
        bench,
        start + max_hold,
        told.try_recv().is_err(),
        "expected no call of `on_overrun` before the limit, but there was one"
    );
    ends_at(&bench, &lease, start + max_hold, EndReason::MaxHold).await?;
    let mut state = None;
    let heard = || {
        state = state.take().or(told.try_recv().ok());
        state.is_some()
    };
    bench.until_true("`on_overrun` is called", SOON, heard).await?;
    check!(
        state == Some(LeaseState::Ended(EndReason::MaxHold)),
        "expected `on_overrun` to get `Ended(MaxHold)`, got {state:?}"
    );
    drop(lease);
    bench.settle().await;
    check!(told.try_recv().is_err(), "expected one call of `on_overrun`, got two");
    Ok(())
}

/// A permit from `Lease::permit` is valid for the requested time, and never longer than its lease.
pub(crate) async fn permit_lasts_as_long_as_asked(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let ttl = a.ttl() * 2;
    let lease = a.lease(&bench.name(), &a.settings().ttl(ttl).fixed()).await?;
    check!(lease.permit(ttl * 2).is_err(), "expected no permit for two TTLs, but one was issued");
    let needed = ttl / 4;
    let permit = lease.permit(needed)?;
    permit.check()?;
    check!(
        permit.token() == lease.token() && permit.remaining() <= needed,
        "expected a permit with the lease's token for at most {needed:?}, got {permit:?}"
    );
    bench.pass(needed).await;
    let over = take!(permit.check(), Err(over) => over, "expected the permit to expire after its time, got");
    lease.check()?;
    check!(
        matches!(over.state, LeaseState::AtRisk { .. }),
        "expected `AtRisk` for an expired permit, got {over:?}"
    );
    lease.permit(needed)?.check()?;
    bench.pass(ttl).await;
    let over = take!(permit.check(), Err(over) => over, "expected the permit to expire with its lease, got");
    check!(over.state.is_loss(), "expected a loss for a permit of a lost lease, got {over:?}");
    Ok(())
}

/// `ensure` refuses a step that needs more time than is left, while the lease is valid.
pub(crate) async fn step_that_does_not_fit_is_refused(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let lease = a.lease(&bench.name(), &a.settings().fixed()).await?;
    lease.ensure(a.ttl() / 8)?;
    let over = lease.ensure(a.ttl() * 2).err();
    lease.check()?;
    check!(
        over.as_ref().is_some_and(|over| matches!(over.state, LeaseState::AtRisk { .. })),
        "expected `ensure` to refuse two TTLs with `AtRisk`, got {over:?}"
    );
    lease.release_grant().await?;
    Ok(())
}
