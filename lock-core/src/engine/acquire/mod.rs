//! The one way to acquire. [`step`] decides what to do next, [`Waiting`] does it, and [`attempt`] asks the store.
//!
//! The caller may drop the future at any await: the local queue's place, the waiter, the gate and the attempt each clean up
//! when they are dropped (I7).

mod attempt;
pub(crate) mod handover;
pub(crate) mod local_queue;
pub(crate) mod meter;
mod nesting;
pub(crate) mod outcome;
pub(crate) mod readers;
mod step;
pub(crate) mod token_marks;
pub(crate) mod waited;

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::poll_immediate;
use tracing::Instrument;

use crate::engine::events;
use crate::kit::readers::Group;
use crate::{
    AcquireError, BackendError, BootTime, Contention, Effect, ErrorKind, Lease, LeaseClient, LeaseName,
    Order, OwnerId, Settings, TryAcquire, Wait, Waiter,
};
use attempt::Pursuit;
use local_queue::Place;
use meter::Acquiring;
use readers::Gate;
use step::{Action, Blocker, Event, Subscription, WaitState};
pub(crate) use step::{FIRST_WAIT, Role};

/// How long a waiter stays for the removal of its queue entry.
const LEAVE_LIMIT: Duration = Duration::from_millis(250);

/// One wait of the user, which may consist of several acquires. They share a deadline, a backoff and an observer.
pub(crate) struct Waiting<'a> {
    pub(crate) client: &'a LeaseClient,
    state: WaitState,
    observer: Option<&'a mut (dyn FnMut(&Contention) + Send)>,
}

impl<'a> Waiting<'a> {
    /// `wait` is `None` for a try.
    pub(crate) fn new(client: &'a LeaseClient, settings: &Settings, wait: Option<Wait>) -> Self {
        // A try has no deadline, so it saves the readings of the clock.
        let now = wait.map_or(BootTime::ZERO, |_| client.now());
        let state = WaitState::new(now, wait, settings.outage_limit);
        Waiting { client, state, observer: None }
    }

    pub(crate) fn observed_by(self, observer: &'a mut (dyn FnMut(&Contention) + Send)) -> Self {
        Waiting { observer: Some(observer), ..self }
    }

    pub(crate) fn is_try(&self) -> bool {
        self.state.is_try()
    }

    pub(crate) fn left(&self) -> Wait {
        self.state.left(self.client.now())
    }

    /// Reports that a request between two acquires has succeeded.
    pub(crate) fn answered(&mut self) {
        self.state.answered(self.client.now());
    }

    /// As [`Waiting::answered`], after a wait for a notification.
    pub(crate) fn kept_waiting(&mut self) {
        self.state.kept_waiting(self.client.now());
    }

    /// Reports that a request between two acquires has failed. Backs off, and returns whether to retry.
    pub(crate) async fn retries(&mut self, name: &LeaseName, error: &BackendError) -> bool {
        self.state.end_acquire();
        let action = self.state.step(failed(Some(error)), self.client.now());
        let Action::BackOff(until) = action else { return false };
        back_off(self.client, name, Some(error), until).await;
        true
    }

    pub(crate) fn observe(&mut self, seen: &Contention) {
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
        match self.acquire(self.client, name, settings, role).await? {
            TryAcquire::Granted(lease) => Ok(lease),
            TryAcquire::Held(seen) => Err(self.timed_out(name, seen)),
        }
    }

    /// Acquires `name` through `client`, which is this wait's client or a wrapper of it. Returns the last refusal if the
    /// name is held until the deadline.
    pub(crate) async fn acquire(
        &mut self,
        client: &LeaseClient,
        name: &LeaseName,
        settings: &Settings,
        role: Role,
    ) -> Result<TryAcquire, AcquireError> {
        client.refuse(settings)?;
        let (span, is_try) = (events::acquire_span(client.profile().name, name), self.is_try());
        // A reader or a permit takes several acquires, and its lock counts them as one.
        let is_metered = role == Role::Lock && !client.0.is_shared;
        let meter = is_metered.then(|| Acquiring::new(client, name, !is_try)).flatten();
        let mut gate = Gate::default();
        let answer = pin!(self.run(client, name, settings, role, &mut gate)).instrument(span).await;
        Acquiring::end(meter, || match &answer {
            Ok(TryAcquire::Granted(_)) => "granted",
            Ok(TryAcquire::Held(_)) if is_try => "busy",
            Ok(TryAcquire::Held(_)) => "timeout",
            Err(_) => "error",
        });
        gate.open().await;
        answer
    }

