//! A read lock on a store with [`Mode::Shared`], or as one of a [group](crate::kit::readers) on any other.
//!
//! Groups get their fairness from the name's [gate](readers):
//! * A writer that a group refuses holds it with a mark, and no reader joins meanwhile.
//! * Waiting readers take it in turn, so only one of them is in the name's queue.
//!
//! Earlier releases start groups also on stores that now have the mode. A reader joins those, but never starts one there.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;

use super::turn::{Place, Turn};
use super::{Adapter, REFRESH, Refreshing};
use crate::engine::acquire::readers;
use crate::kit::names::Names;
use crate::kit::readers::{Group, Reader, Stance, has_groups, marked_as_blocking};
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendError, BootTime, Claim, Contention, Declared, Grant, LeaseBackend,
    LeaseClient, Mode, OwnerId, ReleaseRequest, Released, Settings, Waiter,
};

/// A join takes half as many round trips.
const ROUND_TRIPS_MIN: u32 = 10;

pub(super) struct ReadLock {
    client: LeaseClient,
    names: Names,
    converts: Option<Claim>,
    may_wait: bool,
    of_gate: Settings,
    place: Place,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The reader of each owner that has met a group. An abandoned attempt keeps its own.
    readers: HashMap<OwnerId, Reader>,
    /// The shortest TTL of a group that it can join: it has to renew in time, and to keep its lock delay.
    least_ttl: Duration,
    /// Whether it arrived before every waiting writer. Its first refusal decides that.
    is_early: Option<bool>,
    /// The last refusal, and its time.
    refused: Option<(Contention, BootTime)>,
}

impl ReadLock {
    pub(super) fn new(
        client: &LeaseClient,
        names: Names,
        settings: &Settings,
        converts: Option<Claim>,
        may_wait: bool,
    ) -> Self {
        let least = (client.round_trip() * ROUND_TRIPS_MIN).max(settings.lock_delay.saturating_mul(2));
        let least_ttl =
            if settings.auto_renew { least.min(settings.store_ttl()) } else { settings.store_ttl() };
        let state = Arc::new(Mutex::new(State { least_ttl, ..State::default() }));
        let (of_gate, place) = (readers::internal(client, settings), Place::default());
        ReadLock { client: client.clone(), names, converts, may_wait, of_gate, place, state }
    }

    fn is_native(&self) -> bool {
        self.client.profile().shared == Declared::Yes
    }

    async fn natively(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let store = self.client.backend();
        if let (Some(from), Some(store)) = (&self.converts, store.facets().convert) {
            let converted = store.convert(from, request).await?;
            return Ok(converted.map_or_else(|| Attempt::Held(Contention::default()), Attempt::Granted));
        }
        let is_joinable = |seen: &Contention| {
            !seen.is_behind_writer && Group::of(seen.holder.as_ref()).is_some() && has_groups(&**store)
        };
        let seen = match store.acquire(request).await? {
            Attempt::Held(seen) if is_joinable(&seen) => seen,
            attempt => return Ok(attempt),
        };
        Ok(match Box::pin(self.in_group(request, Stance::Joining)).await? {
            // The group has ended. After a backoff, the next one would be there.
            Attempt::Held(since) if Group::of(since.holder.as_ref()).is_none() => {
                match store.acquire(&AcquireRequest { sent_at: self.client.now(), ..request.clone() }).await?
                {
                    Attempt::Held(seen) if is_joinable(&seen) => {
                        Attempt::Held(Contention { is_transient: true, ..seen })
                    }
                    attempt => attempt,
                }
            }
            Attempt::Held(since) => Attempt::Held(Contention { is_transient: since.is_transient, ..seen }),
            granted => granted,
        })
    }

    async fn emulated(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let (is_first, now) = (self.place.is_first()?, self.client.now());
        let (is_early, refused) = {
            let state = self.state.locked();
            (state.is_early == Some(true), state.refused.clone())
        };
        let stance = match (&self.converts, refused) {
            (Some(from), _) => Stance::Converting(from.clone()),
            _ if is_first => Stance::AtHead { is_early },
            // The gate wakes it, so it need not ask again after its subscription.
            (_, Some((seen, at)))
                if self.place.has_waiter() && !seen.is_transient && now < at + REFRESH / 2 =>
            {
                return Ok(Attempt::Held(seen));
            }
            _ if self.may_wait => Stance::Arriving,
            _ => Stance::Trying,
        };
        self.in_group(request, stance).await
    }

    async fn in_group(&self, request: &AcquireRequest, stance: Stance) -> Result<Attempt, BackendError> {
        let reader = {
            let mut state = self.state.locked();
            let (store, context) = (Arc::clone(self.client.backend()), self.client.0.watchdog.context());
            let (least_ttl, new) = (state.least_ttl, || Reader::new(store, context, self.names.clone()));
            state.readers.entry(request.owner).or_insert_with(new).clone().standing(stance, least_ttl)
        };
        // A reader's slot can be granted before the name is, so the store's look would come too early.
        let exclusive = AcquireRequest { mode: Mode::Exclusive, rival: None, ..request.clone() };
        let attempt = match reader.acquire(&exclusive).await? {
            Attempt::Granted(grant) if self.may_wait && self.is_too_short(request, &grant) => {
                self.state.locked().least_ttl = request.store_ttl;
                self.retire(request, &reader).await?;
                Attempt::Held(Contention { is_transient: true, ..Contention::default() })
            }
            attempt => attempt,
        };
        if let Attempt::Held(seen) = &attempt {
            let now = self.client.now();
            let mut state = self.state.locked();
            state.is_early.get_or_insert(!reader.has_met_writers());
            state.refused = Some((seen.clone(), now));
        }
        Ok(attempt)
    }

