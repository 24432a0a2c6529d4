//! Holds the requests of a store that is not reached over TCP, as the proxy does for one that is.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{LeaseBackend, async_trait};
use tokio::sync::watch;

use crate::interceptor::{Backend, Hook, Interceptor};

/// How often a blocked thread checks whether the gate has opened.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// The points at which the suite can stall one client. See [`Gated`](crate::Gated). Clones share all state.
#[derive(Clone, Debug)]
pub struct Gate(Arc<watch::Sender<State>>);

#[derive(Debug, Default)]
struct State {
    /// How many requests pass before the gate closes; `None` while all do.
    limit: Option<u64>,
    /// Requests that have arrived since the limit was set.
    arrived: u64,
}

impl State {
    fn is_holding(&self) -> bool {
        self.limit.is_some_and(|limit| self.arrived > limit)
    }
}

impl Gate {
    pub(crate) fn new() -> Self {
        Gate(Arc::new(watch::Sender::new(State::default())))
    }

    /// Call this before each separate step on the store, such as a statement or a file operation. It returns
    /// at once, unless the suite stalls the client here.
    ///
    /// The client must not time out here: a cancelled step is never delivered, and proves nothing. Give it a timeout of
    /// an hour, or use [`Gate::request_blocking`] on a thread.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn request(&self) {
        if self.arrive() {
            // The sender lives in `self`.
            let _ = self.0.subscribe().wait_for(|state| !state.is_holding()).await;
        }
    }

    /// As [`Gate::request`], for a thread that may block.
    pub fn request_blocking(&self) {
        if self.arrive() {
            while self.is_holding() {
                std::thread::sleep(LOOK_EVERY);
            }
        }
    }

    /// Makes each lease, admin and fenced call of `backend` one request. Use it for the parts of a backend
    /// that is built from other backends.
    pub fn wrap(&self, backend: Arc<dyn LeaseBackend>) -> Arc<dyn LeaseBackend> {
        Arc::new(Interceptor { store: backend, hook: self.clone() })
    }

    /// Counts a request, and returns whether it has to wait.
    fn arrive(&self) -> bool {
        let mut waits = false;
        self.0.send_modify(|state| {
            state.arrived += 1;
            waits = state.is_holding();
        });
        waits
    }

    /// Lets `requests` more pass, and holds all later ones.
    pub(crate) fn close_after(&self, requests: u64) {
        self.0.send_replace(State { limit: Some(requests), arrived: 0 });
    }

    pub(crate) fn open(&self) {
        self.0.send_modify(|state| state.limit = None);
    }

    pub(crate) fn arrived(&self) -> u64 {
        self.0.borrow().arrived
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.0.borrow().is_holding()
    }

    /// Waits until a request is held.
    pub(crate) async fn holding(&self) {
        // The sender lives in `self`.
        let _ = self.0.subscribe().wait_for(State::is_holding).await;
    }
}

#[async_trait]
impl Hook for Gate {
    async fn around<T: Send + 'static>(&self, call: impl Future<Output = T> + Send + 'static) -> T {
        self.request().await;
        call.await
    }

    /// Not a request, so that a stalled client can be closed.
    async fn close(&self, store: Backend) {
        store.close().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn holds_every_request_after_the_limit_until_it_opens() {
        let gate = Gate::new();
        gate.close_after(1);
        assert!(gate.request().now_or_never().is_some() && !gate.is_holding());
        let blocked = gate.clone();
        let thread = std::thread::spawn(move || blocked.request_blocking());
        gate.holding().await;
        let mut third = Box::pin(gate.request());
        assert!((&mut third).now_or_never().is_none() && !thread.is_finished());
        gate.open();
        third.await;
        thread.join().expect("it goes on");
        assert_eq!(gate.arrived(), 3);
    }
}
