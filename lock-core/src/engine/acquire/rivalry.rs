//! How a name's lock and its permits exclude each other.
//!
//! They are different leases, so each side looks at the other's after its own grant, and gives that back if one is taken. Of
//! two that overlap, the later one sees the earlier one. A store can [spare the look](crate::Facets::checks_rivals).
//!
//! No permit is held without a limit record, so a lock that finds none looks no further. The caller for a permit therefore
//! looks at the lock only while that record exists.
//!
//! Both kinds wait in the semaphore's queue. A lock takes the queue's lease, which claims all permits, and yields to anybody
//! else in that queue. This provides only fairness: mutual exclusion never depends on it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};

use super::{Role, Waiting};
use crate::backend::Rival;
use crate::engine::modes::REFRESH;
use crate::kit::limit::Limit;
use crate::{
    AcquireError, BackendError, Contention, Effect, ErrorKind, HoldMode, Inspection, Lease, LeaseClient,
    LeaseName, Semaphore, Settings, Wait, Waiter,
};

/// Between two waits that only keep an entry in the queue. Its turn may have come, and then they return at once.
const ENTRY_PAUSE: Duration = Duration::from_millis(100);
/// A lock that yields to the queue has given its grant back within this time, or within so many round trips.
const YIELDS_WITHIN: (Duration, u32) = (Duration::from_millis(500), 8);

/// What one acquire knows of the other kind of its name.
pub(super) struct Rivalry {
    semaphore: Semaphore,
    role: Role,
    /// It then looks before each attempt too, because a grant that it gives back costs it its place in the queue.
    pub(super) has_met: bool,
    /// The other kind is known to have records, so a caller that may not read them fails.
    pub(super) exists: bool,
    /// Whether a wait of its current subscription has ended.
    pub(super) has_had_turn: bool,
    /// The leases of the other kind that the last look has read.
    pub(super) looked_at: Vec<LeaseName>,
    /// The lease of the semaphore's queue.
    gate: Option<Box<Lease>>,
}

impl Rivalry {
    /// None if the name can have no permits.
    pub(super) fn new(client: &LeaseClient, name: &LeaseName, role: Role) -> Option<Self> {
        let has_permits = role != Role::Internal && client.backend().facets().fenced.is_some();
        let semaphore = has_permits.then(|| Semaphore::named(name)).flatten()?;
        Some(Rivalry {
            semaphore,
            role,
            has_met: false,
            exists: false,
            has_had_turn: false,
            looked_at: Vec::new(),
            gate: None,
        })
    }

    pub(super) fn rival(&self) -> Rival {
        let name = self.semaphore.name().clone();
        if self.role == Role::Permit { Rival::Lock(name) } else { Rival::Permits(name) }
    }

    /// Whether `name` has holders of the kind of `role`. A rival beside them has yet to find them, and will yield.
    pub(super) async fn has_own_kind(client: &LeaseClient, name: &LeaseName, role: Role) -> bool {
        let other = if role == Role::Permit { Role::Lock } else { Role::Permit };
        let Some(mut of_rival) = Rivalry::new(client, name, other) else { return false };
        let (leases, _) = of_rival.read(client).await.unwrap_or_default();
        leases.iter().filter_map(Inspection::holder).any(|holder| role == Role::Permit || holder.is_shared)
    }

    /// Whether the first in the semaphore's queue is a reader, or has yet to show what it wants. Readers pass that queue one by one,
    /// and are no reason to refuse another.
    pub(super) async fn may_reader_be_next(client: &LeaseClient, name: &LeaseName) -> bool {
        let Some(queue) = Semaphore::named(name).map(|semaphore| semaphore.queue()) else { return false };
        let Ok(seen) = client.inspect(&queue).await else { return false };
        if let Some(first) = seen.holder() {
            return Semaphore::wanted_by(&first.info) == HoldMode::Shared;
        }
        // Only a waiter that is granted permits by the store never takes the queue's lease.
        let facets = client.backend().facets();
        let Some(queues) = facets.waiters else { return !facets.grants_permits };
        let listed = client.bounded("acquire", Effect::None, queues.waiters(&queue)).await;
        listed.is_ok_and(|all| all.iter().flatten().next().is_none_or(|first| first.mode != HoldMode::Permit))
    }

