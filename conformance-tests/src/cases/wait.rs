//! Waiting: woken at once where the store tells, and never for ever (I9).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::{
    AcquireError, Attempt, BackendError, Contention, Lease, LeaseBackend, LeaseName, PollWaiter, Released,
    Settings, Wait, WaitMode,
};
use tokio::task::JoinHandle;

use super::join::{Position, join, waiter};
use super::{SOON, becomes_free};
use crate::case::{check, check_until, in_time, take};
use crate::checker::Property;
use crate::fixtures::Observer;
use crate::{Bench, Failed, Node, Op};

/// An acquire on its way, in a task of its own.
pub(super) fn acquiring(
    node: &Node,
    name: &LeaseName,
    settings: Settings,
    wait: Wait,
) -> JoinHandle<Result<Lease, AcquireError>> {
    let (client, name) = (node.client.clone(), name.clone());
    tokio::spawn(async move { client.acquire(&name, &settings, wait).await })
}

/// Returns an acquire that must not have finished yet. If it has failed, its error decides the type of the failure.
pub(super) async fn still_waiting<E: std::error::Error>(
    acquire: JoinHandle<Result<Lease, E>>,
    when: &str,
) -> Result<JoinHandle<Result<Lease, E>>, Failed> {
    if !acquire.is_finished() {
        return Ok(acquire);
    }
    let lease = acquire.await??;
    Err(Failed::new(format!("expected the waiter to keep waiting {when}, but it was granted"))
        .about([lease.name()]))
}

/// I9: a release between a refused attempt and the call of `Waiter::wait` still wakes the waiter.
pub(crate) async fn wake_between_attempt_and_wait_is_kept(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let request = b.request(&name, b.ttl());
    let mut waiter = b.store.waiter(&request).await?;
    b.refused(&name, b.ttl()).await?;
    a.release(&grant.claim()).await?;
    // A moment for a store whose notification travels.
    bench.pass(Duration::from_millis(50)).await;
    let waited = tokio::spawn(async move {
        let seen = Contention::new(None, Some(Duration::from_secs(3600)));
        waiter.wait(&seen).await;
    });
    bench.until_true("`wait` returns for the earlier release", SOON, || waited.is_finished()).await?;
    Ok(())
}

/// A waiter is granted the name soon after its release, long before the released grant would have expired.
pub(crate) async fn release_wakes_a_waiter(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    // With a short TTL, the refresh of a queue entry would stand in for the notification.
    let acquire = waiter(&bench, &b, &name, b.settings().ttl(b.long_ttl())).await?;
    let acquire = still_waiting(acquire, "while the name is held").await?;
    a.release(&grant.claim()).await?;
    bench.until_true("the waiter is granted", SOON, || acquire.is_finished()).await?;
    let lease = acquire.await??;
    check!(
        lease.token() > grant.token,
        "expected a larger token, got {} after {}",
        lease.token(),
        grant.token
    );
    Ok(())
}

/// I9: a waiter is granted the name soon after the holder's grant expires, and not before.
pub(crate) async fn expiry_wakes_a_waiter(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.ttl()).await?;
    let acquire = acquiring(&b, &name, b.settings(), Wait::Forever);
    bench.until_true("the waiter is granted", a.ttl() + SOON, || acquire.is_finished()).await?;
    let early = (grant.anchor + grant.ttl).since(bench.now());
    let lease = acquire.await??;
    check!(early.is_zero(), "expected a grant after the holder's expiry, got one {early:?} before it");
    lease.release_grant().await?;
    Ok(())
}

/// I9: a waiter that gets no notifications is still granted the name when the holder's grant would have expired.
pub(crate) async fn lost_notifications_only_delay(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    b.store.lose_wakes();
    bench.excuse(Property::H9);
    let name = bench.name();
    let grant = a.grant(&name, a.ttl()).await?;
    let acquire = waiter(&bench, &b, &name, b.settings()).await?;
    a.release(&grant.claim()).await?;
    bench.until_true("the waiter is granted", a.ttl() + SOON, || acquire.is_finished()).await?;
    acquire.await??.release_grant().await?;
    Ok(())
}

