//! The client: one store, and the watchdog that keeps its leases.
//!
//! 1. A new client registers with the watchdog, which renews its leases in batches.
//! 2. Settings that the store cannot keep are refused before any I/O ([`validate`]).
//! 3. An acquire tries, waits and retries ([`acquire`]). Every call to the store has a time limit ([`timeout`]).
//! 4. Records and releases are [pending writes](super::pending) until the store has acknowledged them. A shutdown waits for
//!    them, and then closes the backend.

mod acquire;
mod timeout;
mod validate;

use std::any::Any;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::engine::acquire::handover::Handover;
use crate::engine::acquire::local_queue::LocalQueues;
use crate::engine::acquire::throttle::Throttle;
use crate::engine::acquire::token_marks::TokenMarks;
use crate::engine::acquire::waited::Waited;
use crate::engine::clean_up::{CleanUp, Step};
use crate::engine::watchdog::{IoTask, Lanes, ReleaseTask};
use crate::kit::recovery::with_recovery_delay;
use crate::kit::watch::{Watch, inspect_many};
use crate::types::pending::PendingWrites;
use crate::{
    BackendError, BootTime, Claim, Declared, Effect, ErrorKind, HoldMode, HolderInfo, Inspection,
    LeaseBackend, LeaseName, Page, Profile, Watchdog, WriteKind,
};

/// One call of a wrapper is many calls of the store, so its timeout grows by this many of the measured round trips. The last
/// reader's release makes 13 calls, each of up to three requests.
const WRAPPER_ROUND_TRIPS: u32 = 40;

/// Acquires leases from one store. Clones share all state.
///
/// See [`LeaseClient::acquire`] for an example.
///
/// A forked child needs its own client. An inherited one fails with [`ErrorKind::ConfigInvalid`].
#[derive(Clone)]
pub struct LeaseClient(pub(crate) Arc<ClientInner>);

pub(crate) struct ClientInner {
    pub(crate) backend: Arc<dyn LeaseBackend>,
    pub(crate) watchdog: Watchdog,
    pub(crate) group: u32,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) operation_timeout: Duration,
    /// Whether the user gave that timeout, so that no answer restarts it.
    is_timeout_given: bool,
    pub(crate) pending: Arc<PendingWrites>,
    /// None where the store's queue serves every waiter.
    pub(crate) handover: Option<Handover>,
    pub(crate) queues: Arc<LocalQueues>,
    pub(crate) throttle: Throttle,
    pub(crate) waited: Waited,
    pub(crate) token_marks: TokenMarks,
    /// The state that all revocation listeners of this client share. The first one creates it.
    pub(crate) revocations: OnceLock<Box<dyn Any + Send + Sync>>,
    pub(crate) clean_up: CleanUp,
    /// The holder of locks that name none. It has the process ID, so no static may keep it.
    pub(crate) this_process: OnceLock<HolderInfo>,
    /// What the handshake measured; zero before.
    round_trip_nanos: AtomicU64,
    /// When a request last failed, in nanoseconds of the boot clock.
    failed_at: AtomicU64,
    closed: AtomicBool,
}