    /// Whether the stored limit differs from the one that a caller for permits has `expected`.
    pub(super) fn has_other_limit<'a>(
        &self,
        client: &'a LeaseClient,
        expected: Option<Arc<[u8]>>,
    ) -> impl Future<Output = Result<bool, BackendError>> + Send + use<'a> {
        let semaphore = self.semaphore.clone();
        async move {
            let Some(expected) = expected else { return Ok(false) };
            let found = client.bounded("acquire", Effect::None, semaphore.stored_limit(&**client.backend()));
            Ok(found.await?.is_none_or(|found| found.value[..] != expected[..]))
        }
    }

    /// As [`Rivalry::look`] after a grant. A waiter for permits gives a lock the time to yield, up to `patience`: every
    /// waiter in the lock's own queue is granted once before it finds the semaphore's, and would cost this one its place.
    pub(super) async fn look_patiently(
        &mut self,
        client: &LeaseClient,
        patience: Duration,
    ) -> Result<Option<Contention>, BackendError> {
        let seen = self.look(client, None).await?;
        if seen.is_none() || self.role != Role::Permit || patience.is_zero() {
            return Ok(seen);
        }
        let patience = patience.min(YIELDS_WITHIN.0.max(client.round_trip() * YIELDS_WITHIN.1));
        let is_free = are_freed(client, vec![self.semaphore.name().clone()], patience).await?;
        Ok(seen.filter(|_| !is_free))
    }

    /// The refusal, if the other kind is in the way. If that is still the holder of `earlier`, the refusal shows it.
    pub(super) async fn look(
        &mut self,
        client: &LeaseClient,
        earlier: Option<&Contention>,
    ) -> Result<Option<Contention>, BackendError> {
        let (leases, queue) = match self.read(client).await {
            // A login may be confined to the records of its own names. That is no excuse for rejected credentials.
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied && !error.is_outage() && !self.exists =>
            {
                return Ok(None);
            }
            read => read?,
        };
        self.looked_at = leases.iter().map(|lease| lease.name.clone()).collect();
        let taken = leases.iter().filter(|lease| lease.is_taken());
        let is_same = |lease: &&Inspection| earlier.is_some_and(|seen| shows(seen, lease));
        let seen = match (taken.clone().find(is_same).or(taken.max_by_key(|lease| lease.free_in)), queue) {
            (Some(lease), _) => {
                let holder = lease.holder().cloned();
                let is_new = holder.is_some() && earlier.is_some_and(|seen| !shows(seen, lease));
                let seen = Contention::new(holder, lease.free_in);
                Contention { rival: Some(lease.name.clone()), is_transient: is_new, ..seen }
            }
            (None, Some(queue)) if queue.is_taken() || queue.waiting > Some(0) => {
                Contention { rival: Some(queue.name), is_reserved_for_waiter: true, ..Contention::default() }
            }
            (None, _) => return Ok(None),
        };
        self.has_met = true;
        Ok(Some(seen))
    }

    /// The leases of the other kind, and the semaphore's queue if the caller has to yield to it.
    async fn read(
        &mut self,
        client: &LeaseClient,
    ) -> Result<(Vec<Inspection>, Option<Inspection>), BackendError> {
        if self.role == Role::Permit {
            return Ok((client.inspect_many(std::slice::from_ref(self.semaphore.name())).await?, None));
        }
        let Some(limit) = stored_limit(client, &self.semaphore).await? else { return Ok((Vec::new(), None)) };
        self.exists = true;
        let mut names = self.semaphore.permits(limit.span());
        // The waiters of a paused semaphore would keep the lock out until the pause ends.
        let yields = limit.capacity() > 0 && self.gate.as_ref().is_none_or(|gate| gate.check().is_err());
        names.extend(yields.then(|| self.semaphore.queue()));
        let mut leases = client.inspect_many(&names).await?;
        let queue = leases.pop_if(|_| yields);
        Ok((leases, queue))
    }

    /// Waits for a lock's turn in the semaphore's queue, and then until all permits are free.
    pub(super) async fn await_permits(
        &mut self,
        client: &LeaseClient,
        settings: &Settings,
    ) -> Result<(), AcquireError> {
        while let Some(limit) = stored_limit(client, &self.semaphore).await? {
            if self.gate.as_ref().is_some_and(|gate| gate.check().is_err()) {
                self.leave().await;
            }
            if limit.capacity() > 0 && self.gate.is_none() {
                let Some(gate) = self.take_gate(client, limit.capacity(), settings).await? else { continue };
                self.gate = Some(Box::new(gate));
            }
            if are_freed(client, self.semaphore.permits(limit.span()), REFRESH).await? {
                break;
            }
        }
        Ok(())
    }

    /// The lease of the semaphore's queue, for a lock beside `count` permits. None if the semaphore is paused or removed first.
    async fn take_gate(
        &self,
        client: &LeaseClient,
        count: u32,
        settings: &Settings,
    ) -> Result<Option<Lease>, AcquireError> {
        // Only the label: the metadata may mark a detached lease.
        let holder = Semaphore::waiting_for_lock(count, settings.holder.label(), self.role == Role::Reader);
        let settings = settings.of_internal_lease(client.profile()).holder(holder);
        let (queue, mut waiting) =
            (self.semaphore.queue(), Waiting::new(client, &settings, Some(Wait::Forever)));
        waiting.skips_local_queue = true;
        let stopped = async {
            loop {
                client.0.watchdog.sleep_until(client.now() + REFRESH).await;
                if stored_limit(client, &self.semaphore).await?.is_none_or(|limit| limit.capacity() == 0) {
                    return Ok::<_, BackendError>(());
                }
            }
        };
        match select(waiting.boxed_internal(&queue, &settings), pin!(stopped)).await {
            // The process was paused.
            Either::Left((Err(AcquireError::GrantedTooLate { .. }), _)) => Ok(None),
            Either::Left((taken, _)) => taken.map(Some),
            Either::Right((stopped, _)) => stopped.map(|()| None).map_err(Into::into),
        }
    }

    /// Waits until the lock is free, for [`REFRESH`] at most, and returns whether it is. `waiter` keeps the caller's place.
    /// Its first turn ends the wait too: only from then on is the limit safe from the clean-up.
    pub(super) async fn await_lock(&mut self, client: &LeaseClient, waiter: &mut dyn Waiter) -> bool {
        let freed = are_freed(client, vec![self.semaphore.name().clone()], REFRESH);
        let staying = async {
            let seen = Contention::new(None, Some(REFRESH));
            loop {
                waiter.wait(&seen).await;
                if !std::mem::replace(&mut self.has_had_turn, true) {
                    break;
                }
                client.0.watchdog.sleep_until(client.now() + ENTRY_PAUSE).await;
            }
        };
        // The next attempt reports an error.
        matches!(select(pin!(freed), pin!(staying)).await, Either::Left((Ok(true), _)))
    }

    /// Passes the lease of the semaphore's queue on.
    pub(super) async fn leave(&mut self) {
        if let Some(gate) = self.gate.take() {
            // Boxed, so that it does not enlarge the future of every acquire.
            Box::pin(gate.release_unused()).await;
        }
    }
}

