//! The pursuit of one acquisition: attempts of one owner, until a guard holds the grant or nothing is left of it.
//!
//! 1. **Ask.** An attempt is a future of its own: it owns the backend and the request. While the caller polls it, it
//!    runs where the caller runs.
//! 2. **Compare.** The token of a grant must be larger than every one seen before. A grant that is not is taken back,
//!    and the store is asked once more, with the larger token as a floor.
//! 3. **Look** for holders of [the other kind](super::rivalry). If there is one, the grant is taken back.
//! 4. **Hold.** The deadline is counted from before the request (I3). From here on the watchdog and the guard
//!    have the grant.
//!
//! # What can go wrong, and where it is handled
//! * The caller goes away, or the time limit passes, while an attempt is under way: the I/O thread drives it to its
//!   end and takes back by claim what it may have been granted (I7, [`Attempting`]).
//! * Nobody knows what became of an attempt: the same owner asks again, or the pursuit is dropped and releases. An
//!   attempt may still arrive after that, so that the release is repeated later (`late_until`). An exit waits for the
//!   first of these releases as for that of a lease.
//! * The answer took longer than the grant is worth: it is given back. So is one that is nearly over, if the caller can ask
//!   again.
//! * The client is shut down meanwhile: the attempt is counted, and its grant given back.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::{BoxFuture, try_join};

use super::Role;
use super::rivalry::Rivalry;
use crate::backend::Rival;
use crate::engine::cell::LeaseCell;
use crate::engine::events;
use crate::engine::modes::Route;
use crate::engine::pending::RELEASE_WAIT_MAX;
use crate::engine::watchdog::{Abandoned, CLEANUPS_MAX, IoTask, ReleaseTask};
use crate::kit::request_timeout::RequestTimeout;
use crate::{
    AcquireError, AcquireRequest, Attempt, BackendError, BootTime, Claim, Contention, Effect, EndReason,
    ErrorKind, Grant, Lease, LeaseBackend, LeaseClient, LeaseName, Mode, OwnerId, ReleaseRequest, Settings,
    Token, TryAcquire, Waiter, deadline,
};

/// The owner of one acquisition, and whether the store may hold something for it.
pub(crate) struct Pursuit<'a> {
    client: &'a LeaseClient,
    name: &'a LeaseName,
    settings: &'a Settings,
    /// None for an exclusive lock.
    route: Option<&'a Arc<Route>>,
    /// See [`Permits::spared`](crate::Permits::spared).
    pub(super) spared: u32,
    /// From when the wait for a ticket counts towards the next attempt's timeout.
    pub(super) late_from: Option<BootTime>,
    /// The end of the caller's wait.
    pub(super) waits_until: BootTime,
    /// When the next attempt times out at the latest.
    pub(super) ends_by: BootTime,
    /// Until when the caller would ask again after a late grant.
    pub(super) retries_until: BootTime,
    /// The mean round trip of the last attempt on a slow link, and otherwise all its time.
    pub(super) round_trip: Duration,
    /// No exit waits for the removal of a gate or a guard.
    pub(super) is_internal: bool,
    /// It has waited long for permits, and a grant beside the name's lock would cost it its place in the store's queue. A
    /// short wait is not worth the round trip that prevents that.
    pub(super) guards_place: bool,
    rival: Option<Rival>,
    owner: OwnerId,
    /// When an attempt last failed with an unknown outcome, unless the store has answered one since.
    failed_at: Option<BootTime>,
    /// The store may hold a grant that nobody has taken over.
    unclear: bool,
    /// Until when an attempt without a clear answer may still reach the store: longer than whatever a
    /// later attempt was told (I7).
    late_until: Option<BootTime>,
}

impl<'a> Pursuit<'a> {
    pub(crate) fn new(
        client: &'a LeaseClient,
        name: &'a LeaseName,
        settings: &'a Settings,
        route: Option<&'a Arc<Route>>,
    ) -> Self {
        let owner = OwnerId::random();
        Pursuit {
            client,
            name,
            settings,
            route,
            spared: 0,
            late_from: None,
            waits_until: BootTime::ZERO,
            ends_by: BootTime::MAX,
            retries_until: BootTime::ZERO,
            round_trip: Duration::ZERO,
            is_internal: false,
            guards_place: false,
            rival: None,
            owner,
            failed_at: None,
            unclear: false,
            late_until: None,
        }
    }

    fn backend(&self) -> Arc<dyn LeaseBackend> {
        self.route.map_or_else(|| Arc::clone(&self.client.0.backend), |route| Arc::clone(route) as _)
    }

