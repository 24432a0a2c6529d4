//! Counts the calls of a store's facets, so that virtual time stands still while one is in flight.

use std::sync::Arc;
use std::time::Instant;

use futures_util::{StreamExt, stream};
use leasehold_core::backend::NameStream;
use leasehold_core::{Effect, Facets, Inspection, Watcher, async_trait};

use super::FaultState;
use crate::interceptor::{Answer, Hook, Interceptor};

/// Counts the calls of facets, and refuses them on order.
#[derive(Clone, Debug)]
pub(super) struct Counted {
    pub(super) shared: Arc<FaultState>,
}

#[async_trait]
impl Hook for Counted {
    fn facets(counted: &Interceptor<Self>) -> Facets<'_> {
        let mut facets = counted.store.facets();
        facets.admin = facets.admin.and(Some(counted));
        facets.fenced = facets.fenced.and(Some(counted));
        facets.examine = facets.examine.and(Some(counted));
        facets.movable = facets.movable.and(Some(counted));
        facets.member = facets.member.and(Some(counted));
        facets.audit = facets.audit.and(Some(counted));
        facets.observe = facets.observe.and(Some(counted));
        facets.convert = facets.convert.and(Some(counted));
        facets
    }

    async fn around<T: Send + 'static>(&self, call: impl Future<Output = T> + Send + 'static) -> T {
        let _call = InFlight::begin(&self.shared);
        call.await
    }

    async fn around_facet<T: Send + 'static>(
        &self,
        call: impl Future<Output = Answer<T>> + Send + 'static,
    ) -> Answer<T> {
        let _call = InFlight::begin(&self.shared);
        if self.shared.control().refuses_facets {
            return Err(self.shared.broken("facet", Effect::None));
        }
        call.await
    }

    fn wrap_watcher(&self, inner: Box<dyn Watcher>) -> Box<dyn Watcher> {
        Box::new(CountedWatcher { inner, shared: Arc::clone(&self.shared) })
    }

    fn wrap_names<'a>(&'a self, names: NameStream<'a>) -> NameStream<'a> {
        let names = stream::unfold(names, move |mut names| async move {
            let _call = InFlight::begin(&self.shared);
            Some((names.next().await?, names))
        });
        names.fuse().boxed()
    }
}

/// A call of a facet, counted until this is dropped.
struct InFlight<'a> {
    shared: &'a FaultState,
    number: u64,
}

impl<'a> InFlight<'a> {
    fn begin(shared: &'a FaultState) -> Self {
        let mut control = shared.control();
        control.begun += 1;
        let number = control.begun;
        control.facet_calls.insert(number, Instant::now());
        InFlight { shared, number }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.shared.control().facet_calls.remove(&self.number);
    }
}

#[derive(Debug)]
struct CountedWatcher {
    inner: Box<dyn Watcher>,
    shared: Arc<FaultState>,
}

#[async_trait]
impl Watcher for CountedWatcher {
    async fn inspect(&mut self) -> Answer<Vec<Inspection>> {
        let _call = InFlight::begin(&self.shared);
        self.inner.inspect().await
    }

    /// Not counted: it waits for other clients.
    async fn changed(&mut self) {
        self.inner.changed().await;
    }

    fn released(&self) -> Option<usize> {
        self.inner.released()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use leasehold_core::MemoryBackend;
    use tokio::task::JoinHandle;

    use super::*;
    use crate::cases::SOON;
    use crate::{Bench, Gate, Store};

    /// A bench in virtual time, and a read of a fenced value that the gate holds.
    async fn held_read() -> (Bench, Gate, JoinHandle<()>) {
        let gate = Gate::new();
        let of_store = gate.clone();
        let connect =
            move |context| std::future::ready(Ok(of_store.wrap(Arc::new(MemoryBackend::new(context)))));
        let store = Store::of_any("held", connect).on_context_clock();
        let bench = Bench::new(Box::new(store), "facets", "test", Duration::from_secs(20));
        let (node, name) = (bench.node().await.expect("connected"), bench.name());
        gate.close_after(0);
        let read = tokio::spawn(async move {
            node.fenced().expect("offered").get(&name, "key").await.expect("answered");
        });
        gate.holding().await;
        (bench, gate, read)
    }

    #[tokio::test]
    async fn virtual_time_stands_still_during_a_call() {
        /// The store's latency, in real time.
        const SLOW: Duration = Duration::from_millis(200);
        let (bench, gate, read) = held_read().await;
        tokio::spawn(async move {
            tokio::time::sleep(SLOW).await;
            gate.open();
        });
        let took = bench.until_true("the read ends", SOON, || read.is_finished()).await.expect("it ends");
        assert_eq!(took, Duration::ZERO);
    }

    #[tokio::test]
    async fn a_call_that_does_not_end_stops_virtual_time_only_once() {
        let (bench, _gate, read) = held_read().await;
        // Hundreds of steps, each of which would wait for the call again.
        let passing = bench.pass(Duration::from_secs(60));
        tokio::time::timeout(Duration::from_secs(60), passing).await.expect("time passes");
        assert!(!read.is_finished());
    }
}
