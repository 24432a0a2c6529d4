//! Starting a waiter in a case: [`join_queue`](crate::fixtures::join_queue) on the bench's clock, for every kind of lock.

use leasehold_core::{Lease, LeaseName, Lock, Settings, Wait};
use tokio::task::JoinHandle;

use super::SOON;
use super::semaphore::has_waiter;
use crate::fixtures::Observer;
use crate::fixtures::joining::Joining;
use crate::{Bench, Failed, Node};

/// Where a waiter must be before the case goes on. The node is the one that asks the store.
#[derive(Clone, Copy)]
pub(super) enum Position<'a> {
    /// Subscribed, in the queue or outside it. The acquire may also have ended, which the case must check.
    Any,
    /// In the name's queue, counted from one. A store that shows no count has only the subscription to go by.
    Nth(&'a Node, &'a LeaseName, u64),
    /// The first waiter of a semaphore.
    FirstForPermits(&'a Node, &'a LeaseName),
    /// The waiter that needs the most permits, which are so many.
    LargestForPermits(&'a Node, &'a LeaseName, u32),
}

impl Position<'_> {
    async fn is_reached(self) -> Result<bool, Failed> {
        Ok(match self {
            Position::Any => true,
            Position::Nth(node, name, nth) => {
                node.store_inspect(name).await?.waiting.is_none_or(|waiting| waiting >= nth)
            }
            Position::FirstForPermits(node, name) => has_waiter(node, name).await?,
            Position::LargestForPermits(node, name, permits) => {
                node.client.permits_needed_first(name).await? == permits
            }
        })
    }
}

/// Spawns `acquire`, and returns its task once it waits at `position`.
pub(super) async fn join<T, E, F>(
    bench: &Bench,
    position: Position<'_>,
    acquire: impl FnOnce(Observer) -> F,
) -> Result<JoinHandle<Result<T, E>>, Failed>
where
    T: Send + 'static,
    E: Into<Failed> + Send + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let joining = Joining::spawn(acquire);
    let has_joined = async || {
        let is_over = joining.task.is_finished();
        Ok((is_over || (joining.has_subscribed() && position.is_reached().await?)).then_some(()))
    };
    bench.until("the waiter joins the queue", SOON * 2, has_joined).await?;
    match position {
        Position::Nth(_, name, _)
        | Position::FirstForPermits(_, name)
        | Position::LargestForPermits(_, name, _)
            if joining.task.is_finished() =>
        {
            joining.task.await?.map_err(Into::into)?;
            Err(Failed::new("expected the waiter to join the queue, but it was granted").about([name]))
        }
        _ => Ok(joining.task),
    }
}

/// [`join`] for an acquire of `lock`.
pub(super) async fn join_lock(
    bench: &Bench,
    position: Position<'_>,
    lock: Lock,
) -> Result<JoinHandle<Result<Lease, leasehold_core::Error>>, Failed> {
    join(bench, position, |observer| async move { lock.acquire_observed(observer).await }).await
}

/// [`join`] at any position, for an acquire of `node` without a time limit.
pub(super) async fn waiter(
    bench: &Bench,
    node: &Node,
    name: &LeaseName,
    settings: Settings,
) -> Result<JoinHandle<Result<Lease, leasehold_core::AcquireError>>, Failed> {
    let (client, name) = (node.client.clone(), name.clone());
    let acquire =
        |observer| async move { client.acquire_observed(&name, &settings, Wait::Forever, observer).await };
    join(bench, Position::Any, acquire).await
}
