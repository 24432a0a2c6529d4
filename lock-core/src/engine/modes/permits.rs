//! Permits on a store that [grants them](crate::Facets::grants_permits), or taken one by one on any other.
//!
//! Taken one by one, they are safe by a handshake: a caller reads the limit after it has its permits, and whoever changes the
//! limit inspects the permits after its write. Waiters take the lease of the semaphore's queue in turn. Only its holder
//! watches the permits, and it is in none of their queues.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::{join, try_join};

use super::bundle::{acquire_all, release_all};
use super::preview::Preview;
use super::turn::{Place, Turn};
use super::{Adapter, REFRESH, Refreshing};
use crate::engine::acquire::FIRST_WAIT;
use crate::kit::watch::{Watch, inspect_many};
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendError, BootTime, Claim, Contention, Effect, HolderInfo, Inspection,
    LeaseClient, LeaseName, Mode, OwnerId, Permits, PollWaiter, ReleaseRequest, Released, Semaphore,
    Settings, Token, Waiter,
};

/// How often one attempt chooses permits, if other callers are faster.
const ROUNDS_MAX: u32 = 3;
/// A limit that was read this recently is not read again at the head of the queue.
const RECENTLY: Duration = Duration::from_millis(20);

fn permits_of(request: &AcquireRequest) -> Permits {
    match request.mode {
        Mode::Permits(permits) => permits,
        _ => unreachable!("a semaphore's route states its mode"),
    }
}

fn outdated() -> Attempt {
    Attempt::Held(Contention { is_outdated: true, ..Contention::default() })
}

impl LeaseClient {
    /// The most permits that one waiter of the semaphore `name` needs; zero if nobody waits. A store that does not grant
    /// permits shows only the first waiter.
    pub async fn permits_needed_first(&self, name: &LeaseName) -> Result<u32, BackendError> {
        let Some(queue) = Semaphore::named(name).map(|semaphore| semaphore.queue()) else { return Ok(0) };
        if !self.backend().facets().grants_permits {
            return Ok(waiters(&self.inspect(&queue).await?, 0).next().map_or(0, Mode::permits_needed));
        }
        // Without capacity it is refused, and a refusal writes nothing.
        // A store gives up on an attempt after its TTL, so the shortest one would fail on a slow link.
        let ttl = LeaseClient::OPERATION_TIMEOUT.min(self.profile().ttl_max).max(self.profile().ttl_min);
        let mut request = AcquireRequest::new(queue, OwnerId::random(), ttl, self.now());
        request.mode = Mode::Permits(Permits::new(1, 0));
        Ok(match self.bounded("inspect", Effect::None, self.backend().acquire(&request)).await? {
            Attempt::Held(seen) => seen.largest_ahead,
            Attempt::Granted(_) => 0,
        })
    }
}

/// The modes of a semaphore's waiters, as far as an inspection of its queue shows them.
fn waiters(queue: &Inspection, capacity: u32) -> impl Iterator<Item = Mode> + Clone + use<> {
    let first = queue.holder().map(|first| Semaphore::first_waiter(&first.info, capacity));
    first.into_iter().chain(std::iter::repeat_n(Mode::Exclusive, queue.waiting.unwrap_or(0) as usize))
}

/// Which of the `permits` are taken, and a refusal that names the next one to become free.
fn summarize(permits: &[Inspection]) -> (Vec<bool>, Contention) {
    let next = permits.iter().filter(|it| it.free_in.is_some()).min_by_key(|it| it.free_in);
    let refusal = next.map(|next| Contention::new(next.holder().cloned(), next.free_in));
    (permits.iter().map(Inspection::is_taken).collect(), refusal.unwrap_or_default())
}

pub(super) struct Native {
    client: LeaseClient,
    semaphore: Semaphore,
    /// The widest span that a request has had.
    span: AtomicU32,
}

impl Native {
    pub(super) fn new(client: &LeaseClient, semaphore: Semaphore) -> Self {
        Native { client: client.clone(), semaphore, span: AtomicU32::new(0) }
    }
}

