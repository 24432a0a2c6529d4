//! Clients that the store grants permits to, beside those that assemble them from exclusive leases. Redis has both kinds
//! where only some logins may use undeclared keys.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use leasehold_core::{Error, Lease, LeaseName, Lock};
use tokio::task::JoinHandle;

use super::SOON;
use super::join::{Position, join_lock};
use super::lock::lock;
use super::wait::still_waiting;
use crate::case::check;
use crate::emulating::emulating_node;
use crate::failure::answered;
use crate::{Bench, Failed, Node};

/// An emulating client notifies nobody of some changes, which waiters then find within 2 s.
const NOTICED: Duration = SOON.saturating_mul(5);
/// How often each task of a contention takes its lock, and for how long.
const ROUNDS: usize = 4;
const HOLD: Duration = Duration::from_millis(10);

pub(super) type Waiting = JoinHandle<Result<Lease, Error>>;

async fn is_refused(bench: &Bench, lock: &Lock, who: &str) -> Result<(), Failed> {
    let answer = answered(bench.flowing(lock.try_acquire()).await)?;
    check!(matches!(answer, Err(Error::Held { .. })), "expected `Held` for {who}, got {answer:?}");
    Ok(())
}

/// Starts an acquire, and returns once it was refused.
pub(super) async fn waiting(bench: &Bench, lock: Lock) -> Result<Waiting, Failed> {
    let (refusals, refused) = std::sync::mpsc::channel();
    let task = tokio::spawn(async move { lock.acquire_observed(move |_| _ = refusals.send(())).await });
    let has_answer = || refused.try_recv().is_ok() || task.is_finished();
    bench.until_true("the waiter is refused", SOON * 2, has_answer).await?;
    still_waiting(task, "for a lock that is held").await
}

pub(super) async fn served(bench: &Bench, what: &str, task: Waiting) -> Result<Lease, Failed> {
    bench.until_true(what, NOTICED, || task.is_finished()).await?;
    Ok(task.await??)
}

/// One order of the two kinds of callers: `first` waits for both permits, and `later` for one.
async fn take_turns(bench: &Bench, name: &LeaseName, first: &Node, later: &Node) -> Result<(), Failed> {
    let (of_first, of_later) = (lock(first, name).limit(2), lock(later, name).limit(2));
    let held = [of_first.try_acquire().await?, of_later.try_acquire().await?];
    is_refused(bench, &of_first, "a third permit of two").await?;
    is_refused(bench, &of_later, "a third permit of two").await?;
    let both = join_lock(bench, Position::FirstForPermits(first, name), of_first.permits(2)).await?;
    let [freed, kept] = held;
    freed.complete().await?;
    // An emulating client takes each entry of the queue for a waiter that needs one permit.
    is_refused(bench, &of_later, "a caller behind a waiter").await?;
    let one = waiting(bench, of_later).await?;
    kept.complete().await?;
    bench.until_true("a waiter is served", NOTICED, || both.is_finished() || one.is_finished()).await?;
    let one = still_waiting(one, "behind a waiter for both permits").await?;
    both.await??.complete().await?;
    Ok(served(bench, "the later waiter is served", one).await?.complete().await?)
}

/// Callers that take permits one by one share one limit and one queue with those that the store grants them to.
pub(crate) async fn emulating_callers_share_limit_and_queue(bench: Bench) -> Result<(), Failed> {
    let (native, emulating) = (bench.node().await?, emulating_node(&bench).await?);
    take_turns(&bench, &bench.name(), &emulating, &native).await?;
    take_turns(&bench, &bench.name(), &native, &emulating).await
}

/// What the tasks of a contention have seen.
#[derive(Default)]
struct Tally {
    inside: u32,
    peak: u32,
    refusals: u32,
}

/// Runs the locks concurrently, and checks that the weights of those that are held never exceed `room`.
pub(super) async fn contend(bench: &Bench, room: u32, locks: Vec<(&Node, Lock, u32)>) -> Result<(), Failed> {
    let tally = Arc::new(Mutex::new(Tally::default()));
    let start = |(node, lock, weight): (&Node, Lock, u32)| {
        let (tally, context) = (Arc::clone(&tally), node.context());
        tokio::spawn(async move {
            let note = |change: &dyn Fn(&mut Tally)| {
                let mut tally = tally.lock().unwrap_or_else(PoisonError::into_inner);
                change(&mut tally);
                tally.peak = tally.peak.max(tally.inside);
            };
            for _ in 0..ROUNDS {
                let lease = lock.acquire_observed(|_| note(&|it| it.refusals += 1)).await?;
                note(&|it| it.inside += weight);
                context.sleep_until(context.now() + HOLD).await;
                note(&|it| it.inside -= weight);
                lease.complete().await?;
            }
            Ok::<_, Failed>(())
        })
    };
    let tasks: Vec<_> = locks.into_iter().map(start).collect();
    let are_done = || tasks.iter().all(JoinHandle::is_finished);
    let done = bench.until_true("every task has had its turns", SOON * 40, are_done).await;
    let Tally { peak, refusals, .. } = *tally.lock().unwrap_or_else(PoisonError::into_inner);
    check!(peak <= room, "expected holders with a weight of at most {room} at a time, got {peak}");
    done?;
    for task in tasks {
        task.await??;
    }
    check!(refusals > 0, "expected the tasks to contend, but none was refused");
    Ok(())
}

/// Under contention between callers of both kinds, the limit holds and everybody is served.
pub(crate) async fn mixed_contention_keeps_the_limit(bench: Bench) -> Result<(), Failed> {
    const LIMIT: u32 = 3;
    let (native, emulating) = (bench.node().await?, emulating_node(&bench).await?);
    let (name, mut locks) = (bench.name(), Vec::new());
    for node in [&native, &emulating] {
        locks.extend([1, 2, 1].map(|count| (node, lock(node, &name).limit(LIMIT).permits(count), count)));
    }
    contend(&bench, LIMIT, locks).await
}
