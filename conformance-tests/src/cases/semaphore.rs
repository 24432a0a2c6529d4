//! Semaphores.

use futures_util::FutureExt;
use futures_util::future::try_join;
use leasehold_core::{Error, Fenced, InvalidLock, Lease, LeaseBackend, LeaseName, Lock, Semaphore, WaitMode};

use super::SOON;
use super::join::{Position, join, join_lock};
use super::lock::{joined, lock};
use super::wait::still_waiting;
use crate::case::{check, in_time};
use crate::failure::{answered, check_if_answered};
use crate::history::Action;
use crate::{Bench, Failed, Fate, Node, Op};

/// Whether the store grants permits. Otherwise the client takes them one by one.
fn is_native(node: &Node) -> bool {
    node.store.facets().grants_permits
}

pub(super) fn semaphore(name: &LeaseName) -> Result<Semaphore, Failed> {
    Semaphore::named(name).ok_or_else(|| Failed::new(format!("{name} is too long for a semaphore")))
}

/// Whether a waiter has a place in the store: an entry of the queue, or else the queue's lease, which is the gate.
pub(super) async fn has_waiter(node: &Node, name: &LeaseName) -> Result<bool, Failed> {
    if is_native(node) {
        return Ok(node.client.permits_needed_first(name).await? > 0);
    }
    Ok(node.store_inspect(&semaphore(name)?.queue()).await?.holder().is_some())
}

/// A semaphore never has more holders than its limit, and a release admits a waiter.
pub(crate) async fn limit_is_never_exceeded(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (of_a, of_b) = (lock(&a, &name).limit(2), lock(&b, &name).limit(2));
    let (first, second) = (of_a.try_acquire().await?, of_a.try_acquire().await?);
    let third = answered(of_b.try_acquire().await)?;
    check!(
        matches!(third, Err(Error::Held { .. })),
        "expected `Held` for a third permit with a limit of two, got {third:?}"
    );

    // One for a random permit and one for the gate, or one on each side of the subscription.
    let asked = b.store.count(Op::Acquire) + 2;
    let waiting = join_lock(&bench, Position::FirstForPermits(&a, &name), of_b).await?;
    bench.pass(SOON / 4).await;
    let waiting = still_waiting(waiting, "while both permits are held").await?;
    let attempts = b.store.count(Op::Acquire).saturating_sub(asked);
    let may_poll = is_native(&b) && b.profile().wait != WaitMode::Notify;
    in_time!(
        attempts == 0 || may_poll,
        "expected a waiter not to try permits that are held, but it made {attempts} attempts"
    );
    let (freed, token) = (first.name().clone(), first.token());
    first.release_grant().await?;
    let next = joined(&bench, "the waiter gets the released permit", waiting).await??;
    check!(
        *next.name() == freed && next.token() > token,
        "expected the permit {freed} with a token above {token}, got {next:?}"
    );
    second.complete().await?;
    next.complete().await?;

    let large = lock(&a, &bench.name()).limit(Lock::LIMIT_MAX);
    large.run(async |_| ()).await?;
    let before = a.store.count(Op::Acquire);
    large.run(async |_| ()).await?;
    check_if_answered(
        &bench,
        Action::Release,
        a.store.count(Op::Acquire) == before + 1,
        "expected one attempt for an uncontended permit, but it took more",
    )?;
    Ok(())
}

/// A semaphore refuses a different limit while a permit is held, even if the request was delayed across a change of
/// limit.
pub(crate) async fn limit_changes_only_while_idle(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (of_three, of_one) = (lock(&a, &name).limit(3), lock(&b, &name).limit(1));
    let permit = of_three.try_acquire().await?;
    let other = answered(of_one.try_acquire().await)?;
    check!(
        matches!(other, Err(Error::LimitMismatch { requested: 1, in_use: 3, .. })),
        "expected `LimitMismatch` for a limit of 1 while 3 is in use, got {other:?}"
    );
    let permits = b.client.inspect_permits(&name).await?;
    let tokens: Vec<_> = permits.iter().filter_map(|permit| Some(permit.holder()?.token)).collect();
    check!(
        permits.len() == 3 && tokens == [permit.token()],
        "expected three permits of which one is held, got {permits:?}"
    );
    permit.complete().await?;

    let before = a.store.count(Op::Acquire);
    a.store.set_times(Op::Acquire, Fate::HoldRequest, 1);
    let delayed = tokio::spawn(async move { of_three.try_acquire().await });
    bench.until_true("the delayed request is sent", SOON, || a.store.count(Op::Acquire) > before).await?;
    let only = of_one.try_acquire().await?;
    a.store.open();
    match joined(&bench, "the delayed acquire ends", delayed).await? {
        Err(Error::LimitMismatch { requested: 3, in_use: 1, .. }) => Ok(only.complete().await?),
        Err(error) => Err(error.into()),
        Ok(lease) => Err(Failed::new(format!("expected `LimitMismatch` for the old limit, got {lease:?}"))),
    }
}