#[async_trait]
impl Adapter for Native {
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.span.fetch_max(permits_of(request).span, Ordering::Relaxed);
        self.client.backend().acquire(request).await
    }

    /// The store has chosen the permits, so it is asked which.
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let (store, fingerprint) = (self.client.backend(), request.claim.owner.fingerprint());
        // First, because a backend orders the release of a claim after that claim's attempts.
        store.release(request).await?;
        let mut seen =
            inspect_many(&**store, &self.semaphore.permits(self.span.load(Ordering::Relaxed))).await?;
        seen.retain(|permit| permit.holder().is_some_and(|holder| holder.fingerprint == fingerprint));
        let claims: Vec<_> =
            seen.into_iter().map(|own| Claim { name: own.name, ..request.claim.clone() }).collect();
        release_all(&**store, &self.client.0.watchdog.context(), &claims, request).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        Ok(Box::new(Refreshing(self.client.backend().waiter(request).await?)))
    }
}

pub(super) struct Emulated {
    client: LeaseClient,
    semaphore: Semaphore,
    of_gate: Settings,
    /// Also under a raised limit, a caller with a limit of one prefers the permit that has its steps.
    prefers_first: bool,
    place: Place,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The permits that each owner's last attempt has asked for, and not given back.
    asked: HashMap<OwnerId, Vec<Claim>>,
    /// When the limit was last found unchanged.
    read_at: Option<BootTime>,
    /// The token that wrote the limit, as of the last read.
    written_by: Option<Token>,
    /// Whether it held the gate in its last attempt.
    was_first: bool,
    /// The last refusal. It outlasts a change of the limit, which does not end the wait for the gate.
    refused: Option<Contention>,
    span: u32,
    /// The first waiter's subscription, and its span. An attempt reads through it, which arms it.
    watch: Option<(u32, Watch)>,
    /// A permit whose release was announced.
    released: Option<u32>,
    /// A free permit was refused, for a waiter in its own queue. Nobody announces when that one leaves.
    must_poll: bool,
    preview: Option<Preview>,
}

impl Emulated {
    pub(super) fn new(
        client: &LeaseClient,
        semaphore: Semaphore,
        settings: &Settings,
        prefers_first: bool,
    ) -> Self {
        let (of_gate, place, state) =
            (settings.of_internal_lease(client.profile()), Place::default(), Arc::default());
        Emulated { client: client.clone(), semaphore, of_gate, prefers_first, place, state }
    }

    /// Whether the stored limit is the one that `request` follows from.
    async fn is_current(&self, request: &AcquireRequest) -> Result<bool, BackendError> {
        let Some(expected) = &request.limit_record else { return Ok(true) };
        let asked_at = self.client.now();
        let found = self.semaphore.stored_limit(&**self.client.backend()).await?;
        let is_current = found.as_ref().is_some_and(|found| found.value[..] == expected[..]);
        let mut state = self.state.locked();
        (state.read_at, state.written_by) = (is_current.then_some(asked_at), found.map(|found| found.token));
        Ok(is_current)
    }

    /// The token of a grant of the only one of `claims`, if the store shows that the limit was still current after that grant.
    /// Otherwise, and after a failure, the limit is read once the grant is known.
    async fn confirmed_grant(&self, request: &AcquireRequest, claims: &[Claim]) -> Option<Token> {
        let ([claim], Some(expected)) = (claims, &request.limit_record) else { return None };
        let (values, name) = (self.client.backend().facets().fenced?, self.semaphore.limit());
        let (found, token) =
            values.get_after_grant(&name, Semaphore::LIMIT_KEY, &claim.name).await.ok()??;
        self.state.locked().written_by = Some(found.token);
        (found.value[..] == expected[..]).then_some(token)
    }

    async fn inspect_permits(&self, span: u32) -> Result<Vec<Inspection>, BackendError> {
        self.client.0.watchdog.context().restart_timeouts(self.client.now());
        let watch = self.state.locked().watch.take();
        let Some((_, mut watch)) = watch.filter(|(watched, _)| *watched == span) else {
            return inspect_many(&**self.client.backend(), &self.semaphore.permits(span)).await;
        };
        let seen = watch.inspect().await?;
        self.state.locked().watch = Some((span, watch));
        Ok(seen)
    }

