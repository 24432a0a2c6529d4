//! One reader, as a backend: its acquire starts or joins a group, and its release leaves it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join;

use super::chase::Chase;
use super::group::{Founding, Group, Membership, is_blocking};
use super::roster::Roster;
use super::waiter::ReaderWaiter;
use crate::kit::backoff::Backoff;
use crate::kit::names::Names;
use crate::kit::watch::{inspect_many, inspect_one};
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, BootTime, Claim, Contention, Declared, Facets,
    Grant, Inspection, LeaseBackend, LeaseName, LostCause, OwnerId, Profile, ReleaseRequest, Released,
    RenewAnswer, Renewal, TtlChange, Waiter,
};

/// Slot indexes are drawn from a range that grows fourfold with each collision, up to 2^16.
const SLOT_TRIES: u32 = 24;
const SLOT_BITS_MAX: u32 = 16;
/// Each round sees the name change hands, or pauses.
const ROUNDS_MAX: u32 = 32;
/// How long one attempt waits for a state that only other readers cause.
const PATIENCE: Duration = Duration::from_millis(250);
const PAUSES: Backoff = Backoff::new(Duration::from_micros(500), Duration::MAX);
/// On a slow link it waits for so many rounds instead, which outlast another reader's attempt to close the group. If it gave
/// up earlier, it would close the group in turn, and the two could keep refusing each other.
const PATIENT_ROUNDS: u32 = 4;

/// What a reader may assume about those who wait for the name. Of all readers, only the gate's holder joins the name's
/// queue, so its other entries are writers.
#[derive(Clone, Debug)]
pub(crate) enum Stance {
    /// It will not wait, so it has to be sure that a writer does.
    Trying,
    /// It waits at the gate if anybody is in the queue.
    Arriving,
    /// It holds the gate. If it `is_early`, it arrived before every waiting writer.
    AtHead { is_early: bool },
    /// The store's own queue has admitted it. It only joins a group, and never starts one.
    Joining,
    /// It takes over this exclusive grant.
    Converting(Claim),
}

/// Whether a writer waits for the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Writers {
    None,
    Waiting,
    /// The queue has one entry, which is not updated together with the gate.
    Unclear {
        is_likely: bool,
    },
}

/// The name and what decides whether a reader may join its group.
struct View {
    name: Inspection,
    group: Option<Group>,
    writers: Writers,
    is_closing: bool,
}

#[derive(Clone, Debug)]
struct Slot {
    index: u32,
    request: AcquireRequest,
    /// None while the outcome is unknown.
    grant: Option<Grant>,
}

#[derive(Debug)]
struct State {
    /// The owner ID with which this reader would start a group.
    owner: OwnerId,
    is_owner_used: bool,
    /// The exclusive grant that it takes over.
    converts: Option<Claim>,
    is_queued: bool,
    slot: Option<Slot>,
    /// It has taken a slot since its last refusal.
    had_slot: bool,
    was_overtaken: bool,
    chase: Chase,
    membership: Option<Membership>,
    /// A group that was found closed.
    closed: Option<Group>,
    has_met_writers: bool,
    /// An attempt is under way, or has failed.
    is_unclear: bool,
    /// The outcome of its release, for a retry that only finishes the clean-up.
    left: Option<Released>,
}

/// A backend for one reader's acquisition of one name.
#[derive(Clone, Debug)]
pub(crate) struct Reader {
    pub(super) roster: Arc<Roster>,
    profile: Profile,
    stance: Stance,
    pub(super) founding: Founding,
    /// The shortest TTL that it adopts.
    least_ttl: Duration,
    state: Arc<Mutex<State>>,
}

