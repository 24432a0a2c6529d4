//! The order of waiters in different processes. Every store must serve all live waiters; one that declares
//! [`Order::Fifo`] must serve them in the order of their arrival.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::{Attempt, LeaseBackend, LeaseName, Order, Wait};
use tokio::task::JoinHandle;

use super::SOON;
use super::join::{Position, join};
use super::wait::acquiring;
use crate::case::check;
use crate::checker::Property;
use crate::{Bench, Failed, Node, Op};

/// Waiters that note their number when they are granted, and release at once.
#[derive(Default)]
struct Waiters {
    served: Arc<Mutex<Vec<usize>>>,
    tasks: Vec<JoinHandle<Result<(), Failed>>>,
}

impl Waiters {
    /// Adds one, and returns when it waits at `position`.
    async fn add(
        &mut self,
        bench: &Bench,
        node: &Node,
        name: &LeaseName,
        position: Position<'_>,
    ) -> Result<(), Failed> {
        let (client, name, settings) =
            (node.client.clone(), name.clone(), node.settings().ttl(node.long_ttl()));
        let (number, served) = (self.tasks.len(), Arc::clone(&self.served));
        let acquire = |observer| async move {
            let lease = client.acquire_observed(&name, &settings, Wait::Forever, observer).await?;
            served.lock().expect("no panic under it").push(number);
            lease.release_grant().await?;
            Ok(())
        };
        self.tasks.push(join(bench, position, acquire).await?);
        Ok(())
    }

    /// Waits until all have ended, and checks who was served.
    async fn are_served(
        self,
        bench: &Bench,
        order: Order,
        expected: &[usize],
        within: Duration,
    ) -> Result<(), Failed> {
        bench
            .until_true("all waiters are served", within, || self.tasks.iter().all(JoinHandle::is_finished))
            .await?;
        for task in self.tasks {
            // An error is a task that the case has cancelled.
            task.await.unwrap_or(Ok(()))?;
        }
        let mut served = self.served.lock().expect("no panic under it").clone();
        if order != Order::Fifo {
            served.sort_unstable();
        }
        check!(
            served == expected,
            "expected the waiters {expected:?} to be granted in this order, got {served:?}"
        );
        Ok(())
    }
}

/// A cancelled waiter delays nobody, and a FIFO store serves the others in arrival order.
pub(crate) async fn waiters_are_served_past_a_cancelled_one(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let c = bench.node().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let mut waiters = Waiters::default();
    for (nth, node) in (1..).zip([&b, &c, &a]) {
        let position =
            if a.profile().order == Order::Fifo { Position::Nth(&a, &name, nth) } else { Position::Any };
        waiters.add(&bench, node, &name, position).await?;
    }
    waiters.tasks[1].abort();
    let two =
        async || Ok(a.store_inspect(&name).await?.waiting.is_none_or(|waiting| waiting == 2).then_some(()));
    bench.until("the cancelled waiter has left", SOON, two).await?;
    a.release(&grant.claim()).await?;
    waiters.are_served(&bench, a.profile().order, &[0, 2], SOON * 2).await
}

/// A FIFO store refuses a free name to a newcomer while an earlier waiter is still queued for it.
pub(crate) async fn a_try_does_not_pass_a_waiter(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let request = b.request(&name, b.long_ttl());
    let waiter = b.store.waiter(&request).await?;
    a.release(&grant.claim()).await?;
    let is_refused = a.is_free(&name).await?.is_none();
    // A waiter that stands outside the queue, because its server is nearly full, is not counted.
    let is_queued = a.profile().order == Order::Fifo && a.store_inspect(&name).await?.waiting != Some(0);
    check!(
        is_refused || !is_queued,
        "expected a refusal while a waiter is queued, but a newcomer was granted the name"
    );
    if is_queued && bench.is_built_in() {
        let newcomer = a.attempt(&a.request(&name, a.long_ttl())).await?;
        // A store that hands the name over shows the waiter as its holder.
        check!(
            matches!(&newcomer, Attempt::Held(seen) if seen.is_reserved_for_waiter || seen.holder.is_some()),
            "expected a refusal that names the waiter, got {newcomer:?}"
        );
    }
    let grant = b.granted(&request).await?;
    drop(waiter);
    b.release(&grant.claim()).await?;
    check!(
        a.is_free(&name).await?.is_some(),
        "expected a free name, but the served waiter's queue entry still blocks it"
    );
    Ok(())
}

/// A waiter whose process died delays the waiters behind it by at most its TTL.
pub(crate) async fn a_dead_waiter_is_passed_over(bench: Bench) -> Result<(), Failed> {
    let (a, b) = bench.pair().await?;
    bench.excuse(Property::H9);
    let name = bench.name();
    let grant = a.grant(&name, a.long_ttl()).await?;
    let dead = b.store.waiter(&b.request(&name, b.ttl())).await?;
    let mut waiters = Waiters::default();
    // The first entry may expire at any time, so the count says nothing.
    waiters.add(&bench, &a, &name, Position::Any).await?;
    // Without its backend the waiter can neither refresh its entry nor remove it.
    b.store.close().await;
    a.release(&grant.claim()).await?;
    waiters.are_served(&bench, Order::Fifo, &[0], b.ttl().max(SOON) + SOON * 4).await?;
    drop(dead);
    Ok(())
}

/// A task that waits for a lease of its own client makes no store call until that lease ends.
pub(crate) async fn tasks_wait_locally_for_their_clients_lease(bench: Bench) -> Result<(), Failed> {
    let a = bench.node().await?;
    let (name, settings) = (bench.name(), a.settings().ttl(a.long_ttl()));
    let first = a.client.acquire(&name, &settings, Wait::Forever).await?;
    let attempts = a.store.count(Op::Acquire);
    let mut seen = None;
    let observe =
        |contention: &leasehold_core::Contention| seen = contention.holder.as_ref().map(|it| it.token);
    let refused = a.client.acquire_observed(&name, &settings, Wait::AtMost(Duration::ZERO), observe).await;
    check!(
        refused.is_err() && seen == Some(first.token()),
        "expected the second task to be refused with the first one's token, got {seen:?}"
    );
    check!(
        a.store.count(Op::Acquire) == attempts,
        "expected the second task to wait locally, but it called the store"
    );
    let second = acquiring(&a, &name, settings, Wait::Forever);
    bench.settle().await;
    drop(first);
    bench.until_true("the second task is granted", SOON, || second.is_finished()).await?;
    second.await??.release_grant().await?;
    Ok(())
}