    /// Which permits were taken beside the attempt that won the gate, if the limit was current then.
    fn previewed(&self, request: &AcquireRequest, now: BootTime) -> Option<Vec<bool>> {
        let Preview { asked_at, limit, taken } = self.state.locked().preview.take()?;
        let is_fresh = self.place.first_since()? <= asked_at && now < asked_at + REFRESH / 2;
        let is_current = limit.as_ref().map(|it| &it.value[..]) == request.limit_record.as_deref();
        if !is_fresh || !is_current || taken.len() != permits_of(request).span as usize {
            return None;
        }
        let mut state = self.state.locked();
        (state.read_at, state.written_by) = (Some(asked_at), limit.map(|limit| limit.token));
        Some(taken)
    }

    async fn attempt(&self, request: &AcquireRequest, is_first: bool) -> Result<Attempt, BackendError> {
        let (permits, now) = (permits_of(request), self.client.now());
        let previewed = self.previewed(request, now);
        let (is_recent, refused, mut likely) = {
            let mut state = self.state.locked();
            (state.span, state.must_poll) = (permits.span, false);
            // The limit can change before a waiter is in the queue. Permits that it took would make the new one look in use.
            let is_new_head = !std::mem::replace(&mut state.was_first, is_first) && is_first;
            let trusted_for = if is_new_head { RECENTLY } else { REFRESH / 2 };
            (
                previewed.is_some() || state.read_at.is_some_and(|at| now < at + trusted_for),
                state.refused.clone(),
                state.released.take(),
            )
        };
        let reading = async { Ok(is_recent || self.is_current(request).await?) };
        let queue = async {
            let seen = (!is_first).then(|| self.client.backend().inspect(&request.name));
            futures_util::future::OptionFuture::from(seen).await.transpose()
        };
        // Spare permits are for new callers. One that had to wait goes through the gate, unless nobody else waits.
        let is_queued = self.place.has_waiter();
        let waiting = refused.filter(|seen| !is_first && (is_queued || !seen.is_transient));
        // The gate wakes it, so it need not ask again after its subscription.
        if let (Some(seen), true) = (&waiting, is_queued && is_recent) {
            return Ok(Attempt::Held(Contention { is_transient: false, ..seen.clone() }));
        }
        let (is_current, queue) = try_join(reading, queue).await?;
        if !is_current {
            return Ok(outdated());
        }
        let before: Vec<Mode> = queue.iter().flat_map(|queue| waiters(queue, permits.capacity)).collect();
        let largest_ahead = before.first().map_or(0, |first| first.permits_needed());
        if let Some(seen) = waiting.filter(|_| is_queued || !before.is_empty()) {
            return Ok(Attempt::Held(Contention { is_transient: false, largest_ahead, ..seen }));
        }
        if queue.is_some_and(|queue| queue.free_in.is_some_and(|left| left > FIRST_WAIT)) {
            // An attempt on the gate would only be refused.
            self.client.0.waited.record(&request.name, now);
        }
        if !is_first && before.is_empty() && permits.spared == 0 {
            // While most permits are free, a random one is. That saves reading them all.
            likely = Some(if self.prefers_first { 0 } else { fastrand::u32(..permits.usable) });
        }
        let is_plain = permits.count == 1 && permits.capacity == permits.span;
        let likely = likely
            .filter(|index| is_plain && *index < permits.usable && (*index == 0 || !self.prefers_first));
        let attempt = self.choose_and_take(request, &before, likely, previewed).await?;
        Ok(match attempt {
            Attempt::Held(seen) => Attempt::Held(Contention { largest_ahead, ..seen }),
            granted => granted,
        })
    }