impl Reader {
    pub(crate) fn new(store: Arc<dyn LeaseBackend>, context: BackendContext, names: Names) -> Self {
        let mut profile = store.profile().clone().with_keep_for(Declared::No).with_batch_max(1);
        profile.ttl_change = TtlChange::Refused;
        let state = Arc::new(Mutex::new(State {
            owner: OwnerId::random(),
            is_owner_used: false,
            converts: None,
            is_queued: false,
            slot: None,
            had_slot: false,
            was_overtaken: false,
            chase: Chase::default(),
            membership: None,
            closed: None,
            has_met_writers: false,
            is_unclear: false,
            left: None,
        }));
        Reader {
            roster: Arc::new(Roster::new(store, context, names)),
            profile,
            stance: Stance::Trying,
            founding: Founding::default(),
            least_ttl: Duration::ZERO,
            state,
        }
    }

    /// The same reader, for an attempt in this `stance`.
    pub(crate) fn standing(self, stance: Stance, least_ttl: Duration) -> Self {
        if let Stance::Converting(from) = &stance {
            self.state.locked().converts = Some(from.clone());
        }
        Reader { stance, least_ttl, ..self }
    }

    pub(crate) fn is_same(&self, other: &Reader) -> bool {
        Arc::ptr_eq(&self.state, &other.state)
    }

    /// Whether it cannot make another attempt.
    pub(crate) fn is_spent(&self) -> bool {
        let state = self.state.locked();
        state.is_unclear || state.left.is_some() || state.slot.is_some()
    }

    /// Whether an attempt has seen a writer that may be waiting.
    pub(crate) fn has_met_writers(&self) -> bool {
        self.state.locked().has_met_writers
    }

    /// Whether an attempt was refused after it had taken a slot.
    pub(crate) fn was_overtaken(&self) -> bool {
        self.state.locked().was_overtaken
    }

    fn now(&self) -> BootTime {
        self.roster.context.now()
    }

    pub(super) fn owner(&self) -> OwnerId {
        self.state.locked().owner
    }

    /// The request that starts a group, and whether its owner ID is sent for the first time.
    pub(super) fn group_request(&self, request: &AcquireRequest) -> (AcquireRequest, bool) {
        let (owner, sent_at) = (self.owner(), self.now());
        let is_new = !std::mem::replace(&mut self.state.locked().is_owner_used, true);
        let store_ttl = request.store_ttl.max(self.founding.ttl_min);
        let holder_info = Group::info(owner, store_ttl, self.founding.is_apart);
        (AcquireRequest { owner, store_ttl, holder_info, is_joint: true, sent_at, ..request.clone() }, is_new)
    }

    pub(super) fn set_queued(&self, is_queued: bool) {
        self.state.locked().is_queued = is_queued;
    }

    async fn view(&self) -> Result<View, BackendError> {
        let Roster { store, names, .. } = &*self.roster;
        let sent_at = self.now();
        let seen =
            inspect_many(&**store, &[names.name().clone(), names.gate(), self.roster.closing()]).await?;
        let Ok([name, gate, closing]) = <[Inspection; 3]>::try_from(seen) else {
            return Err(self.roster.unavailable("the store did not show every name"));
        };
        let mut state = self.state.locked();
        let queued = name.waiting.unwrap_or(0).saturating_sub(u64::from(state.is_queued));
        let queued = if mutant!(ReaderIgnoresTheQueue) || mutant!(WriterStarves) { 0 } else { queued };
        let writers = match (&self.stance, queued) {
            (Stance::AtHead { is_early: true } | Stance::Joining, _) | (Stance::AtHead { .. }, 0) => {
                Writers::None
            }
            _ if gate.holder().is_some_and(|gate| is_blocking(&gate.info)) => Writers::Waiting,
            (_, 0) => Writers::None,
            (Stance::Trying, 1) if !state.is_queued => {
                Writers::Unclear { is_likely: gate.holder().is_none() }
            }
            _ => Writers::Waiting,
        };
        state.has_met_writers |= writers != Writers::None;
        let group = Group::of(name.holder());
        state.chase.read(group, self.now().since(sent_at));
        let is_closing = group.is_some_and(|group| Roster::is_closing(&closing, group));
        Ok(View { name, group, writers, is_closing })
    }