    /// Whether the reader has joined a group whose TTL is too short for its link.
    fn is_too_short(&self, request: &AcquireRequest, grant: &Grant) -> bool {
        let took = self.client.now().since(grant.anchor);
        grant.ttl < request.store_ttl && took * 2 > grant.ttl.saturating_sub(request.lock_delay)
    }

    /// Ends a reader that cannot make another attempt.
    async fn retire(&self, request: &AcquireRequest, reader: &Reader) -> Result<(), BackendError> {
        reader.release(&ReleaseRequest::new(request.claim(), self.client.now())).await?;
        self.state.locked().readers.remove(&request.owner);
        Ok(())
    }

    fn reader_of(&self, owner: &OwnerId) -> Option<Reader> {
        self.state.locked().readers.get(owner).cloned()
    }
}

#[async_trait]
impl Adapter for ReadLock {
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        if let Some(reader) = self.reader_of(&request.owner).filter(Reader::is_spent) {
            self.retire(request, &reader).await?;
        }
        if self.is_native() { self.natively(request).await } else { Box::pin(self.emulated(request)).await }
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let mut outcome = Released::AlreadyReleased;
        if self.is_native() {
            let store = self.client.backend();
            if let Some(from) = &self.converts {
                // First, so that a late conversion cannot follow the release below.
                store.release(&ReleaseRequest::new(from.clone(), request.sent_at)).await?;
            }
            outcome = store.release(request).await?;
        }
        match self.reader_of(&request.claim.owner) {
            Some(reader) => reader.release(request).await,
            None => Ok(outcome),
        }
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        let store = self.client.backend();
        if self.is_native() {
            let waiter = store.waiter(request).await?;
            return Ok(if has_groups(&**store) { Box::new(Refreshing(waiter)) } else { waiter });
        }
        Ok(Box::new(GateWaiter {
            turn: self.place.turn(&self.client, self.names.gate()),
            of_gate: self.of_gate.clone(),
            request: AcquireRequest { mode: Mode::Exclusive, ..request.clone() },
            state: Arc::clone(&self.state),
            queued: None,
        }))
    }

    fn keeper(&self, request: &Claim, grant: &Grant) -> Option<Arc<dyn LeaseBackend>> {
        // A reader in a group has the owner of its slot.
        let reader = self.reader_of(&request.owner).filter(|_| grant.owner != request.owner)?;
        Some(Arc::new(reader))
    }

    fn place(&self) -> Option<&Place> {
        Some(&self.place)
    }
}

/// Takes the gate, and then a place in the name's queue.
#[derive(Debug)]
struct GateWaiter {
    turn: Turn,
    of_gate: Settings,
    request: AcquireRequest,
    state: Arc<Mutex<State>>,
    /// The entry, and the reader whose attempts it admits.
    queued: Option<(Reader, Box<dyn Waiter>)>,
}

impl GateWaiter {
    async fn leave_queue(&mut self) {
        if let Some((_, mut waiter)) = self.queued.take() {
            waiter.leave().await;
        }
    }

    /// A reader that cannot join this group must outlast it, as a writer does. One that yields to a writer keeps that writer
    /// from the gate, and so has to stop old readers for it.
    fn gate_settings(&self, seen: &Contention) -> Settings {
        let state = self.state.locked();
        let has_room = Group::of(seen.holder.as_ref()).is_none_or(|group| group.ttl >= state.least_ttl);
        let mut settings = self.of_gate.clone();
        if !has_room || state.is_early != Some(true) {
            settings.holder = marked_as_blocking(settings.holder.label(), has_room);
        }
        settings
    }
}

#[async_trait]
impl Waiter for GateWaiter {
    async fn wait(&mut self, seen: &Contention) {
        if !self.turn.is_first() {
            if self.queued.is_some() {
                // It has lost the gate, and so its place: others would take its entry for a writer's.
                self.state.locked().is_early = None;
                return self.leave_queue().await;
            }
            let settings = self.gate_settings(seen);
            self.turn.come(|| settings).await;
            // Nearer readers would overtake it again, unless its entry sends them to the gate.
            let was_overtaken = self.state.locked().readers.values().any(Reader::was_overtaken);
            if !was_overtaken || !self.turn.is_first() {
                return;
            }
        }
        let Some(reader) = self.state.locked().readers.get(&self.request.owner).cloned() else {
            return self.leave_queue().await;
        };
        if let Some((_, waiter)) = self.queued.as_mut().filter(|(queued, _)| queued.is_same(&reader)) {
            return waiter.wait(seen).await;
        }
        self.leave_queue().await;
        // An attempt follows the subscription (I9).
        match reader.waiter(&self.request).await {
            Ok(waiter) => self.queued = Some((reader, waiter)),
            Err(error) => self.turn.fail(error),
        }
    }

    fn lag(&self) -> Option<Duration> {
        self.queued.as_ref().map_or(Some(Duration::ZERO), |(_, waiter)| waiter.lag())
    }

    fn is_first(&self) -> bool {
        self.queued.as_ref().is_some_and(|(_, waiter)| waiter.is_first())
    }

    /// The entry goes first: the next reader would take it for a writer's.
    async fn leave(&mut self) {
        self.leave_queue().await;
        self.turn.leave().await;
    }
}
