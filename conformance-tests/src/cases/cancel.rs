//! Dropping any future, or any guard, anywhere leaves no grant (I7).

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use leasehold_core::{AcquireError, Effect, TryAcquire, Wait};

use super::join::waiter;
use super::wait::acquiring;
use super::{SOON, becomes_free, stays_taken};
use crate::case::{check, in_time, take};
use crate::{Bench, Failed, FailureKind, Fate, Op};

/// How many polls each way takes: enough that an acquire is dropped in the middle of both.
const SLOW: u32 = 4;

/// Polls once; whether the future is done.
async fn poll_once<F: Future>(future: std::pin::Pin<&mut F>) -> Option<F::Output> {
    let mut future = future;
    poll_fn(|cx| {
        Poll::Ready(match future.as_mut().poll(cx) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        })
    })
    .await
}

/// B90, I7: an acquire that is dropped at any await leaves the name free, and one that runs to its end is granted.
pub(crate) async fn dropped_at_every_poll_leaves_nothing(bench: Bench) -> Result<(), Failed> {
    /// A store that takes longer has been dropped at enough places: the last acquire goes on to its end.
    const POLLS_MAX: u32 = 200;
    let (a, b) = bench.pair().await?;
    a.store.set(Op::Acquire, Fate::Slow(SLOW));
    let settings = a.settings().ttl(a.long_ttl());
    let mut polls = 0;
    loop {
        let name = bench.name();
        let mut acquire = Box::pin(a.client.try_acquire(&name, &settings));
        let mut done = None;
        for _ in 0..polls {
            done = poll_once(acquire.as_mut()).await;
            if done.is_some() {
                break;
            }
            // A store in another thread or process needs a moment to get on.
            match bench.manual() {
                Some(_) => tokio::task::yield_now().await,
                None => tokio::time::sleep(Duration::from_micros(200)).await,
            }
        }
        if done.is_none() && polls >= POLLS_MAX {
            // Bounded by its own operation timeout.
            done = Some(acquire.as_mut().await);
        }
        drop(acquire);
        let finished = match &done {
            None => false,
            Some(Ok(TryAcquire::Granted(_))) => true,
            Some(other) => {
                let kind = other.as_ref().err().map_or(FailureKind::Safety, FailureKind::of_error);
                return Err(Failed::new(format!(
                    "expected an acquire that was not dropped to be granted, got {other:?}"
                ))
                .of_kind(kind));
            }
        };
        drop(done);
        becomes_free(&bench, &b, &name, Bench::OPERATION_TIMEOUT * 2).await?;
        if finished {
            break;
        }
        polls += 1;
    }
    check!(polls > SLOW * 2, "expected the delayed acquire to take more polls than {polls}");
    // Standard output belongs to the runner's lines.
    eprintln!("{}: an acquire was dropped after each of 0 to {polls} polls", bench.harness());
    Ok(())
}

/// B91: an acquire that is dropped while it waits leaves the holder alone and never takes the name later.
pub(crate) async fn dropped_wait_leaves_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let acquire = waiter(&bench, &b, &name, b.settings()).await?;
    acquire.abort();
    check!(acquire.await.is_err(), "expected the acquire to wait while the name is held, but it finished");
    let nobody = async || Ok((a.store_inspect(&name).await?.waiting.unwrap_or(0) == 0).then_some(()));
    bench.until("`inspect` shows no waiter", SOON, nobody).await?;
    let holder = a.store_inspect(&name).await?.holder().map(|h| h.token);
    check!(
        holder == Some(grant.token),
        "expected the holder to be unchanged, but its token is now {holder:?}"
    );
    a.release(&grant.claim()).await?;
    bench.pass(SOON).await;
    check!(a.is_free(&name).await?.is_some(), "expected a free name, but the dropped waiter took it");
    Ok(())
}