    fn is_emulated(&self) -> bool {
        self.route.is_some_and(|route| route.is_emulated)
    }

    /// An adapter makes many calls of the store in one.
    fn timeout(&self) -> Duration {
        self.route.map_or(self.client.0.operation_timeout, |_| self.client.wrapper_timeout())
    }

    /// Who asks now: another one after each release.
    pub(crate) fn owner(&self) -> OwnerId {
        self.owner
    }

    /// Whether the store may hold a grant for this owner, which its next attempt would take over.
    pub(super) fn is_unclear(&self) -> bool {
        self.unclear
    }

    /// One attempt, and one more with a floor when its token was not larger than one seen before.
    pub(super) async fn attempt(
        &mut self,
        mut rivalry: Option<&mut Rivalry>,
    ) -> Result<TryAcquire, AcquireError> {
        let client = self.client;
        self.refuse_beside_clean_ups()?;
        // A shutdown waits until it is known what came of the attempt.
        let _in_flight = client.0.pending.attempt();
        self.rival = rivalry.as_ref().map(|rivalry| rivalry.rival());
        let is_reader = self.route.is_some_and(|route| route.role() == Role::Reader);
        // A reader at its deadline has no place to lose, and only the store can tell whether a writer is in its way.
        let looks_first = || !self.unclear && !(is_reader && client.now() >= self.waits_until);
        // The looks are boxed, so that they do not enlarge the future of every acquire.
        if let Some(rivalry) =
            rivalry.as_mut().filter(|rivalry| (rivalry.has_met || self.guards_place) && looks_first())
            && let Some(seen) = Box::pin(self.look_first(rivalry)).await?
        {
            return self.refused(seen).await;
        }
        let mut floor = None;
        loop {
            let (sent_at, mut answered_at, answer) = match self.ask(floor).await {
                // A grant that nobody may use would refuse others.
                Err(AcquireError::Backend(error)) if self.unclear && error.recovers_in().is_some() => {
                    self.take_back().await;
                    return Err(error.for_unsent_call().into());
                }
                answer => answer?,
            };
            let grant = match answer {
                Attempt::Held(seen) => {
                    // Waiters with a claim on all permits may themselves wait for the lock. The last refusal should show that.
                    let is_vague =
                        seen.holder.is_none() && seen.largest_ahead > 0 && answered_at >= self.waits_until;
                    let cause = match rivalry.filter(|_| is_vague) {
                        Some(rivalry) => Box::pin(rivalry.look(client, None)).await.ok().flatten(),
                        None => None,
                    };
                    return self.refused(cause.unwrap_or(seen)).await;
                }
                Attempt::Granted(grant) => grant,
            };
            if let Some(rivalry) = &mut rivalry
                && !(grant.is_unrivalled && client.backend().facets().checks_rivals)
            {
                rivalry.exists |= grant.has_rival;
                if let Some(seen) = Box::pin(self.yield_to(rivalry)).await? {
                    return self.refused(seen).await;
                }
                answered_at = client.now();
            }
            // Readers that overlap have the same token.
            match if is_reader { Ok(()) } else { client.0.token_marks.accept(&grant.name, grant.token) } {
                Ok(()) => return self.hold(grant, sent_at, answered_at).map(TryAcquire::Granted),
                Err(seen) => {
                    events::regression(client.profile().name, &grant.name, grant.token, seen);
                    self.take_back().await;
                    if floor.replace(seen).is_some() {
                        let (name, granted) = (grant.name, grant.token);
                        return Err(AcquireError::TokenRegression { name, granted, seen });
                    }
                }
            }
        }
    }

    /// The refusal that an attempt would end with, if the other kind is in the way.
    async fn look_first(&self, rivalry: &mut Rivalry) -> Result<Option<Contention>, BackendError> {
        let expected = self.request(BootTime::ZERO, None).limit_record.filter(|_| rivalry.has_met);
        // Locks yield to a waiter for permits only while a limit is stored, and the clean-up may have removed it.
        let is_outdated = rivalry.has_other_limit(self.client, expected);
        let (is_outdated, seen) = try_join(is_outdated, rivalry.look(self.client, None)).await?;
        Ok(seen
            .map(|seen| if is_outdated { Contention { is_outdated, ..Contention::default() } } else { seen }))
    }