/// Whether `lease` still has the holder that was `seen`.
fn shows(seen: &Contention, lease: &Inspection) -> bool {
    let is_seen = |holder: &crate::HolderView| {
        seen.holder
            .as_ref()
            .is_some_and(|it| it.token == holder.token && it.fingerprint == holder.fingerprint)
    };
    seen.rival.as_ref() == Some(&lease.name) && lease.holders.iter().any(is_seen)
}

async fn stored_limit(client: &LeaseClient, semaphore: &Semaphore) -> Result<Option<Limit>, BackendError> {
    let found = client.bounded("acquire", Effect::None, semaphore.stored_limit(&**client.backend())).await?;
    Ok(found.map(|found| Limit::decoded(&found.value).unwrap_or_else(Limit::unknown)))
}

/// Waits until none of `names` is taken, for `longest` at most, and returns whether that is so.
async fn are_freed(
    client: &LeaseClient,
    names: Vec<LeaseName>,
    longest: Duration,
) -> Result<bool, BackendError> {
    let (count, until) = (names.len(), client.now() + longest);
    let mut watch = client.watch(names).await?;
    loop {
        let seen = client.bounded_many(count, watch.inspect()).await?;
        let (is_free, left) = (!seen.iter().any(Inspection::is_taken), until.since(client.now()));
        if is_free || left.is_zero() {
            return Ok(is_free);
        }
        let expiry = seen.iter().filter_map(|lease| lease.free_in).max();
        watch.changed(expiry.map_or(left, |it| it.saturating_add(Duration::from_millis(1)).min(left))).await;
    }
}
