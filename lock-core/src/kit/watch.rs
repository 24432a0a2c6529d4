//! Reads and watches of several names on any store: through [`Observe`](crate::Observe), or by polling.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;

use crate::{
    BackendContext, BackendError, Contention, Inspection, LeaseBackend, LeaseName, PollWaiter, Watcher,
};

/// How many names are inspected concurrently on a store that takes one per request.
pub(crate) const CONCURRENT_MAX: usize = 16;
/// Polling pauses for this much longer per name, which bounds its rate of requests.
const POLL_PER_NAME: Duration = Duration::from_millis(2);

/// The state of each name, in order.
pub(crate) async fn inspect_many(
    store: &dyn LeaseBackend,
    names: &[LeaseName],
) -> Result<Vec<Inspection>, BackendError> {
    if let Some(observe) = store.facets().observe {
        return observe.inspect_many(names).await;
    }
    let mut seen = Vec::with_capacity(names.len());
    for chunk in names.chunks(CONCURRENT_MAX) {
        seen.extend(try_join_all(chunk.iter().map(|name| store.inspect(name))).await?);
    }
    Ok(seen)
}

/// A wait for the release of any of several names.
pub(crate) struct Watch {
    store: Arc<dyn LeaseBackend>,
    context: BackendContext,
    names: Vec<LeaseName>,
    watcher: Option<Box<dyn Watcher>>,
    backoff: PollWaiter,
}

impl Watch {
    /// Subscribes if the store can notify. If that fails, the watch polls, and its reads report what is wrong.
    pub(crate) async fn new(
        store: Arc<dyn LeaseBackend>,
        context: BackendContext,
        names: Vec<LeaseName>,
    ) -> Self {
        let watcher = match store.facets().observe.filter(|_| !mutant!(WatchOnlyPolls)) {
            Some(observe) => observe.watch(&names).await.ok(),
            None => None,
        };
        Watch { backoff: PollWaiter::new(context.clone()), store, context, names, watcher }
    }

    pub(crate) async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        match &mut self.watcher {
            Some(watcher) => watcher.inspect().await,
            None => inspect_many(&*self.store, &self.names).await,
        }
    }

    /// Waits until a name that was taken at the last `inspect` may be free, but at most for `limit`.
    pub(crate) async fn changed(&mut self, limit: Duration) {
        match &mut self.watcher {
            Some(watcher) => _ = self.context.timeout(limit, watcher.changed()).await,
            None => self.pause(limit).await,
        }
    }

    /// See [`Watcher::released`].
    pub(crate) fn released(&self) -> Option<usize> {
        self.watcher.as_ref()?.released().filter(|index| *index < self.names.len())
    }

    /// Waits with a backoff, for a change that no store announces.
    pub(crate) async fn pause(&mut self, limit: Duration) {
        let requests = if self.watcher.is_some() { 1 } else { self.names.len() as u32 };
        let pause = self.backoff.next_pause(&Contention::default()) + POLL_PER_NAME * requests;
        self.context.sleep(pause.min(limit)).await;
    }

    /// Makes the next pause a short one.
    pub(crate) fn reset_backoff(&mut self) {
        self.backoff = PollWaiter::new(self.context.clone());
    }
}