/// B14, I5: an acquire whose response is lost fails with an unknown effect, and its grant is released within the
/// operation timeout.
pub(crate) async fn lost_reply_is_cleaned_up(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    a.store.set_times(Op::Acquire, Fate::LoseReply, 1);
    let start = bench.now();
    let acquire = tokio::spawn({
        let (client, name, settings) = (a.client.clone(), name.clone(), a.settings().ttl(a.long_ttl()));
        async move { client.try_acquire(&name, &settings).await }
    });
    bench.until_true("the attempt ends", Bench::OPERATION_TIMEOUT + SOON, || acquire.is_finished()).await?;
    check!(
        bench.now() >= start + Bench::OPERATION_TIMEOUT,
        "expected the attempt to last for the operation timeout, but it ended earlier"
    );
    let error = take!(acquire.await?, Err(AcquireError::Backend(e)) => e, "expected a backend error after a lost response, got");
    check!(error.effect() == Effect::Unknown, "expected an error with `Effect::Unknown`, got {error:?}");
    becomes_free(&bench, &b, &name, Bench::OPERATION_TIMEOUT).await?;
    Ok(())
}

/// I5, I7: after an acquire fails with an unknown effect, the client releases the grant that it may have got, or finds
/// it on a retry.
pub(crate) async fn unknown_outcome_is_cleaned_up(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    a.store.set_times(Op::Acquire, Fate::BreakReply, 1);
    let settings = a.settings().ttl(a.long_ttl());
    // Without the limit, the try would ask again.
    let error = a.client.try_acquire(&name, &settings.clone().outage_limit(Duration::ZERO)).await.err();
    let unknown = error.as_ref().and_then(AcquireError::backend).map(|e| e.effect());
    check!(unknown == Some(Effect::Unknown), "expected an error with `Effect::Unknown`, got {error:?}");
    becomes_free(&bench, &b, &name, Bench::OPERATION_TIMEOUT).await?;
    // Who waits asks again with the same owner instead, and finds its own grant.
    a.store.set_times(Op::Acquire, Fate::BreakReply, 2);
    let acquire = acquiring(&a, &name, settings, Wait::Forever);
    bench.until_true("the same owner is granted", SOON * 2, || acquire.is_finished()).await?;
    acquire.await??.check()?;
    Ok(())
}

/// I7: if an acquire reaches the store after its caller gave up, the client releases the resulting grant.
pub(crate) async fn late_grant_is_taken_back(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    a.store.set_times(Op::Acquire, Fate::HoldRequest, 1);
    let acquire = tokio::spawn({
        let (client, name, settings) = (a.client.clone(), name.clone(), a.settings().ttl(a.long_ttl()));
        async move { client.try_acquire(&name, &settings).await.err() }
    });
    bench.until_true("the attempt ends", Bench::OPERATION_TIMEOUT + SOON, || acquire.is_finished()).await?;
    check!(acquire.await?.is_some(), "expected an attempt without a response to fail, but it succeeded");
    let released = || a.store.count(Op::Release) >= 1;
    bench.until_true("the client releases the abandoned attempt", Bench::OPERATION_TIMEOUT, released).await?;
    a.store.open();
    let again = || a.store.count(Op::Release) >= 2;
    bench
        .until_true("the client releases again after the late grant", Bench::OPERATION_TIMEOUT, again)
        .await?;
    becomes_free(&bench, &b, &name, SOON).await?;
    Ok(())
}

/// B93: dropping a lease frees its name soon, whether in a task, on a plain thread, in a panic or with its runtime.
pub(crate) async fn dropped_guard_frees_the_name(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let settings = a.settings().ttl(a.long_ttl());
    let name = bench.name();
    drop(a.lease(&name, &settings).await?);
    becomes_free(&bench, &b, &name, SOON).await?;

    let lease = a.lease(&name, &settings).await?;
    let thread = std::thread::spawn(move || drop(lease));
    check!(thread.join().is_ok(), "dropping a guard on a plain thread panics");
    becomes_free(&bench, &b, &name, SOON).await?;

    let lease = a.lease(&name, &settings).await?;
    let task = tokio::spawn(async move {
        let _lease = lease;
        // Unwinds without the message that a panic prints.
        std::panic::resume_unwind(Box::new("a panic under a lease"));
    });
    check!(task.await.is_err(), "the task did not panic");
    becomes_free(&bench, &b, &name, SOON).await?;

    // A runtime that is shutting down drops its tasks, and the guards in them.
    let lease = a.lease(&name, &settings).await?;
    let ended = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        runtime.spawn(async move {
            let _lease = lease;
            std::future::pending::<()>().await;
        });
        runtime.block_on(tokio::task::yield_now());
        drop(runtime);
        Ok::<(), std::io::Error>(())
    });
    check!(matches!(ended.join(), Ok(Ok(()))), "dropping a runtime with a guard in it fails");
    becomes_free(&bench, &b, &name, SOON).await?;
    check!(
        a.watchdog.stats().held == 0,
        "expected the watchdog to forget a dropped lease, but it still holds one"
    );
    Ok(())
}