    async fn refused(&self, mut seen: Contention) -> Result<TryAcquire, AcquireError> {
        // Such a refusal comes from reads, which a server in its recovery delay answers from outdated records.
        if self.is_emulated() || seen.rival.is_some() {
            let facets = self.client.backend().facets();
            if let Some(delay) = facets.serving.map_or(facets, LeaseBackend::facets).recovery {
                let request = self.request(self.client.now(), None);
                delay.confirm_refusal(&request, &seen).await.map_err(|error| error.with_name(self.name))?;
            }
        }
        if let (Some(route), Some(_)) = (self.route, &seen.rival)
            && !seen.is_transient
            && self.client.now() >= self.waits_until
        {
            let (client, name) = (self.client, self.name);
            seen.is_transient = match (&seen.holder, route.role()) {
                (Some(_), role) => Box::pin(Rivalry::has_own_kind(client, name, role)).await,
                (None, Role::Reader) if seen.is_reserved_for_waiter => {
                    Box::pin(Rivalry::may_reader_be_next(client, name)).await
                }
                (None, _) => false,
            };
        }
        events::held(self.client.profile().name, self.name, &seen);
        Ok(TryAcquire::Held(seen))
    }

    /// Fails if a server in its recovery delay has answered the look at `rivals`: it may have forgotten their holders.
    async fn confirm_absence(&self, rivals: &[LeaseName]) -> Result<(), BackendError> {
        let facets = self.client.backend().facets();
        let Some(delay) = facets.serving.map_or(facets, LeaseBackend::facets).recovery else { return Ok(()) };
        let request = self.request(self.client.now(), None);
        // A look that has found no limit has read no lease, and its server counts too.
        for rival in rivals.iter().cloned().map(Some).chain([None]) {
            delay.confirm_refusal(&request, &Contention { rival, ..Contention::default() }).await?;
        }
        Ok(())
    }

    /// Takes back the grant that was just made, if the other kind is in the way.
    async fn yield_to(&mut self, rivalry: &mut Rivalry) -> Result<Option<Contention>, BackendError> {
        let client = self.client;
        let patience = (self.settings.ttl / 8).min(self.waits_until.since(client.now()));
        let looked = match rivalry.look_patiently(client, patience * u32::from(self.guards_place)).await {
            Ok(None) => self.confirm_absence(&rivalry.looked_at).await.map(|()| None),
            looked => looked,
        };
        let seen = match looked {
            Ok(Some(seen)) => seen,
            Ok(None) => return Ok(None),
            Err(error) if error.recovers_in().is_some() => {
                self.take_back().await;
                return Err(error.for_unsent_call().with_name(self.name));
            }
            Err(error) => {
                self.note_doubt(client.now());
                return Err(error.with_unknown_effect().with_name(self.name));
            }
        };
        self.take_back().await;
        if seen.holder.is_none() || client.now() < self.waits_until {
            return Ok(Some(seen));
        }
        // That holder may be yielding to this grant in turn. Each looks again after its release, so one finds the other gone.
        let again = rivalry.look(client, Some(&seen)).await?;
        Ok(Some(again.unwrap_or(Contention { is_transient: true, ..seen })))
    }

    /// An attempt has failed at `now`, and the store may hold its grant.
    fn note_doubt(&mut self, now: BootTime) {
        (self.unclear, self.failed_at) = (true, Some(now));
        // A migration may copy a detached grant at any time, so the same owner must not extend it.
        if self.settings.holder.is_detached() && self.client.backend().facets().serving.is_some() {
            self.give_up();
        }
    }

    /// A waiter for the owner who asks now.
    pub(crate) async fn waiter(&self) -> Result<Box<dyn Waiter>, BackendError> {
        let request = self.request(self.client.now(), None);
        self.client.bounded("waiter", Effect::None, self.backend().waiter(&request)).await
    }

    fn request(&self, sent_at: BootTime, floor: Option<Token>) -> AcquireRequest {
        let mut request =
            AcquireRequest::new(self.name.clone(), self.owner, self.settings.store_ttl(), sent_at);
        request.lock_delay = self.settings.lock_delay;
        request.holder_info = self.settings.holder.clone();
        request.is_joint = self.settings.is_joint;
        request.token_floor = floor;
        request.rival = self.rival.clone();
        request.holds_nothing = !self.unclear && self.late_until.is_none();
        if let Some(route) = self.route {
            route.prepare(&mut request, self.spared);
        }
        request
    }

    fn claim(&self) -> Claim {
        match self.route {
            Some(_) => self.request(BootTime::ZERO, None).claim(),
            None => Claim::new(self.name.clone(), self.owner, None),
        }
    }

    /// Refuses while too many clean-ups are under way.
    fn refuse_beside_clean_ups(&self) -> Result<(), BackendError> {
        if self.client.0.pending.count() < CLEANUPS_MAX {
            return Ok(());
        }
        let message = format!(
            "{CLEANUPS_MAX} releases of dropped leases and abandoned attempts are still pending; nothing \
             was granted. Retry when the store responds"
        );
        let backend = self.client.profile().name;
        // why: refused before anything was sent.
        Err(BackendError::new(ErrorKind::Unavailable, Effect::None, backend, "acquire", message))
    }

