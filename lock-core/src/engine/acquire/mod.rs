//! The one way to acquire. [`step`] decides what to do next, [`Waiting`] does it, and [`attempt`] asks the store.
//!
//! The caller may drop the future at any await: the local queue's place, the waiter, the gate and the attempt each clean up
//! when they are dropped (I7).

mod admission;
mod attempt;
mod entering;
pub(crate) mod handover;
pub(crate) mod local_queue;
pub(crate) mod meter;
mod nesting;
pub(crate) mod outcome;
mod queued;
mod rivalry;
mod step;
pub(crate) mod throttle;
pub(crate) mod token_marks;
pub(crate) mod waited;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join};
use tracing::Instrument;

use crate::engine::events;
use crate::engine::modes::Route;
use crate::kit::retry::{Retry, Setback};
use crate::{
    AcquireError, BackendError, BootTime, Contention, Effect, Lease, LeaseClient, LeaseName, Settings,
    TryAcquire, Wait, Waiter,
};
use admission::Admission;
use attempt::Pursuit;
use entering::{at_head, has_room_for_reader, spared, will_wait};
use local_queue::Place;
use meter::Acquiring;
use queued::Queued;
use rivalry::Rivalry;
use step::{Action, Blocker, Event, Leftover, Subscription, WaitState};
pub(crate) use step::{FIRST_WAIT, Role};
use throttle::{Ticket, Unserved};

/// Starts the reads that the caller needs after a grant, so that they share the attempt's round trip.
pub(crate) type Prefetch = dyn Fn() -> BoxFuture<'static, ()> + Send + Sync;

/// One wait of the user, which may consist of several acquires. They share a deadline, a backoff and an observer.
pub(crate) struct Waiting<'a> {
    pub(crate) client: &'a LeaseClient,
    state: WaitState,
    observer: Option<&'a mut (dyn FnMut(&Contention) + Send)>,
    /// Runs beside each attempt that the store has called for.
    pub(crate) prefetch: Option<&'a Prefetch>,
    has_several_calls: bool,
    /// The client's tasks have queued for another name already, and this one needs a place of its own in the store.
    skips_local_queue: bool,
    admission: Option<Admission>,
    was_admitted: bool,
}

impl<'a> Waiting<'a> {
    /// `wait` is `None` for a try.
    pub(crate) fn new(client: &'a LeaseClient, settings: &Settings, wait: Option<Wait>) -> Self {
        // A try has no deadline, so it saves the readings of the clock.
        let now = wait.map_or(BootTime::ZERO, |_| client.now());
        let mut state = WaitState::new(now, wait, settings.outage_limit);
        state.patience = client.0.operation_timeout;
        state.repeat_limit = client.0.operation_timeout.min(settings.ttl);
        state.reports_recovery = settings.reports_recovery;
        if settings.outlasts_denials {
            state.denial_limit = Retry::DOUBT_MAX;
        }
        Waiting {
            client,
            state,
            observer: None,
            prefetch: None,
            has_several_calls: false,
            skips_local_queue: false,
            admission: None,
            was_admitted: false,
        }
    }

    pub(crate) fn observed_by(self, observer: &'a mut (dyn FnMut(&Contention) + Send)) -> Self {
        Waiting { observer: Some(observer), ..self }
    }

    /// For a caller that `has_held` the name: its permissions have worked, so it outlasts denials from the first attempt on.
    pub(crate) fn having_held(mut self, has_held: bool) -> Self {
        (self.state.has_waited, self.state.may_subscribe) = (has_held, has_held);
        self
    }

    pub(crate) fn is_try(&self) -> bool {
        self.state.is_try()
    }

    pub(crate) fn left(&self) -> Wait {
        self.state.left(self.client.now())
    }

    /// Reports that a request between two acquires has failed. Backs off, and returns whether to retry.
    pub(crate) async fn retries(&mut self, name: &LeaseName, error: &BackendError) -> bool {
        self.state.end_acquire();
        self.admission = None;
        let action = self.state.step(failed(Some(error)), self.client.now());
        let Action::BackOff(until) = action else { return false };
        back_off(self.client, name, Some(error), until).await;
        true
    }