/// I7: a release whose future is dropped at any await continues in the background.
pub(crate) async fn dropped_release_goes_on(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let settings = a.settings().ttl(a.long_ttl());
    for polls in 0..SLOW {
        let name = bench.name();
        let lease = a.lease(&name, &settings).await?;
        a.store.set_times(Op::Release, Fate::Slow(SLOW), 1);
        let mut release = Box::pin(lease.release_grant());
        for _ in 0..polls {
            check!(
                poll_once(release.as_mut()).await.is_none(),
                "expected the delayed release to be pending, but it finished"
            );
        }
        drop(release);
        becomes_free(&bench, &b, &name, SOON).await?;
    }
    Ok(())
}

/// `Lease::run` cancels its work when the lease is lost.
pub(crate) async fn run_stops_the_work_at_a_loss(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let lease = a.lease(&bench.name(), &a.settings()).await?;
    let output = lease.run(async { 6 * 7 }).await.map_err(|error| error.over().clone())?;
    check!(output == 42, "expected `run` to return the work's output 42, got {output}");
    a.store.set(Op::Renew, Fate::DropRequest);
    let (started, alive) = tokio::sync::oneshot::channel::<()>();
    let work = tokio::spawn(async move {
        let work = async {
            let _started = started;
            std::future::pending::<()>().await;
        };
        lease.run(work).await
    });
    bench.until_true("the work is stopped", a.ttl() + SOON, || work.is_finished()).await?;
    let state = take!(work.await?, Err(cut) => cut.over().state.clone(), "expected `run` to cancel work that never ends, but it returned an output");
    check!(state.is_loss(), "expected the work to be stopped by a loss, got {state:?}");
    check!(alive.await.is_err(), "expected the work to be dropped, but it still runs");
    Ok(())
}

/// With a `stop_margin`, `Lease::run` cancels its work while the lease is still valid.
pub(crate) async fn run_stops_the_work_before_the_end(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let ttl = a.ttl() * 3;
    let margin = ttl / 3;
    let lease = a.lease(&bench.name(), &a.settings().ttl(ttl).stop_margin(margin)).await?;
    let work = tokio::spawn(async move {
        let cut = lease.run(std::future::pending::<()>()).await;
        let (valid, left) = (lease.check().is_ok(), lease.remaining());
        lease.release_grant().await.map(|_| (cut, valid, left))
    });
    bench.pass(ttl).await;
    in_time!(!work.is_finished(), "expected the work to continue while renewals succeed, but it was stopped");
    a.store.set(Op::Renew, Fate::DropRequest);
    bench.until_true("the work is stopped", ttl, || work.is_finished()).await?;
    let (cut, valid, left) = work.await??;
    check!(cut.is_err(), "expected `run` to cancel work that never ends, but it returned an output");
    in_time!(valid, "expected the work to stop while the lease was valid, got {cut:?}");
    check!(left <= margin, "expected the work to stop in the last {margin:?}, but {left:?} were left");
    Ok(())
}

/// `Lease::run_blocking` keeps the name taken until its work ends, even if its future is dropped.
pub(crate) async fn name_stays_taken_until_blocking_work_ends(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let lease = a.lease(&name, &a.settings()).await?;
    let (end, ended) = std::sync::mpsc::channel::<()>();
    let (start, mut started) = tokio::sync::oneshot::channel();
    let mut waiting = Box::pin(lease.run_blocking(move |_| {
        let _ = start.send(());
        ended.recv()
    }));
    let starts =
        async || Ok(poll_once(waiting.as_mut()).await.is_none().then(|| started.try_recv().ok()).flatten());
    bench.until("the work begins", SOON, starts).await?;
    drop(waiting);
    let refusals = stays_taken(&bench, &b, &name, bench.now() + a.ttl() * 2).await?;
    in_time!(refusals > 0, "expected a refused attempt during the work, but none completed in time");
    drop(end);
    becomes_free(&bench, &b, &name, SOON).await?;
    Ok(())
}