/// A dropped waiter leaves the queue and does not block the name.
pub(crate) async fn dropped_waiter_leaves_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let request = b.request(&name, b.ttl());
    let waiter = b.store.waiter(&request).await?;
    let seen = a.store_inspect(&name).await?.waiting;
    check_until!(
        bench,
        request.sent_at + b.ttl(),
        seen.is_none_or(|waiting| waiting >= 1),
        "expected `inspect` to count the waiter or give no count, got 0"
    );
    drop(waiter);
    let nobody = async || Ok((a.store_inspect(&name).await?.waiting.unwrap_or(0) == 0).then_some(()));
    bench.until("`inspect` shows no waiter", SOON, nobody).await?;
    a.release(&grant.claim()).await?;
    check!(b.is_free(&name).await?.is_some(), "expected a free name, but the dropped waiter still blocks it");
    Ok(())
}

/// A wait with a time limit fails with `TimedOut` soon after that limit, not before, and names the holder.
pub(crate) async fn wait_ends_with_the_holder_seen(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let limit = b.ttl() / 2;
    let start = bench.now();
    let acquire = acquiring(&b, &name, b.settings(), Wait::AtMost(limit));
    bench.until_true("the wait ends", limit + SOON, || acquire.is_finished()).await?;
    let early = (start + limit).since(bench.now());
    let (waited, seen) = match take!(acquire.await?, Err(error) => error, "expected `TimedOut`, got") {
        AcquireError::TimedOut { waited, seen, .. } => (waited, seen),
        other => return Err(Failed::unexpected("`TimedOut`", &other)),
    };
    check!(early.is_zero(), "expected a wait of {limit:?}, but it ended {early:?} early");
    check!(waited >= limit, "expected a reported wait of at least {limit:?}, got {waited:?}");
    let holder = seen.holder.map(|h| h.token);
    check!(holder == Some(grant.token), "expected the error to show the holder's token, got {holder:?}");
    // B91: nothing of it comes back when the name is free.
    a.release(&grant.claim()).await?;
    match a.attempt(&a.request(&name, a.long_ttl())).await? {
        Attempt::Granted(grant) => a.release(&grant.claim()).await.map(drop),
        Attempt::Held(seen) => {
            check!(seen.holder.is_none(), "expected a free name, but the timed-out waiter took it");
            // A client waits only briefly for the removal of its entry, and finishes it in the background.
            Err(Failed::timing(
                "expected a free name, but the timed-out waiter's queue entry still blocks it",
            ))
        }
    }
}

/// A holder that releases and immediately acquires again does not always win against a waiter in another process.
pub(crate) async fn resigned_holder_lets_a_waiter_go_first(bench: Bench) -> Result<(), Failed> {
    /// A waiter on a busy machine may be too slow for a yield or two.
    const TERMS: u32 = 10;
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    for _ in 0..TERMS {
        let lease = a.lease(&name, &a.settings()).await?;
        let rival = waiter(&bench, &b, &name, b.settings()).await?;
        // Long enough that a yield is owed, in real and in virtual time.
        bench.pass(a.ttl()).await;
        let has_rival_finished = rival.is_finished();
        lease.check()?;
        let rival =
            if has_rival_finished { still_waiting(rival, "while the name is held").await? } else { rival };
        let again = tokio::spawn({
            let (client, name, settings) = (a.client.clone(), name.clone(), a.settings());
            async move {
                let released = lease.release_grant().await;
                (released, client.acquire(&name, &settings, Wait::Forever).await)
            }
        });
        let granted = || rival.is_finished() || again.is_finished();
        bench.until_true("the former holder or the rival is granted", SOON, granted).await?;
        if rival.is_finished() {
            rival.await??.release_grant().await?;
            bench.until_true("the former holder is granted again", SOON, || again.is_finished()).await?;
            stood_again(again.await?).await?;
            return Ok(());
        }
        stood_again(again.await?).await?;
        bench.until_true("the rival is granted", SOON, || rival.is_finished()).await?;
        rival.await??.release_grant().await?;
    }
    Err(Failed::timing(format!(
        "expected the waiting rival to win once, but the former holder won {TERMS} times"
    )))
}

async fn stood_again(
    (released, lease): (Result<Released, BackendError>, Result<Lease, AcquireError>),
) -> Result<(), Failed> {
    released?;
    lease?.release_grant().await?;
    Ok(())
}

