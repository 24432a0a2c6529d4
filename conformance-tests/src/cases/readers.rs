//! What users get from a store that knows its readers: their order, their own TTLs, and their cost.

use std::time::Duration;

use leasehold_core::{Attempt, Error, Lock, WaitMode};

use super::join::{Position, join_lock};
use super::lock::{joined, lock};
use super::reader_list::reader;
use super::wait::still_waiting;
use super::{SOON, becomes_free, deadline};
use crate::case::{check, check_until, take};
use crate::failure::{answered, check_if_answered};
use crate::history::{Action, Kind};
use crate::{Bench, Failed, Node};

/// If the store notifies, less than the 2 s after which a waiter retries by itself.
pub(super) fn woken_within(node: &Node) -> Duration {
    if node.profile().wait == WaitMode::Notify { SOON } else { SOON * 3 }
}

/// Readers and writers are granted in the order of their arrival, and consecutive readers together.
pub(crate) async fn waiters_are_served_in_arrival_order(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let (c, name) = (bench.node().await?, bench.name());
    let before = a.grant(&name, a.long_ttl()).await?;
    let run = [
        join_lock(&bench, Position::Nth(&b, &name, 1), lock(&b, &name).shared()).await?,
        join_lock(&bench, Position::Nth(&c, &name, 2), lock(&c, &name).shared()).await?,
    ];
    let writing = join_lock(&bench, Position::Nth(&a, &name, 3), lock(&a, &name)).await?;
    let last = join_lock(&bench, Position::Nth(&b, &name, 4), lock(&b, &name).shared()).await?;
    let last_writing = join_lock(&bench, Position::Nth(&c, &name, 5), lock(&c, &name)).await?;
    a.release(&before.claim()).await?;

    let has_entered = || run.iter().all(|it| it.is_finished()) || writing.is_finished();
    bench.until_true("the first two readers enter together", woken_within(&a), has_entered).await?;
    let writing = still_waiting(writing, "as a writer behind two readers").await?;
    let late = answered(bench.flowing(lock(&a, &name).shared().try_acquire()).await)?;
    check!(
        matches!(late, Err(Error::Held { .. })),
        "expected `Held` for a reader behind a writer, got {late:?}"
    );
    for reading in run {
        reading.await??.complete().await?;
    }

    bench
        .until_true("the writer is granted", SOON * 3, || writing.is_finished() || last.is_finished())
        .await?;
    let last = still_waiting(last, "as a reader behind a writer").await?;
    writing.await??.complete().await?;

    let has_ended = || last.is_finished() || last_writing.is_finished();
    bench.until_true("the last reader is granted", SOON * 3, has_ended).await?;
    let last_writing = still_waiting(last_writing, "as a writer behind a reader").await?;
    last.await??.complete().await?;
    Ok(joined(&bench, "the last writer is granted", last_writing).await??.complete().await?)
}

/// A reader that waits behind a writer joins the holders as soon as that writer gives up.
pub(crate) async fn leaving_writer_wakes_the_readers_behind_it(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let (c, name) = (bench.node().await?, bench.name());
    let first = a.granted(&reader(&a, &name, a.long_ttl())).await?;
    let writing = join_lock(&bench, Position::Nth(&b, &name, 1), lock(&b, &name)).await?;
    let seen = take!(c.attempt(&reader(&c, &name, c.long_ttl())).await?, Attempt::Held(seen) => seen, "expected a refusal behind a writer, got");
    check!(seen.is_behind_writer, "expected the refusal to say `is_behind_writer`, got {seen:?}");
    let run = [
        join_lock(&bench, Position::Nth(&c, &name, 2), lock(&c, &name).shared()).await?,
        join_lock(&bench, Position::Nth(&a, &name, 3), lock(&a, &name).shared()).await?,
    ];
    writing.abort();
    bench.until_true("both readers join", woken_within(&a), || run.iter().all(|it| it.is_finished())).await?;
    for reading in run {
        reading.await??.complete().await?;
    }
    a.release(&first.claim()).await?;
    Ok(())
}

/// A reader gets the TTL that it asked for, whatever the TTL of the readers that it joins.
pub(crate) async fn reader_keeps_its_ttl(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let short = lock(&a, &name).ttl(a.ttl() * 2).shared().try_acquire().await?;
    let asked_at = bench.now();
    let long = lock(&b, &name).shared().try_acquire().await?;
    let valid_for = deadline(&long)?.since(asked_at);
    short.check()?;
    check!(
        valid_for > b.long_ttl() / 2,
        "expected a reader with a TTL of {:?} to be valid for most of it, got {valid_for:?}",
        b.long_ttl()
    );
    short.complete().await?;
    Ok(long.complete().await?)
}

/// A reader that stops renewing blocks writers for its own TTL, even if a reader with a longer one was there.
pub(crate) async fn dead_reader_blocks_for_its_own_ttl(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    for is_first in [false, true] {
        let name = bench.name();
        let (dying, long) = (reader(&b, &name, b.ttl()), reader(&a, &name, a.long_ttl()));
        if !is_first {
            a.granted(&long).await?;
        }
        let dead = b.granted(&dying).await?;
        a.release(&a.granted(&long).await?.claim()).await?;
        let early = a.is_free(&name).await?;
        let end = dead.anchor + dead.ttl - bench.store_slack();
        check_until!(
            bench,
            end,
            early.is_none(),
            "expected a refusal beside a reader, but a writer was granted"
        );
        becomes_free(&bench, &a, &name, dead.ttl + SOON).await?;
    }
    Ok(())
}

/// Checks that a run of `lock`, after a first one, makes one acquire, one release and no other call.
pub(super) async fn costs_two_calls(bench: &Bench, node: &Node, lock: Lock) -> Result<(), Failed> {
    let calls = || {
        let mut others = 0;
        bench.recorder().each(|event| {
            let is_other = matches!(event.action, Action::Look | Action::Write | Action::Wait);
            others += usize::from(is_other && event.kind == Kind::Invoke);
        });
        node.store.calls() + others
    };
    lock.run(async |_| ()).await?;
    let before = calls();
    lock.run(async |_| ()).await?;
    let made = calls() - before;
    let message = format!("expected one acquire and one release, got {made} calls");
    check_if_answered(bench, Action::Release, made == 2, &message)
}

/// An uncontended read lock costs one acquire and one release.
pub(crate) async fn lone_reader_costs_two_calls(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    costs_two_calls(&bench, &a, lock(&a, &bench.name()).shared()).await
}