    async fn choose_and_take(
        &self,
        request: &AcquireRequest,
        before: &[Mode],
        mut likely: Option<u32>,
        mut previewed: Option<Vec<bool>>,
    ) -> Result<Attempt, BackendError> {
        let (permits, mut reserved, mut last) = (permits_of(request), Vec::new(), Contention::default());
        let mut has_lost_race = false;
        for round in 0..ROUNDS_MAX {
            let mut chosen = Vec::from_iter(likely.take());
            let is_guess = !chosen.is_empty();
            if !is_guess {
                let (taken, refusal) = match previewed.take() {
                    // The attempt that follows its subscription reads the holders.
                    Some(taken) => {
                        let holder =
                            self.state.locked().refused.as_ref().and_then(|last| last.holder.clone());
                        (taken, Contention::new(holder, None))
                    }
                    None => {
                        // The winner may have changed the limit, and these permits would make the new one look in use.
                        let reading = async { Ok(!has_lost_race || self.is_current(request).await?) };
                        let (true, seen) = try_join(reading, self.inspect_permits(permits.span)).await?
                        else {
                            return Ok(outdated());
                        };
                        summarize(&seen)
                    }
                };
                let taken: Vec<bool> =
                    (0..).zip(taken).map(|(index, is_taken)| is_taken || reserved.contains(&index)).collect();
                let Some(lowest) = request.mode.admit(before.iter().copied(), &taken) else {
                    self.state.locked().must_poll = !reserved.is_empty();
                    return Ok(Attempt::Held(refusal));
                };
                // Callers outside the queue would collide on the lowest ones.
                let free = (0..permits.usable).zip(taken).filter(|(_, is_taken)| !is_taken).map(|(at, _)| at);
                let is_random = !self.prefers_first || round + 1 == ROUNDS_MAX;
                chosen = if is_random { fastrand::choose_multiple(free, lowest.len()) } else { lowest };
                chosen.sort_unstable();
            }
            match self.take(request, &chosen).await.map_err(BackendError::with_unknown_effect)? {
                Attempt::Held(seen) if !seen.is_outdated && !seen.is_sealed => {
                    // A guess may have met a permit that is only kept, which the read shows.
                    reserved.extend(
                        chosen.iter().filter(|_| seen.holder.is_none() && !seen.is_transient && !is_guess),
                    );
                    (last, has_lost_race) = (seen, !is_guess);
                }
                ended => return Ok(ended),
            }
        }
        Ok(Attempt::Held(Contention { is_transient: true, ..last }))
    }

    /// Takes all of the `chosen` permits, if the limit still admits them afterwards.
    async fn take(&self, request: &AcquireRequest, chosen: &[u32]) -> Result<Attempt, BackendError> {
        let permits = permits_of(request);
        let claim = |index: &u32| Claim::new(self.semaphore.permit(*index), OwnerId::random(), None);
        let claims: Vec<_> = chosen.iter().map(claim).collect();
        self.state.locked().asked.insert(request.owner, claims.clone());
        let (context, written_by) = (self.client.0.watchdog.context(), self.state.locked().written_by);
        // The limit is checked only after the grant. Meanwhile the permit must not make another limit look in use.
        let holder_info = request.holder_info.with_note(HolderInfo::LIMIT_KEY, permits.capacity.to_string());
        let noted = AcquireRequest { holder_info, ..request.clone() };
        let acquiring = acquire_all(&**self.client.backend(), &context, &claims, &noted);
        let (acquired, confirmed) = join(acquiring, self.confirmed_grant(request, &claims)).await;
        let refusal = match acquired? {
            Ok(mut grant) => {
                context.restart_timeouts(context.now());
                let is_current = mutant!(LimitNotConfirmed)
                    || confirmed == Some(grant.token)
                    || self.is_current(request).await?;
                // Under a lowered limit, two callers can each have found room for one more.
                let has_room = !is_current || permits.span == permits.capacity || {
                    let seen = self.inspect_permits(permits.span).await?;
                    seen.iter().filter(|permit| permit.is_taken()).count() <= permits.capacity as usize
                };
                if is_current && has_room {
                    // If the limit was removed and stored again, a lock may have found none since the store's look.
                    grant.is_unrivalled &= written_by == self.state.locked().written_by;
                    return Ok(Attempt::Granted(grant));
                }
                Contention { is_outdated: !is_current, is_transient: is_current, ..Contention::default() }
            }
            Err((seen, asked)) => {
                self.state.locked().asked.insert(request.owner, claims[..asked].to_vec());
                seen
            }
        };
        self.give_back(request).await?;
        Ok(Attempt::Held(refusal))
    }