    fn observe(&mut self, seen: &Contention) {
        if let (Some(observer), false) = (&mut self.observer, self.state.is_try()) {
            observer(seen);
        }
    }

    /// The error of a wait for `name` that ends while the name is held.
    pub(crate) fn timed_out(&self, name: &LeaseName, seen: Contention) -> AcquireError {
        let is_own = self.client.0.watchdog.shared().holds(self.client.0.group, name);
        let waited = self.state.waited(self.client.now());
        AcquireError::TimedOut { name: name.clone(), waited, seen: Box::new(Contention { is_own, ..seen }) }
    }

    /// As [`Waiting::acquire`], with an error if the name stays held.
    pub(crate) async fn lease(
        &mut self,
        name: &LeaseName,
        settings: &Settings,
        role: Role,
    ) -> Result<Lease, AcquireError> {
        match self.acquire(name, settings, role).await? {
            TryAcquire::Granted(lease) => Ok(lease),
            TryAcquire::Held(seen) => Err(self.timed_out(name, seen)),
        }
    }

    /// An internal lease that is part of another wait.
    fn boxed_internal<'b>(
        &'b mut self,
        name: &'b LeaseName,
        settings: &'b Settings,
    ) -> BoxFuture<'b, Result<Lease, AcquireError>> {
        Box::pin(self.lease(name, settings, Role::Internal))
    }

    /// Acquires `name` exclusively. Returns the last refusal if the name is held until the deadline.
    pub(crate) fn acquire(
        &mut self,
        name: &LeaseName,
        settings: &Settings,
        role: Role,
    ) -> impl Future<Output = Result<TryAcquire, AcquireError>> {
        self.metered(name, settings, role, None)
    }

    /// As [`Waiting::lease`], as a reader or for permits.
    pub(crate) async fn through(
        &mut self,
        route: Route,
        name: &LeaseName,
        settings: &Settings,
    ) -> Result<Lease, AcquireError> {
        let answer = self.metered(name, settings, route.role(), Some(&Arc::new(route))).await;
        match answer.map_err(|error| error.for_lock(name))? {
            TryAcquire::Granted(lease) => Ok(lease),
            TryAcquire::Held(seen) => Err(self.timed_out(name, seen)),
        }
    }

    /// The one attempt of a route that takes over an exclusive grant. It is no acquire of the user.
    pub(crate) async fn convert(
        client: &LeaseClient,
        route: Route,
        name: &LeaseName,
        settings: &Settings,
    ) -> Result<TryAcquire, AcquireError> {
        Pursuit::new(client, name, settings, Some(&Arc::new(route))).attempt(None).await
    }

    async fn metered(
        &mut self,
        name: &LeaseName,
        settings: &Settings,
        role: Role,
        route: Option<&Arc<Route>>,
    ) -> Result<TryAcquire, AcquireError> {
        let client = self.client;
        client.refuse(settings)?;
        let (span, is_try) = (events::acquire_span(client.profile().name, name), self.is_try());
        let meter = (role != Role::Internal).then(|| Acquiring::new(client, name, !is_try)).flatten();
        let mut rivalry = Rivalry::new(client, name, role);
        let answer = {
            let mut run = pin!(self.run(name, settings, role, route, rivalry.as_mut()));
            let with_gate = poll_fn(|cx| {
                let polled = run.as_mut().poll(cx);
                if polled.is_pending() {
                    route.inspect(|route| route.drive(cx));
                }
                polled
            });
            with_gate.instrument(span).await
        };
        Acquiring::end(meter, || match &answer {
            Ok(TryAcquire::Granted(_)) => "granted",
            Ok(TryAcquire::Held(seen)) if seen.is_outdated => "error",
            Ok(TryAcquire::Held(_)) if is_try => "busy",
            Ok(TryAcquire::Held(_)) => "timeout",
            Err(_) => "error",
        });
        if let Some(rivalry) = &mut rivalry {
            rivalry.leave().await;
        }
        answer
    }

    /// Lets the releases of this client's dropped guards of `name` reach the store first, if the caller cannot wait for them.
    async fn follow_releases(&mut self, name: &LeaseName) -> Result<(), BackendError> {
        let releases = self.state.is_immediate().then(|| self.client.0.pending.releases_of(name));
        let Some(releases) = releases.flatten() else { return Ok(()) };
        // why: this acquire has sent nothing.
        let ended = self.client.bounded("acquire", Effect::None, releases.passed().map(Ok));
        Box::pin(ended).await.map_err(|error| error.with_name(name))
    }

    /// One attempt on an internal lease.
    pub(crate) async fn try_internal(
        client: &LeaseClient,
        name: &LeaseName,
        settings: &Settings,
    ) -> Result<TryAcquire, AcquireError> {
        Waiting::new(client, settings, None).acquire(name, settings, Role::Internal).await
    }

    async fn attempt(
        &mut self,
        pursuit: &mut Pursuit<'_>,
        spared: u32,
        prefetch: Option<&Prefetch>,
        rivalry: Option<&mut Rivalry>,
    ) -> Result<TryAcquire, AcquireError> {
        (pursuit.spared, pursuit.waits_until) = (spared, self.state.deadline());
        (pursuit.retries_until, pursuit.ends_by) =
            (self.state.retries_late_grant_until(), self.state.repeats_until);
        let owner = pursuit.owner();
        let answer = {
            let attempt = pin!(pursuit.attempt(rivalry));
            match prefetch {
                Some(prefetch) => join(attempt, prefetch()).await.0,
                None => self.in_attempt(attempt).await,
            }
        };
        // A queue entry would keep the number, although it joins only after those tasks.
        pursuit.spared = 0;
        self.state.leftover = match pursuit.is_unclear() {
            _ if pursuit.owner() != owner => Leftover::Obstacle,
            true => Leftover::Grant,
            false => Leftover::Nothing,
        };
        answer
    }

    /// Carries out the state machine's actions.
    async fn run(
        &mut self,
        name: &LeaseName,
        settings: &Settings,
        role: Role,
        route: Option<&Arc<Route>>,
        mut rivalry: Option<&mut Rivalry>,
    ) -> Result<TryAcquire, AcquireError> {
        if role != Role::Internal {
            if let Some(seen) = self.nested_conflict(name, role).await {
                return Ok(TryAcquire::Held(seen));
            }
            self.follow_releases(name).await?;
        }
        let (client, local) = (self.client, route.map_or(name, |route| &route.local));
        // A nested caller must not wait behind tasks that the store does not show.
        let deadlock = route.and_then(|route| route.deadlock.as_ref());
        // Dropped in reverse, so that the next task starts after this one has left the store.
        let mut place: Option<Place> = None;
        let mut ticket: Option<Ticket> = None;
        let mut pursuit = Pursuit::new(client, name, settings, route);
        let mut queued = Queued::new(client, name);
        let (mut seen, mut lease, mut error) = (Contention::default(), None, None::<AcquireError>);
        // A gate or a guard is part of another attempt, unless a waiter takes it between its attempts.
        let may_queue = role != Role::Internal || self.state.deadline() == BootTime::MAX;
        let is_short = !self.has_several_calls && !route.is_some_and(|route| route.has_several_calls());
        let mut needs_admission = !is_short;
        let mut event = Event::Start(role);
        // Nothing renews a detached holder, so the last refusal can be brought up to date.
        let mut detached_seen_at = None;
        loop {
            let may_repeat = matches!(event, Event::Failed { .. }) || seen.is_transient;
            let now = if self.is_try() && route.is_none() && !needs_admission && !may_repeat {
                BootTime::ZERO
            } else {
                client.now()
            };
            let action = self.state.step(event, now);
            // An exclusive grant is reported with its holder.
            let own = place.iter().filter(|_| event != Event::Granted || route.is_some());
            report(own.chain(ticket.iter().flat_map(Ticket::places)), event, error.as_ref(), now);
            if let (Some(ticket), Some(route), Event::Refused { .. }) = (&ticket, route, event) {
                ticket.share(route, &seen);
            }
            if !matches!(action, Action::Attempt | Action::Revise { .. }) {
                ticket = None;
            }
            match (&mut self.admission, event) {
                (
                    Some(admission),
                    Event::Granted
                    | Event::Late
                    | Event::Refused { .. }
                    | Event::Failed { setback: Setback::Recovery(_), .. },
                ) => admission.answered(now),
                (Some(admission), Event::Failed { setback, .. }) if setback != Setback::Denied => {
                    admission.report(error.as_ref().and_then(AcquireError::backend), now);
                }
                _ => {}
            }
            if let Action::Wait(_)
            | Action::AwaitPermits(_)
            | Action::Yield(_)
            | Action::StepAside(_)
            | Action::BackOff(_) = action
            {
                self.admission = None;
                needs_admission |= may_queue && matches!(action, Action::BackOff(_));
            }
            let is_arriving = event == Event::Start(role);
            let is_called = event == Event::Woken { lag: Some(Duration::ZERO) }
                || queued.waiter.as_ref().is_some_and(|(_, waiter)| waiter.is_first());
            // Places bound the tasks that wait in the store. Their polls need no ticket, or their entries would expire.
            let is_poll = !is_called && matches!(event, Event::Subscribed { .. } | Event::Woken { .. });
            if let (Action::Attempt, Some(route), None) = (action, route, &ticket)
                && (place.is_none() || (role == Role::Reader && !is_poll))
            {
                let deadline = self.state.deadline();
                let mut taking = Box::pin(Ticket::take(client, route, place.is_some(), now, deadline));
                match self.aside(taking.as_mut()).await {
                    Ok(taken) => (ticket, pursuit.late_from) = (Some(taken), Some(now.max(deadline))),
                    Err(Unserved::Held(refusal)) => {
                        (seen, event) = (*refusal, Event::Hopeless);
                        continue;
                    }
                    Err(Unserved::Failed(failure)) => {
                        event = failed(error.insert(failure.with_name(name).into()).backend());
                        continue;
                    }
                }
            }
            if let (Some(place), Action::Attempt) = (&place, action) {
                place.asks();
            }
            if action == Action::Attempt && needs_admission {
                if let Err(failure) = self.admit(settings.ttl, now, is_short).await {
                    event = failed(error.insert(failure.with_name(name).into()).backend());
                    continue;
                }
                pursuit.late_from = Some(now.max(self.state.deadline()));
            }
            let prefetch = self.prefetch.filter(|_| is_called);
            event = match action {
                Action::Enter(_) if deadlock.is_some() || self.skips_local_queue => {
                    Event::AtHead { pause: None, has_just_waited: false }
                }
                Action::Enter(_) if is_arriving && role == Role::Reader => at_head(client, local),
                Action::Enter(_) if is_arriving && role == Role::Permit && !will_wait(client, local) => {
                    Event::Passed
                }
                Action::Enter(until) => {
                    let entered = self.enter(local, role, until).await;
                    place = entered.map_err(|error| error.with_name(name))?;
                    match place {
                        Some(_) => at_head(client, local),
                        None => {
                            seen = client.0.queues.contention(local, client.now()).unwrap_or(seen);
                            Event::Done
                        }
                    }
                }
                Action::Subscribe(_) | Action::AwaitPermits(_)
                    if role == Role::Reader
                        && deadlock.is_none()
                        && !has_room_for_reader(client, local, &mut place) =>
                {
                    Event::Crowded
                }
                Action::Yield(until) => {
                    client.0.watchdog.sleep_until(until).await;
                    Event::Done
                }
                Action::Subscribe(until) => match subscribe(client, &pursuit, until).await {
                    Some(Ok(new)) => {
                        let is_blocked = new.is_blocked();
                        queued.waiter = Some((pursuit.owner(), new));
                        rivalry.iter_mut().for_each(|rivalry| rivalry.has_had_turn = false);
                        Event::Subscribed { is_blocked }
                    }
                    Some(Err(failure)) => {
                        self.state.may_subscribe |= client.0.token_marks.knows(name);
                        failed(error.insert(AcquireError::from(failure)).backend())
                    }
                    None => {
                        // The store may still be removing this owner's entry, and refuse the owner until then.
                        pursuit = Pursuit::new(client, name, settings, route);
                        Event::Done
                    }
                },
                Action::Wait(until) => {
                    let Some((_, waiter)) = &mut queued.waiter else {
                        unreachable!("a wait follows a subscription")
                    };
                    if matches!(event, Event::Subscribed { .. }) {
                        // Until a refusal says more.
                        seen = Contention::new(None, Some(FIRST_WAIT));
                    }
                    match rivalry.as_deref_mut().filter(|_| seen.rival.is_some()) {
                        Some(rivalry) => {
                            let woken =
                                client.by(until, Box::pin(rivalry.await_lock(client, &mut **waiter))).await;
                            woken.map_or(Event::Done, |is_free| Event::Woken {
                                lag: is_free.then_some(Duration::ZERO),
                            })
                        }
                        None => {
                            let woken = client.by(until, waiter.wait(&seen)).await;
                            woken.map_or(Event::Done, |()| Event::Woken { lag: waiter.lag() })
                        }
                    }
                }
                Action::AwaitPermits(until) => {
                    let Some(rivalry) = &mut rivalry else { unreachable!("a look has found the permits") };
                    // Whoever is ahead in the semaphore's queue may need the lock first.
                    queued.step_out().await;
                    match client.by(until, Box::pin(rivalry.await_permits(client, settings))).await {
                        Some(Err(failure)) => failed(error.insert(failure.for_lock(name)).backend()),
                        _ => Event::Done,
                    }
                }
                Action::Attempt => {
                    pursuit.is_internal = role == Role::Internal;
                    pursuit.guards_place = role == Role::Permit
                        && queued.waiter.is_some()
                        && route.is_some_and(|route| !route.is_emulated)
                        && self.state.waited(now) >= FIRST_WAIT;
                    let spared = spared(client, route, &place);
                    match self.attempt(&mut pursuit, spared, prefetch, rivalry.as_deref_mut()).await {
                        Ok(TryAcquire::Granted(granted)) => {
                            lease = Some(granted);
                            Event::Granted
                        }
                        Ok(TryAcquire::Held(refusal)) if refusal.is_outdated => {
                            seen = refusal;
                            Event::Outdated
                        }
                        Ok(TryAcquire::Held(refusal)) => {
                            self.state.round_trip = pursuit.round_trip;
                            let limit =
                                route.and_then(|route| route.terms()).filter(|_| refusal.rival.is_none());
                            seen =
                                Contention { limit: limit.map(|it| it.capacity.min(it.usable)), ..refusal };
                            let is_detached = seen.holder.as_ref().is_some_and(|it| it.info.is_detached());
                            detached_seen_at = is_detached.then(|| client.now());
                            seen.is_nested =
                                !seen.is_transient && deadlock.is_some_and(|is_endless| is_endless(&seen));
                            if role != Role::Internal && !seen.is_nested {
                                self.observe(&seen);
                            }
                            let own = queued.waiter.as_ref().filter(|(owner, _)| *owner == pursuit.owner());
                            refused(&seen, route.map(|route| &**route), own.map(|(_, waiter)| &**waiter))
                        }
                        Err(late @ AcquireError::GrantedTooLate { .. }) => {
                            error = Some(late);
                            Event::Late
                        }
                        Err(failure) => {
                            if failure.backend().is_some_and(|it| it.recovers_in().is_some()) {
                                // Its entry would refuse callers whose delay is shorter.
                                queued.step_out().await;
                            }
                            failed(error.insert(failure).backend())
                        }
                    }
                }
                Action::Leave => {
                    queued.step_out().await;
                    Event::Done
                }
                Action::Revise { is_arriving } => {
                    let Some(route) = route else { unreachable!("only permits have a limit") };
                    if is_arriving {
                        queued.step_out().await;
                    }
                    match self.in_attempt(Box::pin(route.revise(is_arriving)).as_mut()).await {
                        Ok(true) => Event::Done,
                        Ok(false) => Event::Hopeless,
                        Err(failure) => failed(error.insert(AcquireError::from(failure)).backend()),
                    }
                }
                Action::StepAside(until) => {
                    queued.step_out().await;
                    place = None;
                    client.0.watchdog.sleep_until(until).await;
                    Event::Done
                }
                Action::BackOff(until) => {
                    let cause = error.as_ref().and_then(AcquireError::backend);
                    back_off(client, name, cause, until).await;
                    Event::Done
                }
                Action::Grant { lag, waited_until } => {
                    let Some(lease) = lease else { unreachable!("the store has granted it") };
                    if let (Some(meters), Some(lag)) = (client.0.lanes.meters, lag) {
                        meters.watch_lag(lag);
                    }
                    if let Some(until) = waited_until {
                        client.0.waited.record(local, until);
                    }
                    if route.is_some_and(|route| route.is_emulated) {
                        // The store does not know that this grant ends the wait.
                        queued.step_out().await;
                    }
                    // The grant has removed the entry.
                    let _waiter = queued.waiter.take();
                    if let Some(place) = place.filter(|_| route.is_none()) {
                        place.hold(&lease.cell, &settings.holder, now);
                    }
                    return Ok(TryAcquire::Granted(lease));
                }
                Action::TimeOut => {
                    queued.leave().await;
                    if let (Some(at), Some(holder)) = (detached_seen_at, &mut seen.holder) {
                        for left in [&mut seen.remaining, &mut holder.remaining].into_iter().flatten() {
                            *left = left.saturating_sub(client.now().since(at));
                        }
                    }
                    return Ok(TryAcquire::Held(seen));
                }
                Action::GiveUp => {
                    let cause = match role {
                        _ if seen.rival.is_some() => {
                            "other clients kept taking the lock and its permits in turn"
                        }
                        Role::Permit => "other clients took every permit that became free",
                        _ => "other readers kept joining or leaving",
                    };
                    return Err(client.contended(name, cause).into());
                }
                Action::Fail => return Err(error.unwrap_or_else(|| unreachable!("a request has failed"))),
            };
        }
    }
}