    /// Asks the store once; with the answer come the readings of the clock from before and after.
    async fn ask(&mut self, floor: Option<Token>) -> Result<(BootTime, BootTime, Attempt), AcquireError> {
        let client = self.client;
        let sent_at = client.now();
        let request = self.request(sent_at, floor);
        let limit = self.timeout().min(self.settings.ttl).min(self.ends_by.since(sent_at));
        let backend = self.backend();
        let is_emulated = self.is_emulated();
        let start =
            self.late_from.take().map_or(sent_at, |from| from.clamp(sent_at - limit / 4 * 3, sent_at));
        // A grant that takes longer than its TTL is worthless. But an emulated one counts from a later request, and in an
        // overload the reads before that can take most of a TTL. Giving up then would only add releases to the load.
        let latest = (sent_at + self.settings.ttl).max(if is_emulated { self.waits_until } else { sent_at });
        let mut attempting = Attempting {
            attempt: Some(Box::pin(async move { backend.acquire(&request).await })),
            timeout: client.call_timeout(start, limit, latest),
            pursuit: self,
        };
        let answer = attempting.answer().await;
        let answered_at = client.now();
        if let Some(meters) = client.0.lanes.meters {
            let outcome = match &answer {
                Some(Ok(_)) => "ok",
                Some(Err(_)) => "error",
                None => "timeout",
            };
            meters.requested("acquire", outcome, answered_at.since(sent_at));
        }
        match answer {
            Some(Ok(answer)) => {
                // An emulated mode takes any number of round trips, which say nothing about its renewals.
                if !is_emulated {
                    client.0.lanes.trips.add_acquire(answered_at.since(sent_at));
                }
                attempting.pursuit.round_trip =
                    answered_at.since(sent_at) / attempting.timeout.slow_answers.max(1);
                // A grant is unclear until somebody holds it; a refusal tells that nothing is held.
                attempting.pursuit.unclear = matches!(answer, Attempt::Granted(_));
                attempting.pursuit.failed_at = None;
                Ok((sent_at, answered_at, answer))
            }
            Some(Err(e)) => {
                if e.recovers_in().is_some() {
                    attempting.pursuit.unclear |= e.effect() == Effect::Unknown;
                } else if e.effect() == Effect::Unknown {
                    attempting.pursuit.late_until = Some(client.now() + client.0.operation_timeout);
                    attempting.pursuit.note_doubt(answered_at);
                }
                Err(client.timed(e, sent_at, limit).into())
            }
            None => {
                attempting.pursuit.failed_at = Some(answered_at);
                // Dropping it hands it over; its owner is not used again.
                drop(attempting);
                Err(client.timed(client.timeout("acquire", Effect::Unknown, limit), sent_at, limit).into())
            }
        }
    }

    /// Makes the guard, unless the grant's time is over already.
    fn hold(&mut self, grant: Grant, sent_at: BootTime, now: BootTime) -> Result<Lease, AcquireError> {
        #[cfg(leasehold_mutants)]
        let settings = &crate::mutant::misread(self.settings);
        #[cfg(not(leasehold_mutants))]
        let settings = self.settings;
        let client = self.client;
        let mode = self.route.map_or(Mode::Exclusive, |_| self.claim().mode);
        if client.is_closed() {
            self.give_up();
            return Err(AcquireError::Closed);
        }
        let (backend, margin) = (client.profile().name, client.profile().margin);
        // A backend that anchors a grant in the future is not believed (I3).
        let anchor = grant.anchor.min(now);
        let valid_until = deadline::valid_until(anchor, settings.ttl, grant.ttl, margin);
        if now >= valid_until
            || (now < self.retries_until && is_nearly_over(settings, sent_at, valid_until, now))
        {
            self.give_up();
            let (name, took, ttl) = (grant.name, now.since(anchor), grant.ttl);
            return Err(AcquireError::GrantedTooLate { name, took, ttl });
        }
        client.note_grant(&grant.name, grant.token);
        let keeper = self.route.and_then(|route| route.keeper(&grant));
        let client = keeper.as_ref().unwrap_or(client);
        let mut cell = LeaseCell::new(
            Claim { mode, ..grant.claim() },
            grant.token,
            settings.plan(),
            (backend, margin),
            settings.ttl,
            sent_at,
            hard_end(settings, sent_at, now),
            valid_until,
        );
        cell.on_overrun = settings.on_overrun.clone();
        let cell = crate::types::sync::Arc::new(cell);
        let key =
            client.0.watchdog.shared().add(client.0.group, crate::types::sync::Arc::clone(&cell), anchor);
        self.unclear = false;
        let late_until = self.late_until.take();
        events::granted(&cell, valid_until.since(now));
        Ok(Lease::new(cell, key, client.clone(), settings, late_until))
    }

