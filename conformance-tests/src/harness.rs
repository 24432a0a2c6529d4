//! What the suite asks of a store: how to connect, and how to break it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{BackendContext, BackendError, LeaseBackend, LeaseName, async_trait};

use crate::Gate;
use crate::endurance::{NoControl, ServerControl};
use crate::lossy_server::{NO_LOSSY_SERVER, StartLossyServer};
use crate::replica_set::{NO_REPLICA_SET, StartReplicaSet};
use crate::trouble::{NO_TROUBLED_SERVER, StartTroubledServer, Trouble};

pub(crate) const CASES_AT_ONCE: usize = 8;
pub(crate) const NOT_ISOLATED: &str = "the harness provides none (`Harness::isolated`)";

/// A store under test. The suite creates a new harness for every case, so an in-memory store or a private
/// file starts empty. A shared server does not, so every case uses fresh names.
#[async_trait]
pub trait Harness: Send + Sync + 'static {
    /// The first part of every case's name: `memory`, `redis-cluster`, …
    fn name(&self) -> &'static str;

    /// Connects to the store. Two calls return independent clients of the same store, like two processes.
    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError>;

    /// Why the store is unavailable, with the command or variable that provides it. Every case is then
    /// ignored with this reason, unless the store [is required](Harness::is_required) or `LEASEHOLD_REQUIRE`
    /// names the harness.
    fn unavailable(&self) -> Option<String> {
        None
    }

    /// Whether an [unavailable](Harness::unavailable) store fails the run. Return true if the harness starts
    /// its own server.
    fn is_required(&self) -> bool {
        false
    }

    /// Whether all expiry in the store follows [`BackendContext::now`]. If so, time is virtual: the suite
    /// advances a manual clock instead of waiting.
    fn on_context_clock(&self) -> bool {
        false
    }

    /// Whether other clients use the store too. If so, cases use only their own names, and cases that change
    /// state for all names are ignored.
    fn is_shared(&self) -> bool {
        false
    }

    /// How many cases run concurrently in real time, unless `--test-threads` overrides it. Cases mostly
    /// sleep, so the default exceeds the number of processors. Lower it if new connections delay the server
    /// by a noticeable part of a TTL.
    fn cases_at_once(&self) -> usize {
        CASES_AT_ONCE
    }

    /// The timeout of an ordinary case, if a minute is too short for this server. `LEASEHOLD_TEST_CASE_TIMEOUT` overrides it.
    fn case_limit(&self) -> Option<Duration> {
        None
    }

    /// The store's fault injector. Without one, the cases that need a fault are ignored.
    fn fault(&self) -> Option<&dyn FaultInjector> {
        None
    }

    /// How to reach the store through another address. The suite uses this to put a proxy between client and
    /// store, which cuts, stalls, delays and drops traffic. Without it, the `link/` cases are ignored. Any
    /// store that is reached over TCP can support it.
    ///
    /// # Errors
    /// Why a proxy cannot be used, for the report.
    fn over_tcp(&self) -> Result<&dyn OverTcp, &'static str> {
        Err("the harness does not say how to reach the store at another address")
    }

    /// How to stall a client of a store that is not reached over TCP. The `atomic/` cases need this or
    /// [`Harness::over_tcp`].
    ///
    /// # Errors
    /// Why a client cannot be stalled this way.
    fn gated(&self) -> Result<&dyn Gated, &'static str> {
        Err("the harness has no gate")
    }

    /// Whether clients on different hosts can use the store. If so, their boot clocks differ in one case. The
    /// default is true for a store that is reached [over TCP](Harness::over_tcp).
    fn spans_hosts(&self) -> bool {
        !self.on_context_clock() && self.over_tcp().is_ok()
    }

    /// A harness for a new, empty namespace of the same store, which nothing else uses. The cases that seal or
    /// migrate a store run there and leave it unusable. Without it they are ignored.
    ///
    /// `namespace` is unique, and consists of `scratch` and twelve hexadecimal digits. A harness that creates a
    /// store for each case can ignore it and return another such harness. The suite also calls this only to
    /// see whether it is supported, so create nothing on a server before the first `connect`.
    ///
    /// # Errors
    /// Why there is no such namespace.
    fn isolated(&self, namespace: &str) -> Result<Box<dyn Harness>, &'static str> {
        let _ = namespace;
        Err(NOT_ISOLATED)
    }

    /// New servers whose primary the failover case may replace. Without them, a declaration of
    /// [`Durability::Replicated`](leasehold_core::Durability::Replicated) is reported as unverified.
    ///
    /// The suite also calls this only to see whether it is supported, so start nothing outside the future.
    ///
    /// # Errors
    /// Why there are no such servers, for the report.
    fn replica_set(&self) -> Result<StartReplicaSet, &'static str> {
        Err(NO_REPLICA_SET)
    }

    /// A new server that the recovery case may restart without its last writes. Supply one if the store has any setting in
    /// which it can lose an acknowledged grant. The case fails unless the backend then offers
    /// [`Facets::forgetful`](leasehold_core::Facets::forgetful).
    ///
    /// The suite also calls this only to see whether it is supported, so start nothing outside the future.
    ///
    /// # Errors
    /// Why there is no such server, for the report.
    fn lossy_server(&self) -> Result<StartLossyServer, &'static str> {
        Err(NO_LOSSY_SERVER)
    }

    /// A server that a `trouble/` case may put into `trouble`. Without one, that case is ignored.
    ///
    /// The suite also calls this only to see whether it is supported, so start nothing outside the future.
    ///
    /// # Errors
    /// Why there is no such server, for the report.
    fn troubled_server(&self, trouble: Trouble) -> Result<StartTroubledServer, &'static str> {
        let _ = trouble;
        Err(NO_TROUBLED_SERVER)
    }

    /// Whether the test runs the [endurance group](crate::endurance) instead of the ordinary cases, as it does with the
    /// argument `--endurance`.
    fn runs_endurance(&self) -> bool {
        false
    }

    /// The hooks of the [endurance group](crate::endurance). The default offers none.
    fn control(&self) -> &dyn ServerControl {
        &NoControl
    }
}

