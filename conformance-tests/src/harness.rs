//! What the suite asks of a store: how to connect, and how to break it.

use std::net::SocketAddr;
use std::sync::Arc;

use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};

/// A store to be judged. A value of it is made for every case, so that a store in memory or in a
/// file of its own is empty then; a shared server is not, and names are fresh for every case.
#[async_trait]
pub trait Harness: Send + Sync + 'static {
    /// The first part of every case's name: `memory`, `redis-cluster`, …
    fn name(&self) -> &'static str;

    /// A client of the store. Two calls give independent clients of one store, as two processes
    /// would have.
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError>;

    /// Why the store is not there, with the command or variable that gives it: every case is then
    /// ignored for this reason, unless the store [is required](Harness::is_required) or
    /// `LEASEHOLD_REQUIRE` names the harness.
    fn unavailable(&self) -> Option<String> {
        None
    }

    /// Whether an [unavailable](Harness::unavailable) store fails the run. Say so where the harness starts its own server.
    fn is_required(&self) -> bool {
        false
    }

    /// Whether every expiry of the store follows [`BackendContext::now`]. Then time is virtual: the
    /// suite moves a manual clock instead of waiting.
    fn on_context_clock(&self) -> bool {
        false
    }

    /// Whether others use the store too. Then cases keep to names of their own, and those that change
    /// what holds for all names are ignored.
    fn is_shared(&self) -> bool {
        false
    }

    /// How many cases run at once in real time, unless `--test-threads` says so. They sleep most of the time,
    /// so the default is more than there are processors. Fewer for a server that new connections slow down by
    /// a part of a TTL.
    fn cases_at_once(&self) -> usize {
        8
    }

    /// How to break the store; without it the cases that need a fault are ignored.
    fn fault(&self) -> Option<&dyn FaultInjector> {
        None
    }

    /// How to reach the store at another address, or why that cannot be done. Then the suite puts a proxy
    /// between a client and the store, which cuts, hangs, delays and loses what passes; without it the
    /// cases under `link/` are ignored. It needs nothing of the store but that it is reached over TCP.
    ///
    /// # Errors
    /// The reason, for the list of ignored cases.
    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Err("the harness does not say how to reach the store at another address")
    }

    /// The checked-in list of cases that are ignored here, one `area/case` a line, `#` for comments.
    /// A case that is skipped and not listed fails, and so does a listed one that is not skipped.
    fn ignored(&self) -> &'static str {
        ""
    }
}

/// A store that is reached over TCP, at any address that leads to it.
#[async_trait]
pub trait OverTcp: Send + Sync {
    /// Where its server listens.
    fn server(&self) -> SocketAddr;

    /// As [`Harness::connect`], with every connection made to `addr` instead of the server's own address.
    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError>;

    /// Whether a lease goes on when the connection that took it has ended. Where it does not, its holder has to be told.
    fn leases_outlive_connections(&self) -> bool {
        true
    }

    /// Whether a call that changes something is one request, which may be applied although its reply is lost. Where it is
    /// several, each after the reply to the one before, a call is applied by the last one.
    fn calls_are_one_request(&self) -> bool {
        true
    }
}

/// A fault that a store may know how to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Fault {
    /// The record of one name is gone, behind the backend's back.
    LoseRecord,
    /// The record of one name holds something that leasehold did not write.
    CorruptRecord,
    /// The next acquire, renewal or release that has to do with one name is applied by the store, and
    /// its reply never reaches the backend: a connection that broke in between.
    LoseNextReply,
}

/// Breaks a store on purpose.
#[async_trait]
pub trait FaultInjector: Send + Sync {
    /// Whether this fault can be had, or why not.
    ///
    /// # Errors
    /// The reason, for the list of ignored cases.
    fn offers(&self, fault: Fault) -> Result<(), &'static str>;

    /// Brings the fault about, for one name. Only called for what is offered.
    ///
    /// # Errors
    /// What went wrong: the case fails by it.
    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String>;
}