    /// Lets the releases of this client's dropped guards of `name` reach the store first, if the caller cannot wait for them.
    pub(crate) async fn follow_releases(&mut self, name: &LeaseName) -> Result<(), BackendError> {
        let pending = &self.client.0.pending;
        if pending.cleanups() == 0 || !self.state.is_immediate() {
            return Ok(());
        }
        // why: this acquire has sent nothing.
        let ended = self.client.bounded("acquire", Effect::None, pending.releases.ended(name).map(Ok));
        Box::pin(ended).await.map_err(|error| error.with_name(name))
    }

    /// One attempt on an internal lease or a permit.
    pub(crate) async fn try_internal(
        client: &LeaseClient,
        name: &LeaseName,
        settings: &Settings,
    ) -> Result<TryAcquire, AcquireError> {
        Waiting::new(client, settings, None).acquire(client, name, settings, Role::Internal).await
    }

    /// Carries out the state machine's actions.
    async fn run(
        &mut self,
        client: &LeaseClient,
        name: &LeaseName,
        settings: &Settings,
        role: Role,
        gate: &mut Gate,
    ) -> Result<TryAcquire, AcquireError> {
        // Readers and permits do this once for all their steps.
        if role == Role::Lock && !client.0.is_shared {
            if let Some(seen) = self.nested_conflict(name, false).await {
                return Ok(TryAcquire::Held(seen));
            }
            self.follow_releases(name).await?;
        }
        // Dropped in reverse, so that the next task starts after this one has left the store.
        let mut place: Option<Place> = None;
        let mut pursuit = Pursuit::new(client, name, settings);
        let mut waiter: Option<(OwnerId, Box<dyn Waiter>)> = None;
        let (mut seen, mut lease, mut error) = (Contention::default(), None, None);
        let mut event = Event::Start(role);
        loop {
            let now = if self.is_try() { BootTime::ZERO } else { client.now() };
            event = match self.state.step(event, now) {
                Action::Enter(until) => {
                    place = self.enter(client, name, role, until).await;
                    match place {
                        Some(_) => at_head(client, name),
                        None => {
                            seen = client.0.queues.contention(name, client.now()).unwrap_or_default();
                            Event::Done
                        }
                    }
                }
                Action::Yield(until) => {
                    client.0.watchdog.sleep_until(until).await;
                    Event::Done
                }
                Action::Subscribe(until) => match subscribe(client, &pursuit, gate, until).await {
                    Some(Ok(new)) => {
                        // Until a refusal says more.
                        seen = Contention::new(None, Some(FIRST_WAIT));
                        let is_blocked = new.is_blocked();
                        waiter = Some((pursuit.owner(), new));
                        Event::Subscribed { is_blocked }
                    }
                    Some(Err(failure)) => failed(error.insert(AcquireError::from(failure)).backend()),
                    None => {
                        // The store may still be removing this owner's entry, and refuse the owner until then.
                        pursuit = Pursuit::new(client, name, settings);
                        Event::Done
                    }
                },
                Action::Wait(until) => {
                    let Some((_, waiter)) = &mut waiter else {
                        unreachable!("a wait follows a subscription")
                    };
                    let woken = gate.beside(pin!(client.by(until, waiter.wait(&seen)))).await;
                    woken.map_or(Event::Done, |()| Event::Woken { lag: waiter.lag() })
                }
                Action::Attempt => match attempt(&mut pursuit, gate).await {
                    Ok(TryAcquire::Granted(granted)) => {
                        lease = Some(granted);
                        Event::Granted
                    }
                    Ok(TryAcquire::Held(refusal)) => {
                        seen = refusal;
                        if role != Role::Internal {
                            self.observe(&seen);
                        }
                        // An entry belongs to one owner, and the owner changes after an unknown outcome.
                        let own = waiter.as_ref().filter(|(owner, _)| *owner == pursuit.owner());
                        refused(&seen, own.map(|(_, waiter)| &**waiter))
                    }
                    Err(failure) => failed(error.insert(failure).backend()),
                },
                Action::BlockReaders => {
                    gate.close(client, name, settings);
                    Event::Done
                }
                Action::Leave => {
                    gate.beside(pin!(leave(client, waiter.take()))).await;
                    Event::Done
                }
                Action::BackOff(until) => {
                    let cause = error.as_ref().and_then(AcquireError::backend);
                    gate.beside(pin!(back_off(client, name, cause, until))).await;
                    Event::Done
                }
                Action::Grant { lag, waited_until } => {
                    let Some(lease) = lease else { unreachable!("the store has granted it") };
                    if let (Some(meters), Some(lag)) = (client.0.lanes.meters, lag) {
                        meters.watch_lag(lag);
                    }
                    if let Some(until) = waited_until {
                        client.0.waited.record(name, until);
                    }
                    if role == Role::Reader {
                        // Joining a group leaves the entry, which later readers would take for a writer's.
                        leave(client, waiter).await;
                    }
                    if let Some(place) = place {
                        place.hold(&lease.cell, &settings.holder);
                    }
                    return Ok(TryAcquire::Granted(lease));
                }
                Action::TimeOut => {
                    leave(client, waiter).await;
                    return Ok(TryAcquire::Held(seen));
                }
                Action::Fail => return Err(error.unwrap_or_else(|| unreachable!("a request has failed"))),
            };
        }
    }

