//! A name's lock beside its permits.

use futures_util::future::join;
use leasehold_core::{Contention, Error, Lease, LeaseBackend, LeaseName, Lock};

use super::SOON;
use super::convert::excuse_conversion;
use super::lock::lock;
use super::mixed_permits::{Waiting, contend, served, waiting};
use super::semaphore::{has_waiter, semaphore};
use super::shared::is_supported;
use super::wait::still_waiting;
use crate::case::check;
use crate::failure::{answered, check_if_answered};
use crate::history::Action;
use crate::{Bench, Failed, Node};

async fn refusal(bench: &Bench, lock: &Lock, who: &str) -> Result<Contention, Failed> {
    match answered(bench.flowing(lock.try_acquire()).await)? {
        Err(Error::Held { seen, .. }) => Ok(*seen),
        answer => Err(Failed::new(format!("expected `Held` for {who}, got {answer:?}"))),
    }
}

/// Checks that `lock` is refused for `held`, which it then ends.
async fn is_excluded(bench: &Bench, held: Lease, lock: &Lock, who: &str) -> Result<(), Failed> {
    let seen = refusal(bench, lock, who).await?;
    let shown = (seen.rival.as_ref(), seen.holder.as_ref().map(|holder| holder.token));
    check!(
        shown == (Some(held.name()), Some(held.token())),
        "expected the refusal of {who} to show {held:?}, got {seen:?}"
    );
    let nested = held.run(bench.flowing(lock.acquire())).await?;
    check!(
        matches!(&nested, Err(Error::Held { seen, .. }) if seen.is_nested()),
        "expected a deadlock for {who} in the holder's own work, got {nested:?}"
    );
    held.complete().await?;
    Ok(bench.flowing(lock.acquire()).await?.complete().await?)
}

/// No permit is granted beside a lock of the same name, and no lock beside a permit. A refusal shows that holder.
pub(crate) async fn lock_and_permits_exclude_each_other(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (plain, permit) = (lock(&a, &name), lock(&b, &name).limit(2));
    // The name has no limit yet.
    is_excluded(&bench, plain.try_acquire().await?, &permit, "a permit beside a lock").await?;
    is_excluded(&bench, permit.acquire().await?, &plain, "a lock beside a permit").await?;

    let (first, second) = (permit.acquire().await?, permit.acquire().await?);
    let (low, high) = if first.name() < second.name() { (first, second) } else { (second, first) };
    low.complete().await?;
    bench.flowing(a.client.set_limit(&name, 1)).await?;
    is_excluded(&bench, high, &plain, "a lock beside a permit above a lowered limit").await
}

/// A shared lock and the permits of its name exclude each other, also after a downgrade.
pub(crate) async fn readers_and_permits_exclude_each_other(bench: Bench) -> Result<(), Failed> {
    excuse_conversion(&bench);
    let (a, b) = bench.pair().await?;
    if !is_supported(&bench, &a).await? {
        return Ok(());
    }
    let name = bench.name();
    let (reader, permit) = (lock(&a, &name).shared(), lock(&b, &name).limit(2));
    is_excluded(&bench, permit.acquire().await?, &reader, "a reader beside a permit").await?;
    let mut held = bench.flowing(reader.acquire()).await?;
    refusal(&bench, &permit, "a permit beside a reader").await?;
    if a.store.facets().convert.is_some() {
        held.complete().await?;
        held = bench.flowing(lock(&a, &name).acquire()).await?;
        held.downgrade().await?;
    }
    let next = waiting(&bench, permit).await?;
    held.complete().await?;
    Ok(served(&bench, "the permit follows the reader", next).await?.complete().await?)
}

/// Starts an acquire, and returns once the semaphore's queue shows it.
async fn queued(bench: &Bench, node: &Node, name: &LeaseName, lock: Lock) -> Result<Waiting, Failed> {
    let (task, queue) = (waiting(bench, lock).await?, semaphore(name)?.queue());
    let is_shown = async || {
        let is_first = node.store_inspect(&queue).await?.holder().is_some();
        Ok((is_first || has_waiter(node, name).await?).then_some(()))
    };
    bench.until("the waiter is in the semaphore's queue", SOON * 2, is_shown).await?;
    Ok(task)
}

