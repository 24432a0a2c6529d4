//! Semaphores.

use leasehold_core::{Error, Lock, WaitMode};

use super::SOON;
use super::lock::{joined, lock};
use crate::case::check;
use crate::{Bench, Failed, Fate, Op};

/// At most `limit` permits are held. A release admits a waiter, which does not poll where the store notifies.
pub(crate) async fn limit_is_never_exceeded(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (of_a, of_b) = (lock(&a, &name).limit(2), lock(&b, &name).limit(2));
    let (first, second) = (of_a.try_acquire().await?, of_a.try_acquire().await?);
    let third = of_b.try_acquire().await;
    check!(matches!(third, Err(Error::Held { .. })), "a third permit of two: {third:?}");

    let waiting = tokio::spawn(async move { of_b.acquire().await });
    // Two for the try, two for the scan, the gate, and two for each permit: before and after subscribing.
    let asked = 9;
    bench.until_true("the wait begins", SOON * 2, || b.store.count(Op::Acquire) >= asked).await?;
    bench.pass(SOON / 4).await;
    check!(!waiting.is_finished(), "a waiter got a third permit of two");
    let polls = b.store.count(Op::Acquire) - asked;
    check!(b.profile().wait == WaitMode::Poll || polls <= 2, "the waiter asked {polls} more times");
    let (freed, token) = (first.name().clone(), first.token());
    first.release().await?;
    let next = joined(&bench, "the released permit", waiting).await??;
    check!(*next.name() == freed && next.token() > token, "after {freed} with token {token}: {next:?}");
    second.complete().await?;
    next.complete().await?;

    let large = lock(&a, &bench.name()).limit(Lock::LIMIT_MAX);
    large.run(async |_| ()).await?;
    let before = a.store.count(Op::Acquire);
    large.run(async |_| ()).await?;
    check!(a.store.count(Op::Acquire) == before + 1, "an uncontended permit took more than one attempt");
    Ok(())
}

/// Another limit is refused while a permit is held, also for a client whose request was delayed across the change.
pub(crate) async fn limit_changes_only_while_idle(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (of_three, of_one) = (lock(&a, &name).limit(3), lock(&b, &name).limit(1));
    let permit = of_three.try_acquire().await?;
    let other = of_one.try_acquire().await;
    check!(matches!(other, Err(Error::LimitMismatch { requested: 1, in_use: 3, .. })), "{other:?}");
    let permits = b.client.inspect_permits(&name).await?;
    let tokens: Vec<_> = permits.iter().filter_map(|permit| Some(permit.holder()?.token)).collect();
    check!(permits.len() == 3 && tokens == [permit.token()], "one of three permits is held: {permits:?}");
    permit.complete().await?;

    let before = a.store.count(Op::Acquire);
    a.store.set_times(Op::Acquire, Fate::HoldRequest, 1);
    let delayed = tokio::spawn(async move { of_three.try_acquire().await });
    bench.until_true("the delayed request", SOON, || a.store.count(Op::Acquire) > before).await?;
    let only = of_one.try_acquire().await?;
    a.store.open();
    match joined(&bench, "the delayed client", delayed).await? {
        Err(Error::LimitMismatch { requested: 3, in_use: 1, .. }) => Ok(only.complete().await?),
        Err(error) => Err(error.into()),
        Ok(lease) => Err(Failed::new(format!("a permit under the old limit: {lease:?}"))),
    }
}