    async fn give_back(&self, request: &AcquireRequest) -> Result<(), BackendError> {
        self.release(&ReleaseRequest::new(request.claim(), self.client.now())).await?;
        self.state.locked().asked.remove(&request.owner);
        Ok(())
    }
}

#[async_trait]
impl Adapter for Emulated {
    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        let is_first = self.place.is_first()?;
        // After an unknown outcome.
        self.give_back(request).await?;
        let attempt = self.attempt(request, is_first).await?;
        if let Attempt::Held(seen) = &attempt
            && !seen.is_outdated
        {
            self.state.locked().refused = Some(seen.clone());
        }
        Ok(attempt)
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let mut claims = self.state.locked().asked.get(&request.claim.owner).cloned().unwrap_or_default();
        // A store that grants permits to other clients wakes their waiters by this hint.
        claims.iter_mut().for_each(|claim| claim.mode = request.claim.mode);
        release_all(&**self.client.backend(), &self.client.0.watchdog.context(), &claims, request).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        let holder = Semaphore::waiting_for(permits_of(request).count, &self.of_gate.holder);
        let parts = (self.client.clone(), self.semaphore.clone(), Arc::clone(&self.state));
        let span = permits_of(request).span;
        let prefetch = move || {
            let (client, semaphore, state) = parts.clone();
            async move {
                let preview = Preview::read(&client, &semaphore, span).await;
                state.locked().preview = preview;
            }
            .boxed()
        };
        Ok(Box::new(GateWaiter {
            turn: self.place.turn(&self.client, self.semaphore.queue()).with_prefetch(Arc::new(prefetch)),
            of_gate: self.of_gate.clone().holder(holder),
            client: self.client.clone(),
            semaphore: self.semaphore.clone(),
            state: Arc::clone(&self.state),
            backoff: PollWaiter::new(self.client.0.watchdog.context()),
        }))
    }

    fn place(&self) -> Option<&Place> {
        Some(&self.place)
    }
}

/// Takes the gate, and then watches the permits.
struct GateWaiter {
    turn: Turn,
    of_gate: Settings,
    client: LeaseClient,
    semaphore: Semaphore,
    state: Arc<Mutex<State>>,
    backoff: PollWaiter,
}

#[async_trait]
impl Waiter for GateWaiter {
    async fn wait(&mut self, seen: &Contention) {
        if !self.turn.is_first() {
            return self.turn.come(|| self.of_gate.clone()).await;
        }
        if seen.is_transient {
            return self.backoff.wait(&Contention::default()).await;
        }
        let (watch, span, read_at, must_poll) = {
            let mut state = self.state.locked();
            (state.watch.take(), state.span, state.read_at, state.must_poll)
        };
        let (watch, released) = match watch {
            Some((watched, mut watch)) if watched == span => {
                let until_read = read_at.map_or(REFRESH, |at| (at + REFRESH).since(self.client.now()));
                let expiry = seen.remaining.map(|left| left.saturating_add(Duration::from_millis(1)));
                let longest = expiry.map_or(until_read, |expiry| expiry.min(until_read));
                if must_poll {
                    watch.pause(longest).await
                } else {
                    watch.changed(longest).await
                }
                let released = watch.released().and_then(|index| u32::try_from(index).ok());
                (watch, released)
            }
            // An attempt follows the subscription (I9).
            _ => match self.client.watch(self.semaphore.permits(span)).await {
                Ok(watch) => (watch, None),
                Err(error) => return self.turn.fail(error),
            },
        };
        let mut state = self.state.locked();
        // The next attempt has to read through the watch, which arms it.
        (state.watch, state.released, state.preview) = (Some((span, watch)), released, None);
    }

    async fn leave(&mut self) {
        self.turn.leave().await;
    }
}

impl Drop for GateWaiter {
    fn drop(&mut self) {
        let watch = self.state.locked().watch.take();
        drop(watch);
    }
}

impl std::fmt::Debug for GateWaiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GateWaiter").field("turn", &self.turn).finish_non_exhaustive()
    }
}