/// A waiting lock stops new permits, and a waiter for a permit goes before a new lock. A pause stops no lock.
pub(crate) async fn lock_and_permits_take_turns(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let (plain, permit) = (lock(&a, &name), lock(&b, &name).limit(2));
    let held = permit.try_acquire().await?;
    let next = queued(&bench, &b, &name, plain.clone()).await?;
    refusal(&bench, &permit, "a free permit behind a waiting lock").await?;
    let seen = b.store_inspect(&name).await?;
    check!(seen.holder().is_none(), "expected a waiting lock not to be shown as the holder, got {seen:?}");
    held.complete().await?;
    let held = served(&bench, "the lock follows the permit", next).await?;

    let next = queued(&bench, &a, &name, permit.clone()).await?;
    held.complete().await?;
    refusal(&bench, &plain, "a lock behind a waiter for a permit").await?;
    served(&bench, "the permit follows the lock", next).await?.complete().await?;

    bench.flowing(a.client.set_limit(&name, 0)).await?;
    let paused = queued(&bench, &a, &name, permit).await?;
    let alone = bench.flowing(plain.try_acquire()).await?;
    bench.flowing(a.client.set_limit(&name, 2)).await?;
    bench.pass(SOON * 3).await;
    let paused = still_waiting(paused, "for a permit beside a lock").await?;
    alone.complete().await?;
    Ok(served(&bench, "the permit follows the pause", paused).await?.complete().await?)
}

/// A waiting lock stops new permits under any limit, also one that was set after it began to wait.
pub(crate) async fn waiting_lock_claims_a_changed_limit(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let permit = lock(&b, &name).limit(3);
    let held = permit.try_acquire().await?;
    let next = queued(&bench, &b, &name, lock(&a, &name)).await?;
    let queue = semaphore(&name)?.queue();
    let is_first = async || Ok(b.store_inspect(&queue).await?.holder().map(drop));
    bench.until("the lock is first in the semaphore's queue", SOON * 2, is_first).await?;
    for limit in [8, 2] {
        bench.flowing(b.client.set_limit(&name, limit)).await?;
        refusal(&bench, &permit, "a free permit behind a waiting lock").await?;
    }
    held.complete().await?;
    Ok(served(&bench, "the lock follows the permit", next).await?.complete().await?)
}

/// Of two tries at the same time exactly one is granted, and under contention everybody is served, one kind at a time.
pub(crate) async fn lock_and_permits_contend(bench: Bench) -> Result<(), Failed> {
    const LIMIT: u32 = 3;
    let (a, b) = bench.pair().await?;
    for name in [bench.name(), bench.name()] {
        let (plain, permit) = (lock(&a, &name), lock(&b, &name).limit(LIMIT));
        for _ in 0..4 {
            let mut granted = Vec::new();
            for answer in <[_; 2]>::from(bench.flowing(join(plain.try_acquire(), permit.try_acquire())).await)
            {
                match answer {
                    Err(Error::Held { .. }) => {}
                    answer => granted.push(answer?),
                }
            }
            check!(granted.len() < 2, "expected one of two tries to be refused, got {granted:?}");
            check_if_answered(
                &bench,
                Action::Release,
                granted.len() == 1,
                "expected one of two tries to be granted",
            )?;
            for lease in granted {
                lease.complete().await?;
            }
        }
    }
    let (name, mut locks) = (bench.name(), Vec::new());
    for node in [&a, &b] {
        locks.push((node, lock(node, &name), LIMIT));
        locks.extend([1, 2].map(|count| (node, lock(node, &name).limit(LIMIT).permits(count), count)));
    }
    contend(&bench, LIMIT, locks).await
}