    /// Takes a slot unless it has one, and returns its index.
    async fn take_slot(&self, request: &AcquireRequest, ttl: Duration) -> Result<u32, BackendError> {
        if let Some(slot) = &self.state.locked().slot {
            return Ok(slot.index);
        }
        self.state.locked().had_slot = true;
        // A distant reader would keep losing the first slot to those who start the groups.
        let first = u32::from(matches!(self.stance, Stance::Joining));
        for tries in first..SLOT_TRIES {
            let index = fastrand::u32(first..1 << (tries * 2).min(SLOT_BITS_MAX));
            let (name, owner) = (self.roster.names.slot("reader", index), OwnerId::random());
            let store_ttl = request.store_ttl.min(ttl);
            let request = AcquireRequest { name, owner, store_ttl, sent_at: self.now(), ..request.clone() };
            self.state.locked().slot = Some(Slot { index, request: request.clone(), grant: None });
            if let Attempt::Granted(grant) = self.roster.store.acquire(&request).await? {
                self.state.locked().slot = Some(Slot { index, request, grant: Some(grant) });
                return Ok(index);
            }
            self.state.locked().slot = None;
        }
        Err(self.roster.unavailable("too many readers hold this name"))
    }

    async fn release_slot(&self) -> Result<Option<Released>, BackendError> {
        let Some(slot) = self.state.locked().slot.clone() else { return Ok(None) };
        let released = self.roster.release(slot.claim()).await?;
        self.state.locked().slot = None;
        Ok(Some(released))
    }

    /// Its membership of `group`, if the slot that it holds is registered for that.
    fn membership(&self, group: Group) -> Option<Membership> {
        let state = self.state.locked();
        let index = state.slot.as_ref()?.index;
        state.membership.clone().filter(|known| known.group == group && known.index == index)
    }

    /// Takes a slot, and registers it for `group`.
    async fn enrol(
        &self,
        request: &AcquireRequest,
        group: Group,
        renewed: Option<(BootTime, Duration)>,
    ) -> Result<Option<Membership>, BackendError> {
        let index = self.take_slot(request, group.ttl).await?;
        let is_registered = self.roster.register(group.token, group.is_apart, index).await?;
        let membership = is_registered.then_some(Membership { group, index, renewed });
        let mut state = self.state.locked();
        if !is_registered {
            state.chase.was_too_late();
        }
        state.membership = membership.clone();
        Ok(membership)
    }

    /// Completes a join. None if the group is closed or has ended.
    async fn join(
        &self,
        request: &AcquireRequest,
        member: Membership,
    ) -> Result<Option<Attempt>, BackendError> {
        let (group, mut renewed) = (member.group, None);
        // The name comes second: once a group has ended, garbage collection may remove the record that closed it.
        if self.roster.is_open(group).await? {
            renewed = match member.renewed.filter(|(anchor, ttl)| self.now().since(*anchor) < *ttl / 8) {
                Some(recently) => {
                    let name = inspect_one(&*self.roster.store, &request.name).await?;
                    (Group::of(name.holder()) == Some(group)).then_some(recently)
                }
                None => match self.renew_group(group).await? {
                    RenewAnswer::Renewed { anchor, ttl, .. } => Some((anchor, ttl)),
                    RenewAnswer::Lost(_) => None,
                },
            };
        }
        if renewed.is_none() {
            self.state.locked().closed = Some(group);
            return Ok(None);
        }
        Ok(self.granted(request, Membership { renewed, ..member }))
    }

    fn granted(&self, request: &AcquireRequest, member: Membership) -> Option<Attempt> {
        let mut state = self.state.locked();
        let (slot, (anchor, ttl)) = (state.slot.as_ref()?.grant.clone()?, member.renewed?);
        let (anchor, ttl, token) = (slot.anchor.min(anchor), slot.ttl.min(ttl), member.group.token);
        state.membership = Some(member);
        Some(Attempt::Granted(Grant { owner: slot.owner, anchor, ttl, ..Grant::of(request, token) }))
    }

