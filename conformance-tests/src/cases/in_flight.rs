//! An acquire that its caller abandons, at each of its requests in turn.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::maybe_done;
use leasehold_core::{AcquireRequest, BackendError, LeaseBackend, ReleaseRequest, Released};

use super::SOON;
use crate::case::check;
use crate::valve::{Armed, Valve};
use crate::{Bench, Failed, Node};

/// No call needs more requests. The bound only keeps a case finite if the backend also sends others.
const REQUESTS_MAX: u64 = 12;
/// How long a release may try to overtake a held request. One that shares its connection cannot.
const OVERTAKES_WITHIN: Duration = Duration::from_millis(500);
/// A client has replaced a broken connection within this time.
const RECONNECTS_WITHIN: Duration = Duration::from_secs(5);

/// Repeats `call` while it fails with a retryable error.
async fn answered<T>(
    bench: &Bench,
    what: &str,
    mut call: impl AsyncFnMut() -> Result<T, BackendError>,
) -> Result<T, Failed> {
    let once = async || match call().await {
        Err(error) if error.is_retryable() => Ok(None),
        result => Ok(Some(result?)),
    };
    Ok(bench.until(&format!("{what} gets a response"), RECONNECTS_WITHIN, once).await?.0)
}

async fn release(bench: &Bench, node: &Node, request: &AcquireRequest) -> Result<Released, Failed> {
    let release = async || node.store.release(&ReleaseRequest::new(request.claim(), bench.now())).await;
    answered(bench, "a release", release).await
}

/// Acquires and releases a new name, so that connections are open and statements prepared. Returns another owner's
/// request for that name.
async fn warmed_up(bench: &Bench, node: &Node) -> Result<AcquireRequest, Failed> {
    let first = node.request(&bench.name(), node.long_ttl());
    let acquire = async || {
        let mut first = first.clone();
        first.sent_at = bench.now();
        node.store.acquire(&first).await
    };
    answered(bench, "an acquire", acquire).await?;
    release(bench, node, &first).await?;
    Ok(node.request(&first.name, node.long_ttl()))
}

/// An abandoned acquire leaves no grant once its owner has released it, even if the network delays its request. (I7, B90)
pub(crate) async fn abandoned_acquire_leaves_no_grant(bench: Bench) -> Result<(), Failed> {
    let b = bench.node().await?;
    let (a, valve) = Valve::connect(&bench).await?;
    for passing in 0..REQUESTS_MAX {
        let request = warmed_up(&bench, &a).await?;
        let name = &request.name;
        let armed = valve.close_after(passing);
        let is_held = tokio::select! {
            _ = a.store.behind().acquire(&request) => false,
            () = armed.holding() => true,
        };
        if !is_held {
            check!(passing > 0, "expected to hold a request of an acquire of {name}, but it sent none");
            drop(armed);
            return release(&bench, &a, &request).await.map(drop);
        }
        if let Armed::Proxy { holding, .. } = &armed {
            // Later requests pass, unless they are behind the held one on its connection.
            holding.cancel();
        }
        let cleanup = ReleaseRequest::new(request.claim(), bench.now());
        let mut cleanup = pin!(maybe_done(a.store.behind().release(&cleanup)));
        let _ = tokio::time::timeout(OVERTAKES_WITHIN, cleanup.as_mut()).await;
        let delivered = armed.open(&bench);
        bench.flowing(cleanup.as_mut()).await;
        delivered.await;
        if !matches!(cleanup.take_output(), Some(Ok(_))) {
            release(&bench, &a, &request).await?;
        }
        let what = format!(
            "{name} is free after the release of an acquire whose request {} was delayed",
            passing + 1
        );
        let is_free = async || Ok(b.store.behind().inspect(name).await?.holder().is_none().then_some(()));
        bench.until(&what, SOON, is_free).await?;
    }
    Ok(())
}