/// A store that is reached over TCP, directly or through a proxy.
#[async_trait]
pub trait OverTcp: Send + Sync {
    /// Where its server listens.
    fn server(&self) -> SocketAddr;

    /// As [`Harness::connect`], with every connection made to `addr` instead of the server's own address. Turn
    /// off the driver's discovery of servers: a client that bypasses `addr` fails cases with a
    /// [harness error](crate::FailureKind::Harness).
    async fn connect_at(
        &self,
        context: BackendContext,
        addr: SocketAddr,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError>;

    /// Whether a lease survives the end of the connection that acquired it. If not, the holder must be
    /// notified of the loss.
    fn leases_outlive_connections(&self) -> bool {
        true
    }

    /// Whether each call that changes state is a single request, which may be applied even if its response is
    /// lost. If not, the suite makes sure that it has also broken a call after its first request.
    fn calls_are_one_request(&self) -> bool {
        true
    }

    /// Whether the client reconnects with backoff. The case `link/reconnects_back_off`
    /// runs for a third party's harness only if this is true.
    fn reconnects_with_backoff(&self) -> bool {
        false
    }
}

/// A store whose clients can be stalled without a proxy.
#[async_trait]
pub trait Gated: Send + Sync {
    /// As [`Harness::connect`], for a client that passes `gate` before each separate step on the store. The
    /// suite can find a race only between steps that the gate separates.
    async fn connect_gated(
        &self,
        context: BackendContext,
        gate: Gate,
    ) -> Result<Arc<dyn LeaseBackend>, BackendError>;
}

/// A fault that a harness may be able to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Fault {
    /// The record of one name is deleted without the backend's knowledge.
    LoseRecord,
    /// The record of one name contains data that leasehold did not write.
    CorruptRecord,
    /// The store applies the next acquire, renewal or release of one name, but the response never reaches the
    /// backend, as if the connection broke.
    LoseNextReply,
}

/// Injects faults into a store.
#[async_trait]
pub trait FaultInjector: Send + Sync {
    /// Checks whether this fault is supported.
    ///
    /// # Errors
    /// Why it is not, for the report.
    fn offers(&self, fault: Fault) -> Result<(), &'static str>;

    /// Injects the fault for one name. Called only for supported faults.
    ///
    /// # Errors
    /// What went wrong. The case then fails.
    async fn inject(&self, fault: Fault, name: &LeaseName) -> Result<(), String>;
}