    /// Notes a group that this reader has started, and retires its owner ID.
    fn started(&self, request: &AcquireRequest, grant: &Grant) -> Group {
        let mut state = self.state.locked();
        (state.owner, state.is_owner_used, state.is_queued) = (OwnerId::random(), false, false);
        let Founding { ttl_min, is_apart } = self.founding;
        Group { owner: grant.owner, token: grant.token, ttl: request.store_ttl.max(ttl_min), is_apart }
    }

    async fn attempt(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        // A group that stays closed has a reader that slipped past a client of an earlier release.
        let stays_closed = self.state.locked().closed.is_some();
        let (patience, rounds) = if stays_closed { (Duration::ZERO, 1) } else { (PATIENCE, PATIENT_ROUNDS) };
        self.state.locked().chase = Chase::default();
        let began = self.now();
        let patient_until = began + patience.min(request.store_ttl / 4);
        let mut pauses = PAUSES;
        let mut last = Contention::default();
        for _ in 0..ROUNDS_MAX {
            let is_patient = pauses.pause() < PAUSES.after(rounds) || self.now() < patient_until;
            let view = self.view().await?;
            // Equal rivals rarely keep it out for that long.
            let is_long = self.now().since(began) >= PATIENCE;
            if is_long && view.writers != Writers::Waiting && self.pause_rivals().await {
                continue;
            }
            match self.round(request, view, is_patient).await? {
                Round::Again => {}
                Round::Ended(Attempt::Held(seen)) if seen.is_transient => {
                    last = seen;
                    if !is_patient {
                        break;
                    }
                    self.roster.context.sleep(pauses.next_pause()).await;
                }
                Round::Ended(Attempt::Held(seen)) => return self.refused(seen).await,
                Round::Ended(granted) => return Ok(granted),
            }
        }
        self.refused(Contention { is_transient: true, ..last }).await
    }

    /// Requests a pause if this attempt needs one, and returns whether it did.
    async fn pause_rivals(&self) -> bool {
        let Some(takes) = self.state.locked().chase.next_pause() else { return false };
        let Some(store) = self.roster.store.facets().pause else { return false };
        store.pause_rivals(self.roster.names.name(), takes).await;
        true
    }

    async fn round(
        &self,
        request: &AcquireRequest,
        view: View,
        is_patient: bool,
    ) -> Result<Round, BackendError> {
        let View { name, group, writers, is_closing } = view;
        let seen = Contention::new(name.holder().cloned(), name.free_in);
        let transient = |seen| Ok(Round::Ended(Attempt::Held(Contention { is_transient: true, ..seen })));
        let is_behind_writer = match writers {
            Writers::Unclear { .. } if is_patient && (group.is_some() || !name.is_taken()) => {
                return transient(seen);
            }
            Writers::Unclear { is_likely } => is_likely,
            writers => writers == Writers::Waiting,
        };
        let (is_queued, closed) = {
            let state = self.state.locked();
            (state.is_queued, state.closed)
        };
        // A store can grant the name to a queue entry. The acquire below then learns of it.
        let is_joinable = |group: &Group| {
            !is_behind_writer
                && group.owner != self.owner()
                && group.ttl >= self.least_ttl.min(request.store_ttl)
                && group.has_room(request.store_ttl, request.lock_delay)
        };
        let refused = |seen| Round::Ended(Attempt::Held(Contention { is_behind_writer, ..seen }));
        match group.filter(is_joinable) {
            // The client that closed it may be slow or dead.
            Some(group) if Some(group) == closed || (is_closing && !self.roster.is_open(group).await?) => {
                self.release_slot().await?;
                if self.roster.release_closed(group).await? { Ok(Round::Again) } else { transient(seen) }
            }
            Some(_) if is_closing => transient(seen),
            Some(group) => match self.membership(group) {
                Some(member) => Ok(self.join(request, member).await?.map_or(Round::Again, Round::Ended)),
                // The next round reads `closing` after this registration.
                None => self.enrol(request, group, None).await.map(|_| Round::Again),
            },
            None if matches!(self.stance, Stance::Joining) => Ok(Round::Ended(Attempt::Held(seen))),
            // A taken name is attempted all the same: only then may a store announce a release, or notice an expiry.
            None if !is_queued && is_behind_writer => Ok(refused(seen)),
            None => Ok(match self.start(request, &name).await? {
                Round::Ended(Attempt::Held(seen)) => refused(seen),
                round => round,
            }),
        }
    }