/// A store that writes a first limit itself does so once, and not while the limit's guard is held. The write fences a former
/// guard, whose limit was collected, and no later one.
pub(crate) async fn first_limit_fences_only_former_guards(bench: Bench) -> Result<(), Failed> {
    const KEY: &str = Semaphore::LIMIT_KEY;
    let (a, b) = bench.pair().await?;
    let (name, values, others) = (bench.name(), a.fenced()?, b.fenced()?);
    let former = a.grant(&name, a.long_ttl()).await?;
    let beside = others.get_or_put(&name, KEY, b"1").await?;
    check!(beside.is_none(), "expected no write while the guard is held, got {beside:?}");
    a.release(&former.claim()).await?;

    let (first, second) =
        try_join(values.get_or_put(&name, KEY, b"2"), others.get_or_put(&name, KEY, b"3")).await?;
    let stored = values.get(&name, KEY).await?;
    check!(
        [&first, &second].iter().all(|found| found.is_none() || **found == stored),
        "expected one first value, got {first:?} and {second:?}, and then {stored:?}"
    );
    if stored.is_some() {
        let late = values.put(&name, KEY, b"4", former.token).await?;
        check!(late != Fenced::Accepted, "expected a former guard's write to be stale, but it was accepted");
    }
    let later = b.grant(&name, b.long_ttl()).await?;
    let changed = others.put(&name, KEY, b"5", later.token).await?;
    check!(changed == Fenced::Accepted, "expected a later guard's write to be accepted, got {changed:?}");
    b.release(&later.claim()).await?;
    let found = values.get_or_put(&name, KEY, b"6").await?.map(|found| found.value);
    check!(found.as_deref() == Some(b"5"), "expected the stored value to stay, got {found:?}");
    Ok(())
}

async fn taken(node: &Node, name: &LeaseName) -> Result<usize, Failed> {
    Ok(node.client.inspect_permits(name).await?.iter().filter(|permit| permit.holder().is_some()).count())
}

/// A permit that a waiter needs is not given to a later caller.
pub(crate) async fn later_caller_does_not_pass_a_waiter(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (one, both) = (lock(&a, &name).limit(2), lock(&b, &name).limit(2).permits(2));
    let held = one.try_acquire().await?;
    let waiting = join_lock(&bench, Position::FirstForPermits(&a, &name), both).await?;
    // A caller begins with a random permit.
    for _ in 0..12 {
        let later = answered(one.try_acquire().await)?;
        check!(matches!(later, Err(Error::Held { .. })), "expected `Held` behind a waiter, got {later:?}");
        let is_named =
            later.as_ref().is_err_and(|held| held.to_string().contains("at its limit of 2, counting"));
        check!(is_named || !bench.is_built_in(), "expected a refusal that names the waiter, got {later:?}");
    }
    held.complete().await?;
    let both = joined(&bench, "the waiter gets both permits", waiting).await??;
    let count = taken(&a, &name).await?;
    check!(count == 2, "expected both permits to be taken, got {count}");
    Ok(both.complete().await?)
}

/// A call for several permits gets all of them or none, and holds them beyond their first TTL.
pub(crate) async fn several_permits_are_all_or_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (one, both) = (lock(&a, &name).limit(2), lock(&b, &name).limit(2).permits(2));
    let too_many = both.clone().permits(3).acquire().await;
    check!(
        matches!(too_many, Err(Error::Invalid(InvalidLock::Permits { .. }))) && b.store.calls() == 0,
        "expected three permits of two to be rejected before any request, got {too_many:?}"
    );
    let all = both.clone().ttl(b.ttl()).try_acquire().await?;
    bench.pass(b.ttl() * 5 / 4).await;
    let count = taken(&a, &name).await?;
    all.check()?;
    all.release_grant().await?;
    check!(count == 2, "expected both permits to be renewed, but {count} are taken");

    // The rival comes before the last request.
    let mut asked = b.store.count(Op::Acquire) + 1;
    if !is_native(&b) {
        b.store.set_times(Op::Acquire, Fate::Pass, 1);
        asked += 1;
    }
    b.store.then(Op::Acquire, Fate::HoldRequest);
    let racing = tokio::spawn(async move { both.try_acquire().await });
    bench.until_true("the second permit is requested", SOON, || b.store.count(Op::Acquire) >= asked).await?;
    let rival = one.try_acquire().await?;
    b.store.set(Op::Acquire, Fate::Pass);
    b.store.open();
    let refused = answered(joined(&bench, "the call for both permits ends", racing).await?)?;
    check!(
        matches!(refused, Err(Error::Held { .. })),
        "expected `Held` beside a rival's permit, got {refused:?}"
    );
    let count = taken(&a, &name).await?;
    check!(count == 1, "expected only the rival's permit to be taken, got {count}");
    Ok(rival.complete().await?)
}