/// A client's shutdown waits for the releases that are still in flight.
pub(crate) async fn shutdown_waits_for_clean_ups(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let settings = a.settings().ttl(a.long_ttl());
    let names: Vec<_> = (0..20).map(|_| bench.name()).collect();
    let mut leases = Vec::new();
    for name in &names {
        leases.push(a.lease(name, &settings).await?);
    }
    a.store.set(Op::Release, Fate::HoldRequest);
    drop(leases);
    let shutdown = tokio::spawn({
        let client = a.client.clone();
        async move { client.shutdown(Duration::from_secs(60)).await }
    });
    bench.pass(SOON / 4).await;
    check!(!shutdown.is_finished(), "expected the shutdown to wait for pending releases, but it returned");
    a.store.open();
    bench.until_true("the shutdown ends", SOON, || shutdown.is_finished()).await?;
    let left = shutdown.await?;
    check!(left == 0, "expected the shutdown to complete every release, but {left} remain");
    for name in &names {
        check!(b.is_free(name).await?.is_some(), "{name} is still taken after the shutdown");
    }
    Ok(())
}

/// After its shutdown, a client fails every acquire with `Closed` and takes no name.
pub(crate) async fn client_that_was_shut_down_acquires_nothing(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    a.client.shutdown(SOON).await;
    a.client.shutdown(SOON).await;
    let error = a.client.try_acquire(&name, &a.settings()).await.err();
    check!(
        matches!(error, Some(AcquireError::Closed)),
        "expected `Closed` after the shutdown, got {error:?}"
    );
    let error = a.client.acquire(&name, &a.settings(), Wait::Forever).await.err();
    check!(
        matches!(error, Some(AcquireError::Closed)),
        "expected `Closed` after the shutdown, got {error:?}"
    );
    check!(b.is_free(&name).await?.is_some(), "expected a free name, but the closed client took it");
    Ok(())
}

/// A flush waits for a cancelled acquire whose first response takes 1.5 s, so that its grant can be released.
pub(crate) async fn flush_waits_for_a_slow_first_response(bench: Bench) -> Result<(), Failed> {
    const DELAY: Duration = Duration::from_millis(1_500);
    let (a, b) = bench.pair().await?;
    let (name, settings, began) = (bench.name(), a.settings().ttl(a.long_ttl()), bench.now());
    a.store.set_times(Op::Acquire, Fate::HoldRequest, 1);
    poll_once(std::pin::pin!(a.client.try_acquire(&name, &settings))).await;
    let sent = a.store.count(Op::Acquire);
    check!(sent == 1, "expected one acquire in flight, got {sent}");
    let flush = tokio::spawn({
        let (client, context) = (a.client.clone(), a.watchdog.context());
        async move {
            client.flush(Duration::MAX).await;
            context.now()
        }
    });
    bench.pass(DELAY).await;
    a.store.open();
    bench.until_true("the flush ends", Duration::from_secs(6) + SOON, || flush.is_finished()).await?;
    let waited = flush.await?.since(began);
    check!(waited >= DELAY, "expected the flush to wait for the response, but it ended after {waited:?}");
    bench.until_true("the client releases the grant", SOON, || a.store.count(Op::Release) >= 1).await?;
    becomes_free(&bench, &b, &name, SOON).await?;
    Ok(())
}

/// An exit waits until an acquire with an unknown outcome is undone, also through an outage.
pub(crate) async fn exit_waits_for_the_undo_of_an_unknown_outcome(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    a.store.set_times(Op::Acquire, Fate::BreakReply, 1);
    a.store.set(Op::Release, Fate::Refuse);
    let settings = a.settings().ttl(a.long_ttl()).outage_limit(Duration::ZERO);
    let error = a.client.try_acquire(&name, &settings).await.err();
    check!(error.is_some(), "expected a lost response to fail the acquire, but it succeeded");
    let client = a.client.clone();
    let exit = tokio::spawn(async move { client.flush(Duration::MAX).await });
    // Longer than the moment that an exit gives any write.
    bench.pass(Duration::from_millis(1_500)).await;
    a.store.open();
    let has_left = exit.is_finished();
    check!(!has_left, "expected `flush` to wait for the undo, but it returned during the outage");
    bench.until_true("`flush` returns after the outage", SOON * 2, || exit.is_finished()).await?;
    let next = b.is_free(&name).await?;
    check!(next.is_some(), "expected a free name after `flush`, but it is still taken");
    Ok(())
}
