//! What a passing error costs a caller that does not wait, or that has stopped waiting: nothing.

use std::time::Duration;

use leasehold_core::{Expiry, Lock};

use super::join::{Position, join_lock};
use super::lock::lock;
use super::{SOON, becomes_free};
use crate::case::check;
use crate::checker::Property;
use crate::{Bench, Failed, Fate, Op};

/// Shorter than the time that an exit gives a waiter to leave, which is longer where its entry lives as long as a session.
const OUTAGE: Duration = Duration::from_millis(200);
const SESSION_OUTAGE: Duration = Duration::from_millis(2_200);

/// A try repeats a request that was rejected or whose reply was lost, so that it uses a grant for which others were refused.
pub(crate) async fn try_repeats_a_failed_request(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let mut kinds: Vec<fn(Lock) -> Lock> = vec![|exclusive| exclusive];
    if a.profile().shared == leasehold_core::Declared::Yes {
        kinds.push(Lock::shared);
    }
    if a.fenced().is_ok() {
        kinds.push(|lock| lock.limit(1));
    }
    for kind in kinds {
        for fate in [Fate::BreakReply, Fate::Refuse] {
            let (lock, before) =
                (kind(lock(&a, &bench.name()).ttl(a.long_ttl())), a.store.count(Op::Acquire));
            a.store.set_times(Op::Acquire, fate, 1);
            let trying = tokio::spawn(async move { lock.try_acquire().await });
            bench
                .until_true("the try ends", Bench::OPERATION_TIMEOUT + SOON, || trying.is_finished())
                .await?;
            let lease = trying.await??;
            let requests = a.store.count(Op::Acquire) - before;
            check!(requests >= 2, "expected a second request after {fate:?}, got {requests} in all");
            lease.complete().await?;
        }
    }
    Ok(())
}

/// A waiter that is cancelled during a short outage leaves the queue before its process exits, and so blocks nobody.
pub(crate) async fn waiter_leaves_through_an_outage(bench: Bench) -> Result<(), Failed> {
    let (a, link) = bench.linked_node().await?;
    let (b, name) = (bench.node().await?, bench.name());
    // Whoever asks through a broken connection seems to sleep.
    bench.excuse(Property::H9);
    let holder = lock(&b, &name).ttl(b.long_ttl()).try_acquire().await?;
    let waiter = lock(&a, &name).ttl(a.long_ttl().max(SESSION_OUTAGE * 5).min(a.profile().ttl_max));
    let waiting = join_lock(&bench, Position::Nth(&b, &name, 1), waiter).await?;
    link.reset_new();
    link.reset();
    waiting.abort();
    check!(waiting.await.is_err(), "expected the waiter to wait until it was cancelled, but it ended");
    bench.pass(if a.profile().expiry == Expiry::Session { SESSION_OUTAGE } else { OUTAGE }).await;
    link.accept();
    a.client.flush(Duration::MAX).await;
    // As after an exit, nothing more arrives.
    link.reset_new();
    link.reset();
    holder.complete().await?;
    becomes_free(&bench, &b, &name, SOON).await?;
    link.accept();
    Ok(())
}
