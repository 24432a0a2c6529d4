//! Counts the calls of a store's facets, so that virtual time stands still while one is in flight.

use std::sync::Arc;
use std::time::Instant;

use futures_util::{StreamExt, stream};
use leasehold_core::backend::{Member, Restart};
use leasehold_core::migrate::{Movable, NameStream};
use leasehold_core::{
    AcquireRequest, AuditLog, BackendError, Claim, Convert, Effect, ErrorKind, Examine, Facets, Fenced,
    FencedStore, FencedValue, Finding, ForceRelease, Grant, Inspection, LeaseAdmin, LeaseBackend, LeaseName,
    Observe, Page, Released, Thoroughness, Token, Verification, Watcher, async_trait,
};

use super::FaultState;
use crate::recorded::Recorded;

/// A store whose facets count their calls.
#[derive(Clone, Debug)]
pub(super) struct Counted {
    pub(super) store: Recorded,
    pub(super) shared: Arc<FaultState>,
}

impl Counted {
    fn admit(&self) -> Result<(), BackendError> {
        if !self.shared.control().refuses_facets {
            return Ok(());
        }
        let message = "the connection was cut on purpose";
        // why: the store has not seen the request.
        Err(BackendError::new(
            ErrorKind::Unavailable,
            Effect::None,
            self.store.profile().name,
            "facet",
            message,
        ))
    }

    pub(super) fn facets(&self) -> Facets<'_> {
        let mut facets = self.store.facets();
        facets.admin = facets.admin.and(Some(self));
        facets.fenced = facets.fenced.and(Some(self));
        facets.examine = facets.examine.and(Some(self));
        facets.movable = facets.movable.and(Some(self));
        facets.member = facets.member.and(Some(self));
        facets.audit = facets.audit.and(Some(self));
        facets.observe = facets.observe.and(Some(self));
        facets.convert = facets.convert.and(Some(self));
        facets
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

/// Implements a facet by counting and forwarding the listed methods. The items in braces are taken as they are.
macro_rules! counted {
    ($facet:ident: $trait:ident, $($method:ident($($arg:ident: $type:ty),*) -> $output:ty;)* { $($item:tt)* }) => {
        #[async_trait]
        impl $trait for Counted {
            $(async fn $method(&self, $($arg: $type),*) -> Result<$output, BackendError> {
                let _call = InFlight::begin(&self.shared);
                self.admit()?;
                self.store.facets().$facet.ok_or_else(|| self.store.missing())?.$method($($arg),*).await
            })*

            $($item)*
        }
    };
}

counted! {
    admin: LeaseAdmin,
    list(prefix: &str, page: &Page) -> Vec<Inspection>;
    force_release(request: &ForceRelease) -> Released;
    raise_floor(name: Option<&LeaseName>, token: Token) -> ();
    raise_epoch() -> u64;
    collect_garbage() -> u64;
    count_names(enough: u64) -> Option<u64>;
    forget_fenced(name: &LeaseName, mark: Token) -> bool;
    prepare() -> ();
    probe() -> ();
    {
        fn can_delete(&self) -> bool {
            self.store.can_delete()
        }
    }
}

counted! {
    fenced: FencedStore,
    advance(name: &LeaseName, token: Token) -> Fenced;
    put(name: &LeaseName, key: &str, value: &[u8], token: Token) -> Fenced;
    get(name: &LeaseName, key: &str) -> Option<FencedValue>;
    get_or_put(name: &LeaseName, key: &str, value: &[u8]) -> Option<FencedValue>;
    list(name: &LeaseName, prefix: &str) -> Vec<String>;
    purge(name: &LeaseName, token: Token) -> Fenced;
    {}
}

counted! {
    examine: Examine,
    examine() -> Vec<Finding>;
    verify_rules(thoroughness: Thoroughness) -> Verification;
    {
        fn found_at_connect(&self) -> &[Finding] {
            self.store.facets().examine.map_or(&[], Examine::found_at_connect)
        }
    }
}

counted! {
    movable: Movable,
    epoch() -> u64;
    has_granted() -> bool;
    {
        fn fenced_names(&self) -> NameStream<'_> {
            let Some(movable) = self.store.facets().movable else {
                return stream::iter([Err(self.store.missing())]).boxed();
            };
            let names = stream::unfold(movable.fenced_names(), move |mut names| async move {
                let _call = InFlight::begin(&self.shared);
                Some((names.next().await?, names))
            });
            names.fuse().boxed()
        }

        fn unguarded(&self) -> Option<Arc<dyn LeaseBackend>> {
            self.store.facets().movable?.unguarded()
        }
    }
}

counted! {
    member: Member,
    highest_token() -> Option<Token>;
    raise_floor_while(name: &LeaseName, token: Token, floor: Token) -> bool;
    restart() -> Option<Restart>;
    admit(restart: &Restart) -> ();
    {
        fn generation(&self) -> u64 {
            self.store.facets().member.map_or(0, Member::generation)
        }
    }
}

counted! {
    audit: AuditLog,
    create() -> ();
    append(name: &LeaseName, record: &str) -> ();
    records(prefix: &str) -> Vec<String>;
    {}
}

counted! {
    convert: Convert,
    convert(from: &Claim, to: &AcquireRequest) -> Option<Grant>;
    {}
}

counted! {
    observe: Observe,
    inspect_many(names: &[LeaseName]) -> Vec<Inspection>;
    are_taken(names: &[LeaseName]) -> Vec<bool>;
    {
        async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError> {
            let _call = InFlight::begin(&self.shared);
            let inner = self.store.facets().observe.ok_or_else(|| self.store.missing())?.watch(names).await?;
            Ok(Box::new(CountedWatcher { inner, shared: Arc::clone(&self.shared) }))
        }
    }
}

#[derive(Debug)]
struct CountedWatcher {
    inner: Box<dyn Watcher>,
    shared: Arc<FaultState>,
}

#[async_trait]
impl Watcher for CountedWatcher {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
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
