//! Semaphores.

use leasehold_core::{Error, Lock, WaitMode};

use super::SOON;
use super::lock::{joined, lock};
use super::wait::still_waiting;
use crate::case::{check, in_time};
use crate::failure::{answered, check_if_answered};
use crate::history::Action;
use crate::{Bench, Failed, Fate, Op};

/// A semaphore never has more holders than its limit, and a release admits a waiter. The waiter does not poll if the
/// store notifies.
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

    let waiting = tokio::spawn(async move { of_b.acquire().await });
    // Two for the try, two for the scan, the gate, and two for each permit: before and after subscribing.
    let asked = 9;
    bench
        .until_true("the waiter has tried every permit", SOON * 2, || b.store.count(Op::Acquire) >= asked)
        .await?;
    bench.pass(SOON / 4).await;
    let waiting = still_waiting(waiting, "while both permits are held").await?;
    let polls = b.store.count(Op::Acquire) - asked;
    in_time!(
        b.profile().wait == WaitMode::Poll || polls <= 2,
        "expected a notified waiter not to poll, but it made {polls} more attempts"
    );
    let (freed, token) = (first.name().clone(), first.token());
    first.release().await?;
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