    /// Tries to start a group on a name that was `found` so.
    async fn start(&self, request: &AcquireRequest, found: &Inspection) -> Result<Round, BackendError> {
        // The slot comes first, so that no reader can close a group before the reader that started it is counted.
        let index = if found.is_taken() { None } else { Some(self.take_slot(request, Duration::MAX).await?) };
        let (asked, is_new) = self.group_request(request);
        let attempt = self.roster.store.acquire(&asked).await?;
        if let Attempt::Held(seen) = &attempt {
            self.state.locked().chase.saw(Group::of(seen.holder.as_ref()));
        }
        let grant = match attempt {
            Attempt::Granted(grant) => grant,
            Attempt::Held(seen) if found.is_taken() || seen.is_sealed || self.state.locked().is_queued => {
                let is_new_group =
                    Group::of(seen.holder.as_ref()).is_some_and(|it| Some(it) != Group::of(found.holder()));
                return Ok(if is_new_group { Round::Again } else { Round::Ended(Attempt::Held(seen)) });
            }
            // Somebody was faster, or a reader's entry is first in the queue. The next round shows which.
            Attempt::Held(seen) if seen.holder.is_some() => return Ok(Round::Again),
            Attempt::Held(seen) => {
                let is_transient = found.waiting.is_some();
                return Ok(Round::Ended(Attempt::Held(Contention { is_transient, ..seen })));
            }
        };
        let (group, renewed) = (self.started(request, &grant), Some((grant.anchor, grant.ttl)));
        // With an owner ID that was sent before, a duplicate of that request may have started the group earlier.
        if is_new && index == Some(0) {
            let member = Membership { group, index: 0, renewed };
            return Ok(self.granted(request, member).map_or(Round::Again, Round::Ended));
        }
        let Some(member) = self.enrol(request, group, renewed).await? else { return Ok(Round::Again) };
        // It has waited for its turn, so only a client that is closing the group can stop it.
        let mut pauses = PAUSES;
        while pauses.pause() < PATIENCE
            && Roster::is_closing(&self.roster.store.inspect(&self.roster.closing()).await?, group)
        {
            self.roster.context.sleep(pauses.next_pause()).await;
        }
        let joined = if pauses.pause() < PATIENCE { self.join(request, member).await? } else { None };
        Ok(joined.map_or(Round::Again, Round::Ended))
    }

    /// Starts a group from an exclusive grant. Its slot is registered first, so nobody can close the group.
    async fn convert(&self, request: &AcquireRequest, from: &Claim) -> Result<Attempt, BackendError> {
        let index = self.take_slot(request, Duration::MAX).await?;
        if let (Some(store), Some(token)) = (self.roster.store.facets().convert, from.token)
            && self.roster.register(token, self.founding.is_apart, index).await?
            && let Some(grant) = store.convert(from, &self.group_request(request).0).await?
        {
            let (group, renewed) = (self.started(request, &grant), Some((grant.anchor, grant.ttl)));
            if let Some(granted) = self.granted(request, Membership { group, index, renewed }) {
                return Ok(granted);
            }
        }
        self.refused(Contention::default()).await
    }

    async fn refused(&self, seen: Contention) -> Result<Attempt, BackendError> {
        self.state.locked().membership = None;
        self.release_slot().await?;
        // A slot may have kept the last reader from ending the group.
        if std::mem::take(&mut self.state.locked().had_slot) {
            self.state.locked().was_overtaken = true;
            self.roster.end_empty_group().await?;
        }
        Ok(Attempt::Held(seen))
    }

