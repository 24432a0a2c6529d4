//! How readers share a name, using only exclusive grants.
//!
//! Overlapping readers form a group. The group holds the name as one ordinary grant, so every exclusive client is
//! refused, including one that knows nothing about readers. The first reader creates that grant and publishes its owner
//! ID and TTL in the holder metadata. Each reader renews it, and also holds a lease of its own, its slot.
//!
//! A reader is valid until the earlier of its own last renewals of the slot and of the name. The grant cannot end
//! before that:
//!
//! * **It does not expire.** All readers renew with the group's TTL, so no renewal shortens it.
//! * **It is not released.** A joining reader takes a slot, registers it, and then reads whether the group is closed.
//!   A leaving reader records that the group is closed, then reads the registered slots, and releases only if all are
//!   free. One of the two sees the other's write. The record never expires, so a delayed release is harmless.
//! * **A late release hits no later group.** An owner ID is not used again after a grant or an unknown outcome.
//!
//! If the last reader dies, the name expires one TTL after its last renewal.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join;

use super::names::Names;
use crate::engine::acquire::readers::{self, Group};
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Contention, Declared, Effect, ErrorKind,
    Facets, Fenced, FencedStore, Grant, Inspection, LeaseBackend, LeaseClient, LeaseName, LostCause, OwnerId,
    PollWaiter, Profile, ReleaseRequest, Released, RenewAnswer, Renewal, TtlChange, Waiter,
};

/// Slot indexes are drawn from a range that doubles with each collision, up to 2^16.
const SLOT_TRIES: u32 = 24;
const SLOT_BITS_MAX: u32 = 16;
/// Each round that fails has seen a group end.
const ROUNDS_MAX: u32 = 8;

#[derive(Clone, Debug)]
struct State {
    /// The owner ID with which this reader would start a group.
    owner: OwnerId,
    is_owner_used: bool,
    /// The last slot that was requested, whatever the answer.
    slot: Option<(u32, Claim)>,
    /// The last group that was seen.
    group: Option<Group>,
    /// An attempt is under way, or has failed.
    is_unclear: bool,
}

/// A backend for one reader's acquisition of one name.
#[derive(Clone, Debug)]
pub(super) struct Reader {
    store: Arc<dyn LeaseBackend>,
    context: BackendContext,
    profile: Profile,
    names: Names,
    state: Arc<Mutex<State>>,
}

impl Reader {
    pub(super) fn new(client: &LeaseClient, names: Names) -> Self {
        let mut profile = client.profile().clone().with_keep_for(Declared::No).with_batch_max(1);
        profile.ttl_change = TtlChange::Refused;
        let state = Arc::new(Mutex::new(State {
            owner: OwnerId::random(),
            is_owner_used: false,
            slot: None,
            group: None,
            is_unclear: false,
        }));
        Reader {
            store: Arc::clone(client.backend()),
            context: client.0.watchdog.context(),
            profile,
            names,
            state,
        }
    }

    fn unavailable(&self, message: &str) -> BackendError {
        BackendError::new(ErrorKind::Unavailable, Effect::Unknown, self.profile.name, "acquire", message)
    }

    fn values(&self) -> Result<&dyn FencedStore, BackendError> {
        self.store.facets().fenced.ok_or_else(|| self.unavailable("the store's fenced values are gone"))
    }

    /// The fenced values whose keys are the registered slots. Slot 0 needs no registration.
    fn members(&self) -> LeaseName {
        self.names.internal("readers")
    }

    /// The fenced value with the owner ID and token of the last closed group.
    fn closed(&self) -> LeaseName {
        self.names.internal("readers-closed")
    }

    fn group_request(&self, request: &AcquireRequest) -> AcquireRequest {
        let owner = self.state.locked().owner;
        let holder_info = Group::info(owner, request.store_ttl);
        AcquireRequest { owner, holder_info, is_joint: true, sent_at: self.context.now(), ..request.clone() }
    }

    async fn take_slot(&self, request: &AcquireRequest) -> Result<(u32, Grant), BackendError> {
        for tries in 0..SLOT_TRIES {
            let index = fastrand::u32(..1 << tries.min(SLOT_BITS_MAX));
            let (name, owner) = (self.names.slot("reader", index), OwnerId::random());
            let request = AcquireRequest { name, owner, sent_at: self.context.now(), ..request.clone() };
            self.state.locked().slot = Some((index, request.claim()));
            if let Attempt::Granted(grant) = self.store.acquire(&request).await? {
                self.state.locked().slot = Some((index, grant.claim()));
                return Ok((index, grant));
            }
        }
        Err(self.unavailable("too many readers hold this name"))
    }