/// Tells the tasks behind `places` how a request has ended. An error about the request itself says nothing about theirs.
fn report<'a>(
    places: impl Iterator<Item = &'a Place>,
    event: Event,
    error: Option<&AcquireError>,
    now: BootTime,
) {
    let failure = match event {
        Event::Granted | Event::Late | Event::Refused { .. } | Event::Hopeless => None,
        Event::Failed { setback, .. } if setback != Setback::Permanent => {
            error.and_then(AcquireError::backend)
        }
        _ => return,
    };
    places.for_each(|place| place.report(failure, now));
}

async fn subscribe(
    client: &LeaseClient,
    pursuit: &Pursuit<'_>,
    until: BootTime,
) -> Option<Result<Box<dyn Waiter>, BackendError>> {
    // Boxed, because every acquire would copy this large future, although few subscribe.
    Box::pin(client.by(until, pursuit.waiter())).await
}

fn refused(seen: &Contention, route: Option<&Route>, waiter: Option<&dyn Waiter>) -> Event {
    let terms = route.and_then(Route::terms);
    let by = match &seen.holder {
        _ if seen.is_nested => return Event::Hopeless,
        _ if terms.is_some_and(crate::Permits::is_oversized) => Blocker::Limit,
        _ if seen.is_transient && (route.is_some() || seen.rival.is_some()) => Blocker::Others,
        // A semaphore's entry may have joined under another limit, so its turn proves nothing.
        _ if terms.is_some() => Blocker::Holder,
        _ if seen.rival.is_some() => Blocker::Permits,
        None => Blocker::Queue,
        Some(_) => Blocker::Holder,
    };
    let subscription = match waiter {
        None => Subscription::None,
        Some(waiter) if waiter.is_first() => Subscription::First,
        Some(_) => Subscription::Waiting,
    };
    Event::Refused { by, subscription }
}

fn failed(error: Option<&BackendError>) -> Event {
    let since = error.map_or(BootTime::ZERO, BackendError::failing_since);
    Event::Failed { setback: error.map_or(Setback::Permanent, Setback::of), since }
}

async fn back_off(client: &LeaseClient, name: &LeaseName, cause: Option<&BackendError>, until: BootTime) {
    if let Some(cause) = cause.filter(|cause| cause.recovers_in().is_none()) {
        events::no_answer(client.profile().name, name, cause, until.since(client.now()));
    }
    client.0.watchdog.sleep_until(until).await;
}