    async fn renew_one(&self, claim: Claim, ttl: Duration) -> Result<RenewAnswer, BackendError> {
        let is_joint = claim.name == *self.roster.names.name();
        let renewal = Renewal { is_joint, ..Renewal::new(claim, ttl, self.now()) };
        let answer = self.roster.store.renew(&[renewal]).await.pop();
        answer.unwrap_or_else(|| Err(self.roster.unavailable("the store did not respond to a renewal")))
    }

    async fn renew_group(&self, group: Group) -> Result<RenewAnswer, BackendError> {
        self.renew_one(group.claim(self.roster.names.name()), group.ttl).await
    }

    async fn renew_both(&self) -> Result<RenewAnswer, BackendError> {
        let held = {
            let state = self.state.locked();
            state.slot.clone().zip(state.membership.as_ref().map(|member| member.group))
        };
        let Some((slot, group)) = held else { return Ok(RenewAnswer::Lost(LostCause::ExpiredInStore)) };
        let of_slot = self.renew_one(slot.claim(), slot.request.store_ttl);
        if mutant!(ReaderRenewsOnlyItsSlot) {
            return of_slot.await;
        }
        let (of_group, of_slot) = join(self.renew_group(group), of_slot).await;
        RenewAnswer::of_both(of_group, of_slot)
    }

    async fn leave(&self) -> Result<Released, BackendError> {
        let name = self.roster.names.name();
        let (member, left, converts) = {
            let state = self.state.locked();
            (state.membership.clone(), state.left.clone(), state.converts.clone())
        };
        if let (Some(from), None) = (converts, &member) {
            // First, so that a late conversion cannot start a group after the check below.
            self.roster.release(from).await?;
        }
        let mut outcome = left;
        if let (Some(member), None) = (&member, &outcome) {
            // Before the slot is released: from then on, another reader may rightly end the group.
            let holder = inspect_one(&*self.roster.store, name).await?.holders.into_iter().next();
            let is_held = holder.as_ref().is_some_and(|holder| holder.token == member.group.token);
            outcome = (!is_held).then_some(Released::NotHeld { by: holder });
        }
        let of_slot = self.release_slot().await?;
        let outcome = outcome.or(of_slot).unwrap_or(Released::AlreadyReleased);
        self.state.locked().left = Some(outcome.clone());
        // After an unknown outcome, this reader may also have started a group.
        self.roster.end_empty_group().await?;
        self.state.locked().membership = None;
        Ok(outcome)
    }
}

impl Slot {
    fn claim(&self) -> Claim {
        self.grant.as_ref().map_or_else(|| self.request.claim(), Grant::claim)
    }
}

enum Round {
    /// The store has changed, or this reader has changed it.
    Again,
    Ended(Attempt),
}

#[async_trait]
impl LeaseBackend for Reader {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        if std::mem::replace(&mut self.state.locked().is_unclear, true) {
            return Err(self.roster.unavailable("an earlier attempt has an unknown outcome"));
        }
        let attempt = match &self.stance {
            Stance::Converting(from) => self.convert(request, from).await,
            _ => self.attempt(request).await,
        };
        // An unknown effect makes the client release, which frees the slot.
        let attempt = attempt.map_err(BackendError::with_unknown_effect)?;
        self.state.locked().is_unclear = false;
        Ok(attempt)
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        vec![self.renew_both().await; renewals.len()]
    }

    async fn release(&self, _: &ReleaseRequest) -> Result<Released, BackendError> {
        self.leave().await.map_err(BackendError::with_unknown_effect)
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        self.roster.store.inspect(name).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        Ok(Box::new(ReaderWaiter::new(self.clone(), request).await?))
    }

    fn facets(&self) -> Facets<'_> {
        self.roster.store.facets()
    }

    /// The store belongs to the user's client.
    async fn close(&self) {}
}