    /// One attempt to start or join a group. It continues if the group ended meanwhile.
    async fn round(&self, request: &AcquireRequest) -> Result<ControlFlow<Attempt>, BackendError> {
        self.state.locked().group = None;
        // The slot comes first, so that no reader can close a group before the reader that started it is counted.
        let (index, slot) = self.take_slot(request).await?;
        let granted = |group: Group, anchor, ttl: Duration| {
            let (anchor, ttl) = (slot.anchor.min(anchor), slot.ttl.min(ttl));
            ControlFlow::Break(Attempt::Granted(Grant {
                owner: slot.owner,
                anchor,
                ttl,
                ..Grant::of(request, group.token)
            }))
        };
        // With an owner ID that was sent before, a duplicate of that request may have started the group earlier.
        let is_counted = !std::mem::replace(&mut self.state.locked().is_owner_used, true) && index == 0;
        let seen = match self.store.acquire(&self.group_request(request)).await? {
            Attempt::Held(seen) => seen,
            Attempt::Granted(grant) => {
                let group = Group { owner: grant.owner, token: grant.token, ttl: request.store_ttl };
                self.state.locked().group = Some(group);
                self.state.locked().owner = OwnerId::random();
                if is_counted || self.register(group, index).await? {
                    return Ok(granted(group, grant.anchor, grant.ttl));
                }
                return self.refused(group, Contention::default()).await;
            }
        };
        let Some(group) = Group::of(seen.holder.as_ref()) else {
            self.release_slot().await?;
            return Ok(ControlFlow::Break(Attempt::Held(seen)));
        };
        self.state.locked().group = Some(group);
        let is_long_enough = group.ttl >= request.store_ttl || mutant!(ReaderJoinsShorterTtl);
        if !is_long_enough || self.is_writer_waiting().await? || !self.register(group, index).await? {
            return self.refused(group, seen).await;
        }
        match self.renew_group(group).await? {
            RenewAnswer::Renewed { anchor, ttl, .. } => Ok(granted(group, anchor, ttl)),
            RenewAnswer::Lost(_) => self.release_slot().await.map(|_| ControlFlow::Continue(())),
        }
    }

    async fn refused(&self, group: Group, seen: Contention) -> Result<ControlFlow<Attempt>, BackendError> {
        let released = self.release_slot().await?;
        // The slot may have kept the last reader from ending the group.
        Ok(match self.end_if_empty(group, &released).await? {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(Attempt::Held(seen)),
        })
    }

    async fn is_writer_waiting(&self) -> Result<bool, BackendError> {
        Ok(self
            .store
            .inspect(&self.names.internal(readers::GATE))
            .await?
            .holder()
            .is_some_and(|gate| readers::is_blocking(&gate.info)))
    }

    /// Registers a held slot, and returns whether the group is still open.
    async fn register(&self, group: Group, index: u32) -> Result<bool, BackendError> {
        let values = self.values()?;
        if index != 0
            && values.put(&self.members(), &index.to_string(), b"", group.token).await? != Fenced::Accepted
        {
            return Ok(false);
        }
        let closed = values.get(&self.closed(), "group").await?.filter(|_| !mutant!(ReaderJoinsClosedGroup));
        Ok(closed.is_none_or(|closed| {
            closed.token < group.token && closed.value != group.owner.to_hex().as_bytes()
        }))
    }

    async fn renew_one(&self, claim: Claim, ttl: Duration) -> Result<RenewAnswer, BackendError> {
        let is_joint = claim.name == *self.names.name();
        let renewal = Renewal { is_joint, ..Renewal::new(claim, ttl, self.context.now()) };
        let answer = self.store.renew(&[renewal]).await.pop();
        answer.unwrap_or_else(|| Err(self.unavailable("the store did not respond to a renewal")))
    }

    async fn renew_group(&self, group: Group) -> Result<RenewAnswer, BackendError> {
        self.renew_one(self.claim(group), group.ttl).await
    }

    async fn renew_both(&self, renewal: &Renewal) -> Result<RenewAnswer, BackendError> {
        let State { slot: Some((_, slot)), group: Some(group), .. } = self.state.locked().clone() else {
            return Ok(RenewAnswer::Lost(LostCause::ExpiredInStore));
        };
        if mutant!(ReaderRenewsOnlyItsSlot) {
            return self.renew_one(slot, renewal.store_ttl).await;
        }
        match join(self.renew_group(group), self.renew_one(slot, renewal.store_ttl)).await {
            (Ok(RenewAnswer::Lost(cause)), _) | (_, Ok(RenewAnswer::Lost(cause))) => {
                Ok(RenewAnswer::Lost(cause))
            }
            (Err(error), _) | (_, Err(error)) => Err(error.with_unknown_effect()),
            (
                Ok(RenewAnswer::Renewed { anchor, ttl, revoke }),
                Ok(RenewAnswer::Renewed { anchor: slot_anchor, ttl: slot_ttl, .. }),
            ) => Ok(RenewAnswer::Renewed { anchor: anchor.min(slot_anchor), ttl: ttl.min(slot_ttl), revoke }),
        }
    }

    fn claim(&self, group: Group) -> Claim {
        Claim::new(self.names.name().clone(), group.owner, Some(group.token))
    }