/// A limit that is set while permits are held applies to all later callers, and stops no holder.
pub(crate) async fn set_limit_stops_no_holder(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (of_a, of_b) = (lock(&a, &name).limit(2), lock(&b, &name).limit(2));
    let mut held: Vec<Lease> = vec![of_a.try_acquire().await?, of_a.try_acquire().await?];
    held.sort_by(|a, b| b.name().cmp(a.name()));
    b.client.set_limit(&name, 1).await?;
    // The permit that stays is above the new limit.
    held.remove(1).release_grant().await?;
    let refused = answered(of_b.try_acquire().await)?;
    check!(
        matches!(refused, Err(Error::Held { .. })),
        "expected `Held` at the lowered limit, got {refused:?}"
    );
    b.client.set_limit(&name, 3).await?;
    held.push(of_b.clone().permits(2).try_acquire().await?);
    let count = taken(&b, &name).await?;
    check!(count == 3, "expected three permits to be taken at the raised limit, got {count}");
    b.client.reset_limit(&name).await?;
    let other = answered(of_b.try_acquire().await)?;
    check!(
        matches!(other, Err(Error::Held { .. })),
        "expected `Held` above the callers' limit after a reset, got {other:?}"
    );
    for lease in held {
        lease.complete().await?;
    }
    Ok(())
}

/// A waiter outlasts a pause and a limit that is too low for it, blocks nobody meanwhile, and is served after a reset.
pub(crate) async fn waiter_outlasts_limit_changes(bench: Bench) -> Result<(), Failed> {
    /// Waiters read the limit every 2 s.
    const NOTICED: std::time::Duration = SOON.saturating_mul(5);
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (one, two) = (lock(&a, &name).limit(3), lock(&b, &name).limit(3).permits(2));
    one.try_acquire().await?.complete().await?;
    a.client.set_limit(&name, 0).await?;
    let paused = answered(one.try_acquire().await)?;
    check!(matches!(paused, Err(Error::Held { .. })), "expected `Held` in a pause, got {paused:?}");

    let waiting = join_lock(&bench, Position::FirstForPermits(&a, &name), two).await?;
    a.client.set_limit(&name, 1).await?;
    let passing = answered(one.try_acquire().await)?;
    check!(passing.is_ok(), "expected a permit beside a waiter that is above the limit, got {passing:?}");
    let has_left = async || Ok((!has_waiter(&a, &name).await?).then_some(()));
    bench.until("the waiter leaves the queue", NOTICED, has_left).await?;
    let waiting = still_waiting(waiting, "while the limit is too low").await?;

    a.client.reset_limit(&name).await?;
    bench.until_true("the waiter is served after the reset", NOTICED, || waiting.is_finished()).await?;
    waiting.await??.complete().await?;
    Ok(passing?.complete().await?)
}

/// A waiter for several permits that has lost its place in a pause of its process rejoins, and is served.
pub(crate) async fn paused_waiter_rejoins(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (one, both) = (lock(&a, &name).limit(2), lock(&b, &name).ttl(b.ttl() * 2).limit(2).permits(2));
    let held = one.try_acquire().await?;
    let (pause, mut is_paused) = tokio::sync::watch::channel(false);
    let acquire = |observer| async move {
        let mut acquire = std::pin::pin!(both.acquire_observed(observer));
        loop {
            tokio::select! {
                lease = &mut acquire => return lease,
                true = is_paused.wait_for(|it| *it).map(|paused| paused.is_ok()) => {}
            }
            let _ = is_paused.wait_for(|it| !*it).await;
        }
    };
    let waiting = join(&bench, Position::FirstForPermits(&a, &name), acquire).await?;
    let is_queued = async |expected| Ok((has_waiter(&a, &name).await? == expected).then_some(()));
    bench.pass(SOON / 4).await;
    bench.until_true("the waiter sleeps", SOON, || b.store.is_idle()).await?;
    // Neither its task nor its renewals run.
    pause.send_replace(true);
    b.store.set(Op::Renew, Fate::Refuse);
    let lapse = b.ttl() * 2 + b.profile().expiry_lag + SOON * 10;
    bench.until("the paused waiter loses its place", lapse, async || is_queued(false).await).await?;
    b.store.set(Op::Renew, Fate::Pass);
    pause.send_replace(false);
    bench.until("the waiter rejoins", SOON * 5, async || is_queued(true).await).await?;
    let waiting = still_waiting(waiting, "while a permit is held").await?;
    held.complete().await?;
    bench.until_true("the waiter gets both permits", SOON * 5, || waiting.is_finished()).await?;
    Ok(waiting.await??.complete().await?)
}