    /// Takes back a grant that is not accepted, before the next attempt meets it.
    async fn take_back(&mut self) {
        let client = self.client;
        let request = ReleaseRequest::new(self.claim(), client.now());
        let released = client.bounded("release", Effect::Unknown, self.backend().release(&request)).await;
        // An earlier attempt of this owner may still arrive.
        if released.is_ok() && self.late_until.is_none() {
            self.owner = OwnerId::random();
            self.unclear = false;
        } else {
            self.give_up();
        }
    }

    /// Takes back in the background what the store may hold.
    fn give_up(&mut self) {
        let task = self.let_go();
        self.client.submit(IoTask::Release(task));
    }

    /// The task that takes back what the store may hold. An owner is not used again after a release.
    fn let_go(&mut self) -> ReleaseTask {
        let (claim, now) = (self.claim(), self.client.now());
        let (ttl, failed_at) =
            (self.settings.store_ttl(), self.failed_at.take().filter(|_| !self.is_internal));
        // A cancelled caller wants to leave at once, but a detached lease can last for hours.
        let granted_by = failed_at.or(self.settings.holder.is_detached().then_some(now));
        let helps_until = granted_by.map(|at| (at + ttl).min(now + RELEASE_WAIT_MAX));
        let mut task = self.client.release_task(claim, ttl, helps_until, now);
        (task.backend, task.timeout, task.again_at) =
            (self.backend(), self.timeout(), self.late_until.take());
        self.owner = OwnerId::random();
        self.unclear = false;
        task
    }
}

impl Drop for Pursuit<'_> {
    fn drop(&mut self) {
        if self.unclear || self.late_until.is_some() {
            self.give_up();
        }
    }
}

/// Whether a new grant leaves too little time for a renewal, or for its holder to stop.
fn is_nearly_over(settings: &Settings, sent_at: BootTime, valid_until: BootTime, now: BootTime) -> bool {
    let hold = settings.max_hold.map_or(settings.ttl, |max_hold| max_hold.min(settings.ttl));
    let least = (hold / 6).max(settings.stop_margin).max(settings.needs());
    now + least >= settings.max_hold.map_or(valid_until, |max_hold| valid_until.min(sent_at + max_hold))
}

/// When the lease ends whatever anybody does, and which limit that is.
fn hard_end(settings: &Settings, sent_at: BootTime, now: BootTime) -> (BootTime, EndReason) {
    let by_hold = settings.max_hold.map_or(BootTime::MAX, |max_hold| sent_at + max_hold);
    // The wall clock is read once, here: a later step of it moves nothing.
    let left = |at: SystemTime| at.duration_since(SystemTime::now()).unwrap_or(Duration::ZERO);
    let by_deadline = settings.deadline.map_or(BootTime::MAX, |at| now + left(at));
    match by_deadline < by_hold {
        true => (by_deadline, EndReason::Deadline),
        false => (by_hold, EndReason::MaxHold),
    }
}

/// An attempt under way; dropped before its answer, it is handed to the I/O thread.
struct Attempting<'a, 'b> {
    attempt: Option<BoxFuture<'static, Result<Attempt, BackendError>>>,
    timeout: RequestTimeout,
    pursuit: &'a mut Pursuit<'b>,
}

impl Attempting<'_, '_> {
    /// The answer, or none when the time limit came first.
    async fn answer(&mut self) -> Option<Result<Attempt, BackendError>> {
        let watchdog = &self.pursuit.client.0.watchdog;
        let sleep_until = |at| watchdog.timers().sleep_until(at);
        let answer = self.timeout.run_in_place(sleep_until, Pin::new(self.attempt.as_mut()?)).await;
        if answer.is_some() {
            self.attempt = None;
        }
        answer
    }
}

impl Drop for Attempting<'_, '_> {
    fn drop(&mut self) {
        let Some(attempt) = self.attempt.take() else { return };
        let release = self.pursuit.let_go();
        // Most backends report nothing until their first response.
        release.ticket.progress()(self.timeout.start);
        let give_up = self.timeout.start + self.timeout.limit;
        self.pursuit.client.submit(IoTask::Abandoned(Abandoned { attempt, give_up, release }));
    }
}
