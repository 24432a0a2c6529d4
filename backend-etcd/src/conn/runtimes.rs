//! Connections that the callers' runtimes drive.
//!
//! The connection of a backend is driven by the I/O thread, so that a runtime that is blocked cuts nobody off. A transaction
//! over it wakes that thread to be sent, and the caller's for each part of its answer: where the servers are near, that is a
//! good part of its time. So a runtime that sends many gets a connection of its own for them, to the same member. No lease
//! depends on it: keep-alives and watches never use it.
//!
//! What can go wrong, and where it is handled:
//! * It takes long to open, or cannot be opened: nobody waits for it.
//! * It breaks, hangs, or its login is stale: it is let go ([`Using`]), and the call goes the other way.
//! * It answers while the other connection hangs, or the other way round: neither says anything of the other.
//! * A runtime without worker threads drives nothing between two calls of `block_on`: it gets none.
//! * A runtime was built without I/O or timers. Tokio reveals that only by a panic in the task that connects; calls then
//!   stay on the I/O thread. Where a panic would abort the process, no runtime gets a connection.
//! * The runtime ends, and its connection with it.

use std::sync::{Arc, OnceLock};

use etcd_client::{Client, KvClient};
use leasehold_backend_common::per_runtime::PerRuntime;
use leasehold_backend_common::task::AbortOnDrop;
use tokio::runtime::{Handle, RuntimeFlavor};

/// Transactions that a runtime sends before it gets a connection: a program that makes a few calls needs none.
const CALLS_MIN: u32 = 16;

/// The connections to one member that runtimes drive.
#[derive(Default)]
pub(crate) struct Runtimes(PerRuntime<Runtime>);

#[derive(Default)]
struct Runtime {
    /// Since it was seen, or lost its connection.
    calls: u32,
    own: Option<Own>,
}

/// A connection that is being opened, or was.
struct Own {
    /// Set when it is open.
    client: Arc<OnceLock<Client>>,
    /// The task that opened it, which ends with its runtime.
    task: AbortOnDrop,
}

impl Runtime {
    fn is_connected(&self) -> bool {
        self.own.as_ref().is_some_and(|own| !own.task.0.is_finished())
    }
}

impl Runtimes {
    /// What the runtime that polls this sends a transaction by; none as long as it has no connection of its own. `open` is
    /// called when it is to have one.
    pub(crate) fn kv<F>(&self, open: impl FnOnce() -> F) -> Option<(KvClient, Using<'_>)>
    where
        F: Future<Output = Option<Client>> + Send + 'static,
    {
        let here = Handle::try_current().ok()?;
        if cfg!(panic = "abort") || here.runtime_flavor() != RuntimeFlavor::MultiThread {
            return None;
        }
        let act = |runtime: &mut Runtime| {
            if let Some(own) = &runtime.own {
                let kv = own.client.get()?.kv_client();
                return Some((
                    kv,
                    Using { runtimes: self, client: Arc::clone(&own.client), is_answered: false },
                ));
            }
            runtime.calls += 1;
            if runtime.calls >= CALLS_MIN {
                let (opening, client) = (open(), Arc::<OnceLock<Client>>::default());
                let slot = Arc::clone(&client);
                let task = here.spawn(async move {
                    if let Some(opened) = opening.await {
                        // Nobody else sets it.
                        let _ = slot.set(opened);
                        // It ends with the runtime, or when nobody wants the connection any more.
                        std::future::pending::<()>().await;
                    }
                });
                runtime.own = Some(Own { client, task: AbortOnDrop(task.abort_handle()) });
            }
            None
        };
        self.0.with(here.id(), |runtime| !runtime.is_connected(), |_| Runtime::default(), act)?
    }
}

/// A transaction under way over the connection of a runtime. That is let go unless it answers; after some calls the runtime
/// gets another.
pub(crate) struct Using<'a> {
    runtimes: &'a Runtimes,
    client: Arc<OnceLock<Client>>,
    is_answered: bool,
}

impl Using<'_> {
    pub(crate) fn answered(mut self) {
        self.is_answered = true;
    }
}

impl Drop for Using<'_> {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        self.runtimes.0.for_each(|runtime| {
            // Another call may have let it go, and there may be a new one.
            if runtime.own.as_ref().is_some_and(|own| Arc::ptr_eq(&own.client, &self.client)) {
                (runtime.calls, runtime.own) = (0, None);
            }
        });
    }
}