/// B40: a wait may last longer than the TTL, and the grant at its end still has its full TTL.
pub(crate) async fn wait_may_exceed_the_ttl(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let acquire = acquiring(&b, &name, b.settings(), Wait::AtMost(a.long_ttl()));
    bench.pass(b.ttl() * 2).await;
    let acquire = still_waiting(acquire, "while the name is held").await?;
    a.release(&grant.claim()).await?;
    bench.until_true("the waiter is granted", SOON, || acquire.is_finished()).await?;
    let lease = acquire.await??;
    in_time!(
        lease.remaining() > b.ttl() / 2,
        "got {:?} remaining after a long wait, expected most of the TTL of {:?}",
        lease.remaining(),
        b.ttl()
    );
    Ok(())
}

/// B37: fifty tasks of one client that wait for one name are served in arrival order, with one waiter in the store.
pub(crate) async fn local_waiters_are_served_in_order(bench: Bench) -> Result<(), Failed> {
    const WAITERS: usize = 50;
    let a = bench.node().await?;
    let name = bench.name();
    let settings = a.settings().ttl(a.long_ttl());
    let first = a.lease(&name, &settings).await?;
    let served = Arc::new(Mutex::new(Vec::new()));
    let (mut tasks, began) = (Vec::new(), bench.now());
    for i in 0..WAITERS {
        let (client, name, settings, served) =
            (a.client.clone(), name.clone(), settings.clone(), Arc::clone(&served));
        let (queued, in_line) = tokio::sync::oneshot::channel();
        tasks.push(tokio::spawn(async move {
            let mut acquire = Box::pin(client.acquire(&name, &settings, Wait::Forever));
            // The first poll takes the place in line.
            let early = std::future::poll_fn(|cx| {
                std::task::Poll::Ready(match acquire.as_mut().poll(cx) {
                    std::task::Poll::Ready(early) => Some(early),
                    std::task::Poll::Pending => None,
                })
            });
            let early = early.await;
            let _ = queued.send(());
            let lease = match early {
                Some(early) => early?,
                None => acquire.await?,
            };
            served.lock().expect("no panic under it").push((i, lease.token()));
            lease.release_grant().await?;
            Ok::<(), Failed>(())
        }));
        in_line.await?;
    }
    let asked = a.store.count(Op::Acquire);
    // A waiter that polls keeps asking for as long as the others take to queue up.
    let polls = match a.profile().wait {
        WaitMode::Poll => bench.now().since(began).div_duration_f64(PollWaiter::PAUSE_MIN) as usize,
        _ => 0,
    };
    in_time!(
        asked <= 4 + polls,
        "expected one waiter in the store for all tasks, but they made {asked} attempts"
    );
    first.release_grant().await?;
    bench
        .until_true("all waiters are granted", a.long_ttl(), || tasks.iter().all(JoinHandle::is_finished))
        .await?;
    for task in tasks {
        task.await??;
    }
    let served = served.lock().expect("no panic under it");
    let in_order = served.iter().enumerate().all(|(place, (i, _))| place == *i);
    check!(
        in_order,
        "expected grants in arrival order, got {:?}",
        served.iter().map(|(i, _)| i).collect::<Vec<_>>()
    );
    check!(
        served.windows(2).all(|pair| pair[0].1 < pair[1].1),
        "expected each waiter to get a larger token than the one before, but one did not"
    );
    Ok(())
}

/// Every waiter is eventually granted the name when several processes wait for it.
pub(crate) async fn waiters_of_two_processes_are_all_granted(bench: Bench) -> Result<(), Failed> {
    const ROUNDS: usize = 5;
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let settings = a.settings().ttl(a.long_ttl());
    let take_a_turn = |node: &Node, observer: Observer| {
        let (client, name, settings) = (node.client.clone(), name.clone(), settings.clone());
        async move {
            client.acquire_observed(&name, &settings, Wait::Forever, observer).await?.release_grant().await?;
            Ok::<(), Failed>(())
        }
    };
    let mut tasks = Vec::new();
    for node in [&a, &b] {
        tasks.push(join(&bench, Position::Any, |observer| take_a_turn(node, observer)).await?);
        // These wait in their client, behind the first.
        tasks.extend((1..ROUNDS).map(|_| tokio::spawn(take_a_turn(node, Box::new(|_| {})))));
    }
    bench.settle().await;
    a.release(&grant.claim()).await?;
    let all = || tasks.iter().all(JoinHandle::is_finished);
    bench.until_true("all waiters are granted", SOON * 2 * ROUNDS as u32, all).await?;
    for task in tasks {
        task.await??;
    }
    becomes_free(&bench, &a, &name, SOON).await?;
    Ok(())
}