impl LeaseClient {
    /// The default timeout of one store operation. It restarts with each answer that the operation gets.
    pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);

    pub(crate) fn build(
        backend: Arc<dyn LeaseBackend>,
        watchdog: &Watchdog,
        timeout: Duration,
        is_timeout_given: bool,
        clean_up: Option<Step>,
    ) -> Self {
        #[cfg(leasehold_mutants)]
        let (backend, timeout) = crate::mutant::misled(backend, timeout);
        let backend = with_recovery_delay(backend, &watchdog.context());
        let lanes = Arc::new(Lanes::new(timeout).metered(backend.profile().name));
        let group = watchdog.shared().add_group(Arc::clone(&backend), Arc::clone(&lanes));
        let handover = backend.profile().has_unqueued_waiters.then(|| Handover::new(backend.profile().wait));
        let pending = backend.facets().pending.cloned().unwrap_or_default();
        LeaseClient(Arc::new(ClientInner {
            backend,
            watchdog: watchdog.clone(),
            group,
            lanes,
            operation_timeout: timeout,
            is_timeout_given,
            pending,
            handover,
            queues: Arc::default(),
            throttle: Throttle::default(),
            waited: Waited::default(),
            token_marks: TokenMarks::default(),
            revocations: OnceLock::new(),
            clean_up: CleanUp::new(clean_up),
            this_process: OnceLock::new(),
            round_trip_nanos: AtomicU64::new(0),
            failed_at: AtomicU64::new(0),
            closed: AtomicBool::new(false),
        }))
    }

    /// A client of a wrapper around this client's backend. This client's shutdown waits for its clean-ups too.
    pub(crate) fn over(&self, wrapper: Arc<dyn LeaseBackend>) -> Self {
        let round_trip = self.round_trip();
        let mut client =
            Self::build(wrapper, &self.0.watchdog, self.wrapper_timeout(), self.0.is_timeout_given, None);
        if let Some(inner) = Arc::get_mut(&mut client.0) {
            inner.pending = Arc::clone(&self.0.pending);
        }
        if !round_trip.is_zero() {
            client.set_round_trip(round_trip);
        }
        client
    }

    /// Another client of the same backend, whose failures and pending writes are not the user's.
    pub(crate) fn apart(&self) -> Self {
        let ClientInner { backend, watchdog, operation_timeout, is_timeout_given, .. } = &*self.0;
        Self::build(Arc::clone(backend), watchdog, *operation_timeout, *is_timeout_given, None)
    }

    pub(crate) fn wrapper_timeout(&self) -> Duration {
        self.0.operation_timeout.saturating_add(self.round_trip() * WRAPPER_ROUND_TRIPS)
    }

    /// The store's guarantees and limits.
    pub fn profile(&self) -> &Profile {
        self.0.backend.profile()
    }

    /// The backend, which gives access to its facets.
    pub fn backend(&self) -> &Arc<dyn LeaseBackend> {
        &self.0.backend
    }

    /// Reads the current state of a name. [`LeaseClient::inspect_str`] takes it as text. A reader's
    /// [lease](crate::Holder::lease) shows that reader.
    ///
    /// # Errors
    /// The backend's error, or a timeout.
    pub async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let mut seen = self.bounded("inspect", Effect::None, self.0.backend.inspect(name)).await?;
        let may_be_native = !seen.is_taken() && self.profile().shared == Declared::Yes;
        let Some((given, HoldMode::Shared)) = name.slot_of().filter(|_| may_be_native) else {
            return Ok(seen);
        };
        let holders = match self.bounded("inspect", Effect::None, self.0.backend.inspect(&given)).await {
            // A plain lock can have a name of this form, and a login that may read only that.
            Err(e) if e.kind() == ErrorKind::PermissionDenied => return Ok(seen),
            all => all?.holders,
        };
        for view in holders {
            if view.is_shared && given.of_reader(&view.fingerprint).as_ref() == Some(name) {
                seen.free_in = view.remaining;
                seen.holders.push(view);
            }
        }
        Ok(seen)
    }

    /// As [`LeaseClient::inspect`] of each name, in one request if the store can.
    pub(crate) async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        self.bounded_many(names.len(), inspect_many(&*self.0.backend, names)).await
    }

    /// Subscribes to the releases of `names`, within the operation timeout.
    pub(crate) async fn watch(&self, names: Vec<LeaseName>) -> Result<Watch, BackendError> {
        let watch = Watch::new(Arc::clone(&self.0.backend), self.0.watchdog.context(), names);
        self.bounded("watch", Effect::None, async { Ok(watch.await) }).await
    }

    /// Lists all taken names that start with `prefix`, sorted. Sends one request per page.
    ///
    /// # Errors
    /// The backend's error; [`ErrorKind::Unsupported`] if it has no admin operations.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub async fn taken(&self, prefix: &str) -> Result<Vec<Inspection>, BackendError> {
        self.refuse_inherited("list")?;
        let message = "this store has no admin operations, so it cannot list leases";
        let admin = self.0.backend.facets().admin.ok_or_else(|| self.unsupported("list", message))?;
        let (mut taken, mut page) = (Vec::new(), Page::first());
        loop {
            let piece = admin.list(prefix, &page).await?;
            let last = piece.last().filter(|_| piece.len() >= page.limit).map(|last| last.name.clone());
            taken.extend(piece);
            match last {
                Some(last) => page = Page::after(last),
                None => return Ok(taken),
            }
        }
    }

    /// Rejects new acquires, waits at most `limit` for the [pending writes](LeaseClient::pending_writes), and closes the
    /// backend. Returns the number of unfinished records, releases and cleanups, and [logs](crate::events) them.
    ///
    /// A program that should finish its writes through a failover calls [`LeaseClient::flush`] first.
    ///
    /// If a second of `limit` is left, it sometimes uses that to [remove unused records](LeaseClient::collect_garbage).
    ///
    /// Release your leases first: any that are still held are no longer renewed, and expire.
    ///
    /// # Cancel safety
    /// It is safe to drop the future and call this again.
    pub async fn shutdown(&self, limit: Duration) -> usize {
        if self.is_inherited() {
            return 0;
        }
        self.0.closed.store(true, Ordering::Release);
        let began = self.now();
        if !mutant!(ShutdownDoesNotWait) {
            self.await_cleanups(limit).await;
        }
        self.finish_clean_up(limit.saturating_sub(self.now().since(began))).await;
        let _ = self.by(self.now() + self.0.operation_timeout, self.0.backend.close()).await;
        self.report_unfinished()
    }

    pub(crate) fn now(&self) -> BootTime {
        self.0.watchdog.shared().now()
    }

    pub(crate) fn unsupported(&self, op: &'static str, message: &str) -> BackendError {
        // why: nothing was asked of the store.
        BackendError::refusal(ErrorKind::Unsupported, self.profile().name, op, message)
    }

    /// The error of a call that other clients' internal steps have held up, which says nothing about the name's holders.
    pub(crate) fn contended(&self, name: &LeaseName, cause: &str) -> BackendError {
        let message = format!("{cause}; nothing was granted. Retry");
        BackendError::new(ErrorKind::Unavailable, Effect::Unknown, self.profile().name, "acquire", message)
            .with_contention()
            .with_name(name)
    }

    /// Whether its watchdog was started before a fork.
    pub(crate) fn is_inherited(&self) -> bool {
        self.0.watchdog.shared().origin.is_inherited()
    }

    pub(crate) fn refuse_inherited(&self, op: &'static str) -> Result<(), BackendError> {
        if !self.is_inherited() {
            return Ok(());
        }
        let message = "this client and its leases belong to the process that forked this one: nothing was sent. Open a new client in this process";
        // why: nothing was asked of the store.
        Err(BackendError::refusal(ErrorKind::ConfigInvalid, self.profile().name, op, message))
    }

    /// Whether it was shut down.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.closed.load(Ordering::Acquire)
    }

    /// Lists the task that takes back whatever `claim` may hold. It is a clean-up, unless it releases a user's lease, which
    /// `helps_until` a time.
    pub(crate) fn release_task(
        &self,
        claim: Claim,
        store_ttl: Duration,
        helps_until: Option<BootTime>,
        now: BootTime,
    ) -> ReleaseTask {
        let kind = if helps_until.is_some() { WriteKind::Release } else { WriteKind::Cleanup };
        let helps_until = helps_until.unwrap_or(now);
        let ticket = self.0.pending.add(kind, &claim.name, now, helps_until);
        ReleaseTask {
            backend: Arc::clone(&self.0.backend),
            lanes: Arc::clone(&self.0.lanes),
            claim,
            keep_until: BootTime::ZERO,
            timeout: self.0.operation_timeout,
            until: helps_until.max(now + store_ttl),
            again_at: None,
            place: None,
            ticket,
        }
    }

    pub(crate) fn release_in_background(&self, task: ReleaseTask) {
        task.ticket.close_barrier();
        self.submit(IoTask::Release(task));
    }

    pub(crate) fn submit(&self, task: IoTask) {
        self.0.watchdog.shared().submit(task);
    }
}

impl Drop for LeaseClient {
    fn drop(&mut self) {
        if self.is_inherited() {
            // The backend's destructors would take locks, and write to the parent's sockets.
            std::mem::forget(Arc::clone(&self.0));
        }
    }
}

impl Drop for ClientInner {
    fn drop(&mut self) {
        self.clean_up.stop_timer();
        self.watchdog.shared().remove_group(self.group);
    }
}

impl fmt::Debug for LeaseClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseClient").field("backend", &self.0.backend).finish_non_exhaustive()
    }
}