    /// Waits for the head of the local queue. The observer sees the client's own lease, as the store would report it.
    async fn enter(
        &mut self,
        client: &LeaseClient,
        name: &LeaseName,
        role: Role,
        until: BootTime,
    ) -> Option<Place> {
        let mut entering = pin!(client.0.queues.enter(name));
        if let Some(place) = poll_immediate(&mut entering).await {
            return Some(place);
        }
        if let Some(seen) = client.0.queues.contention(name, client.now()).filter(|_| role != Role::Internal)
        {
            self.observe(&seen);
        }
        client.by(until, entering).await
    }
}

async fn attempt(pursuit: &mut Pursuit<'_>, gate: &mut Gate) -> Result<TryAcquire, AcquireError> {
    gate.beside(pin!(pursuit.attempt())).await
}

async fn subscribe(
    client: &LeaseClient,
    pursuit: &Pursuit<'_>,
    gate: &mut Gate,
    until: BootTime,
) -> Option<Result<Box<dyn Waiter>, BackendError>> {
    // Boxed, because every acquire would copy this large future, although few subscribe.
    gate.beside(Box::pin(client.by(until, pursuit.waiter())).as_mut()).await
}

fn at_head(client: &LeaseClient, name: &LeaseName) -> Event {
    let now = client.now();
    Event::AtHead {
        pause: client.0.handover.as_ref().and_then(|handover| handover.owed(name, now)),
        has_just_waited: client.profile().order == Order::Fifo && client.0.waited.take(name, now),
    }
}

fn refused(seen: &Contention, waiter: Option<&dyn Waiter>) -> Event {
    let by = match &seen.holder {
        None => Blocker::Queue,
        holder if Group::of(holder.as_ref()).is_some() => Blocker::Readers,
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
    let is_outage = error.is_some_and(BackendError::is_outage);
    match error.map(BackendError::kind) {
        Some(ErrorKind::PermissionDenied) if !is_outage => Event::Denied { since },
        _ => Event::Failed { is_outage, since },
    }
}

async fn leave(client: &LeaseClient, waiter: Option<(OwnerId, Box<dyn Waiter>)>) {
    if let Some((_, mut waiter)) = waiter {
        client.by(client.now() + LEAVE_LIMIT, waiter.leave()).await;
    }
}

async fn back_off(client: &LeaseClient, name: &LeaseName, cause: Option<&BackendError>, until: BootTime) {
    if let Some(cause) = cause {
        events::no_answer(client.profile().name, name, cause, until.since(client.now()));
    }
    client.0.watchdog.sleep_until(until).await;
}