    async fn release_slot(&self) -> Result<Released, BackendError> {
        let Some((_, claim)) = self.state.locked().slot.clone() else { return Ok(Released::AlreadyReleased) };
        self.store.release(&ReleaseRequest::new(claim, self.context.now())).await
    }

    /// The registered slots, if they and slot 0 are free. The slot `skipped` is not inspected.
    async fn free_slots(&self, skipped: Option<u32>) -> Result<Option<usize>, BackendError> {
        let keys = self.values()?.list(&self.members(), "").await?;
        let indexes: Vec<u32> =
            [0].into_iter().chain(keys.iter().filter_map(|key| key.parse().ok())).collect();
        for index in indexes {
            if Some(index) == skipped || mutant!(ReaderIgnoresOtherReaders) {
                continue;
            }
            let slot = self.store.inspect(&self.names.slot("reader", index)).await?;
            if slot.holder().is_some() || slot.free_in.is_some() {
                return Ok(None);
            }
        }
        Ok(Some(keys.len()))
    }

    /// Releases the name if no reader is left, and returns whether it did.
    async fn end_if_empty(&self, group: Group, of_slot: &Released) -> Result<bool, BackendError> {
        // This first check only avoids closing a group that is in use. A slot that was requested but not granted may be
        // another reader's.
        let own = self
            .state
            .locked()
            .slot
            .as_ref()
            .map(|(index, _)| *index)
            .filter(|_| matches!(of_slot, Released::Released));
        if self.free_slots(own).await?.is_none() {
            return Ok(false);
        }
        let values = self.values()?;
        if values.put(&self.closed(), "group", group.owner.to_hex().as_bytes(), group.token).await?
            != Fenced::Accepted
        {
            return Ok(false);
        }
        let Some(registered) = self.free_slots(None).await? else { return Ok(false) };
        if registered > 0 {
            // Stale, and so without effect, once a later group has registered a slot.
            values.purge(&self.members(), group.token).await?;
        }
        self.store.release(&ReleaseRequest::new(self.claim(group), self.context.now())).await?;
        Ok(true)
    }

    async fn leave(&self) -> Result<Released, BackendError> {
        // Before the slot is released: from then on, another reader may rightly end the group.
        let holder = self.store.inspect(self.names.name()).await?.holders.into_iter().next();
        let released = self.release_slot().await?;
        let (known, holding) = (self.state.locked().group, Group::of(holder.as_ref()));
        // After an unknown outcome, this reader may have started a group.
        let Some(group) = known.or(holding) else { return Ok(released) };
        if holding.is_none_or(|holding| holding.token != group.token) {
            return Ok(Released::NotHeld { by: holder });
        }
        self.end_if_empty(group, &released).await?;
        Ok(released)
    }
}

#[async_trait]
impl LeaseBackend for Reader {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        if std::mem::replace(&mut self.state.locked().is_unclear, true) {
            return Err(self.unavailable("an earlier attempt has an unknown outcome"));
        }
        for _ in 0..ROUNDS_MAX {
            // An unknown effect makes the client release, which frees the slot.
            let round = self.round(request).await.map_err(BackendError::with_unknown_effect)?;
            if let ControlFlow::Break(attempt) = round {
                self.state.locked().is_unclear = false;
                return Ok(attempt);
            }
        }
        Err(self.unavailable("the name changed hands during every attempt; retry"))
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        let mut answers = Vec::new();
        for renewal in renewals {
            answers.push(self.renew_both(renewal).await);
        }
        answers
    }

    async fn release(&self, _: &ReleaseRequest) -> Result<Released, BackendError> {
        self.leave().await.map_err(BackendError::with_unknown_effect)
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        let request = self.group_request(request);
        let inner = self.store.waiter(&request).await?;
        Ok(Box::new(ReaderWaiter { reader: self.clone(), request, inner }))
    }

    fn facets(&self) -> Facets<'_> {
        self.store.facets()
    }

    /// The store belongs to the user's client.
    async fn close(&self) {}
}

/// Queues under the reader's current owner ID. An entry of an earlier ID would refuse the reader's own attempts.
#[derive(Debug)]
struct ReaderWaiter {
    reader: Reader,
    request: AcquireRequest,
    inner: Box<dyn Waiter>,
}

#[async_trait]
impl Waiter for ReaderWaiter {
    async fn wait(&mut self, seen: &Contention) {
        if self.request.owner != self.reader.state.locked().owner {
            self.inner = Box::new(PollWaiter::new(self.reader.context.clone()));
            let request = self.reader.group_request(&self.request);
            if let Ok(inner) = self.reader.store.waiter(&request).await {
                (self.request, self.inner) = (request, inner);
                // An attempt must follow a new subscription (I9).
                return;
            }
        }
        self.inner.wait(seen).await;
    }

    fn lag(&self) -> Option<Duration> {
        self.inner.lag()
    }

    fn is_first(&self) -> bool {
        self.inner.is_first()
    }

    async fn leave(&mut self) {
        self.inner.leave().await;
    }
}
