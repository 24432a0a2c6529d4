//! Acquiring leases: what a program asks of one store.
//!
//! A try is one attempt ([`Pursuit`] has its story). A waiting acquire goes on from there:
//!
//! 1. It joins this client's queue for the name ([`crate::queue`]). The head of that queue contends in the store.
//! 2. It tries. Refused, it subscribes to the end of the holder's grant, and tries once more before it waits (I9).
//!    After a recent wait for the same name, it subscribes first ([`super::waited`]).
//! 3. Woken, it tries again, until it is granted or the wait is over.
//!
//! # What can go wrong, and where it is handled
//! * The store does not answer: the same owner asks again, after pauses that grow with the outage.
//! * One client takes a name back again and again: it yields first to others ([`crate::handover`]).
//! * The caller drops the future at any await: each part cleans up after itself, [`Pursuit`] in the store.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::poll_immediate;
use tracing::Instrument;

use crate::metrics::Meters;
use crate::pursuit::Pursuit;
use crate::rng::Jitter;
use crate::{
    AcquireError, BackendError, BootTime, Contention, Lease, LeaseClient, LeaseName, Order, OwnerId,
    Settings, TryAcquire, Wait, Waiter, events,
};

/// Pauses between tries while the store does not answer. They grow with the outage, so that many waiting clients
/// do not meet a store that comes back with a storm, and end at a few seconds, so that nobody waits long after it.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(25);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);
const OUTAGE_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A pause is at most this part of the outage so far.
const OUTAGE_PAUSE_DIVISOR: u32 = 8;
/// How long a client that has joined a queue behind others waits for its turn before it asks who holds the name.
const FIRST_WAIT: Duration = Duration::from_millis(500);
/// How long a wait that timed out stays for the removal of its queue entry.
const LEAVE_LIMIT: Duration = Duration::from_millis(250);
/// How often a free name refuses the first waiter before it rejoins. A race explains one refusal, but hardly several.
const REFUSED_TURNS_MAX: u32 = 3;

impl LeaseClient {
    /// Tries once to acquire the name, without waiting. Takes at most the operation timeout.
    ///
    /// A held name also returns `Ok`, so match on the result. [`Lock::try_acquire`](crate::Lock::try_acquire)
    /// returns an error instead.
    ///
    /// # Errors
    /// [`AcquireError`]. If the store granted the name despite the error, the grant is released within the
    /// operation timeout.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no grant (I7, `cancel/dropped_at_every_poll_leaves_nothing`).
    pub async fn try_acquire(
        &self,
        name: &LeaseName,
        settings: &Settings,
    ) -> Result<TryAcquire, AcquireError> {
        self.refuse(settings)?;
        let span = events::acquire_span(self.profile().name, name);
        let counted = Acquiring::new(self, name, false);
        let answer = async { Pursuit::new(self, name, settings).attempt().await }.instrument(span).await;
        Acquiring::end(counted, || match &answer {
            Ok(TryAcquire::Granted(_)) => "granted",
            Ok(TryAcquire::Held(_)) => "busy",
            Err(_) => "error",
        });
        answer
    }

    /// Waits until the name is granted or the wait times out.
    ///
    /// ```
    /// use std::time::Duration;
    /// use leasehold_core::{LeaseClient, MemoryBackend, Settings, Wait, Watchdog};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let watchdog = Watchdog::start()?;
    /// let client = LeaseClient::new(MemoryBackend::new(watchdog.context()), &watchdog);
    /// let name = "deploy".parse()?;
    /// let lease = client.acquire(&name, &Settings::new(), Wait::AtMost(Duration::from_secs(60))).await?;
    /// let answer = lease.run(async { 6 * 7 }).await?; // stopped if the lease is lost
    /// lease.release().await?;
    /// # assert_eq!(answer, 42);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Order
    /// Tasks of one client that wait for one name are served first come, first served. Only the first contends in the
    /// store, and the next starts when that task's lease ends. Between processes, the store's
    /// [`Order`](crate::Profile::order) decides.
    ///
    /// Where clients may wait [outside the store's queue](crate::Profile::has_unqueued_waiters), a client that
    /// reacquires a name at once first pauses for 2% of the time that it held the name, and 100 ms at most (on a store
    /// that is polled: 10%, and 250 ms).
    ///
    /// # Outages
    /// If the store does not respond or [refuses connections](BackendError::is_outage), the client retries until the
    /// wait times out or the outage has lasted for [`Settings::outage_limit`]. The backoff grows to 5 s. An error that a
    /// retry cannot fix (a missing permission for the name, an invalid setting, a corrupt record) ends the wait at once.
    ///
    /// # Errors
    /// [`AcquireError`]. A wait that times out returns [`AcquireError::TimedOut`] if the name is held, and
    /// the store's error during an outage.
    ///
    /// # Cancel safety
    /// As [`LeaseClient::try_acquire`]. The caller loses its position in the queue.
    pub async fn acquire(
        &self,
        name: &LeaseName,
        settings: &Settings,
        wait: Wait,
    ) -> Result<Lease, AcquireError> {
        self.acquire_exclusive(name, settings, wait, |_| {}).await
    }

    /// As [`LeaseClient::acquire`], and calls `observe` after every refusal, for example to show the user who
    /// holds the name. A client that has just waited for the same name queues at once, and asks only after 0.5 s.
    ///
    /// # Errors
    /// As [`LeaseClient::acquire`].
    pub async fn acquire_observed(
        &self,
        name: &LeaseName,
        settings: &Settings,
        wait: Wait,
        observe: impl FnMut(&Contention) + Send,
    ) -> Result<Lease, AcquireError> {
        self.acquire_exclusive(name, settings, wait, observe).await
    }

    /// Waits for `name` without stopping readers from joining: for readers themselves, and for internal leases.
    pub(crate) async fn acquire_ungated(
        &self,
        name: &LeaseName,
        settings: &Settings,
        wait: Wait,
        observe: impl FnMut(&Contention) + Send,
    ) -> Result<Lease, AcquireError> {
        let span = events::acquire_span(self.profile().name, name);
        let counted = Acquiring::new(self, name, true);
        let answer = self.pursue(name, settings, wait, observe).instrument(span).await;
        Acquiring::end(counted, || match &answer {
            Ok(_) => "granted",
            Err(AcquireError::TimedOut { .. }) => "timeout",
            Err(_) => "error",
        });
        answer
    }

    /// Makes the next acquire of `name` start with an attempt.
    pub(crate) fn forget_wait(&self, name: &LeaseName) {
        self.0.waited.take(name, self.now());
    }

    async fn pursue(
        &self,
        name: &LeaseName,
        settings: &Settings,
        wait: Wait,
        mut observe: impl FnMut(&Contention) + Send,
    ) -> Result<Lease, AcquireError> {
        self.refuse(settings)?;
        let started = self.now();
        let until = match wait {
            Wait::Forever => BootTime::MAX,
            Wait::AtMost(_) if mutant!(WaitNeverTimesOut) => BootTime::MAX,
            Wait::AtMost(d) => started + d,
        };
        let timed_out = |seen: Contention| AcquireError::TimedOut {
            name: name.clone(),
            waited: self.now().since(started),
            seen: Box::new(seen),
        };
        let mut entering = pin!(self.0.queues.enter(name));
        let place = match poll_immediate(&mut entering).await {
            Some(place) => place,
            None => {
                let own_lease = || self.0.queues.contention(name, self.now());
                own_lease().iter().for_each(&mut observe);
                self.by(until, entering).await.ok_or_else(|| timed_out(own_lease().unwrap_or_default()))?
            }
        };
        if let Some(pause) = self.0.handover.as_ref().and_then(|handover| handover.owed(name, self.now())) {
            let at = (self.now() + pause).min(until);
            self.0.watchdog.sleep_until(at).await;
        }
        let mut pursuit = Pursuit::new(self, name, settings);
        let mut waiter: Option<(OwnerId, Box<dyn Waiter>)> = None;
        let mut answered = self.now();
        if self.profile().order == Order::Fifo && answered < until && self.0.waited.take(name, answered) {
            // If this fails, the attempt reports why.
            let made = self.by(until, pursuit.waiter()).await.and_then(Result::ok);
            waiter = made.map(|made| (pursuit.owner(), made));
        }
        let (mut was_refused, mut last_lag) = (false, None);
        if let Some((_, waiter)) = waiter.as_mut().filter(|(_, waiter)| waiter.is_blocked())
            && self.now() + FIRST_WAIT < until
        {
            self.by(self.now() + FIRST_WAIT, waiter.wait(&Contention::new(None, Some(FIRST_WAIT)))).await;
            let now = self.now();
            (was_refused, last_lag) = (true, waiter.lag().or(Some(now.since(answered))));
            answered = now;
        }
        let mut pause = RETRY_PAUSE_MIN;
        let (mut jitter, mut refused_turns) = (Jitter::seeded(), 0);
        let seen = loop {
            let lag = last_lag.take();
            let error = match pursuit.attempt().await {
                Ok(TryAcquire::Granted(lease)) => {
                    if let (Some(meters), Some(lag)) = (self.0.lanes.meters, lag) {
                        meters.watch_lag(lag);
                    }
                    if was_refused {
                        self.0.waited.record(name, answered);
                    }
                    place.hold(&lease.cell, &settings.holder);
                    return Ok(lease);
                }
                Ok(TryAcquire::Held(seen)) => {
                    answered = self.now();
                    (was_refused, pause) = (true, RETRY_PAUSE_MIN);
                    observe(&seen);
                    if answered >= until {
                        break seen;
                    }
                    let was_first = waiter.as_ref().is_some_and(|(_, waiter)| waiter.is_first());
                    refused_turns = if was_first && seen.holder.is_none() { refused_turns + 1 } else { 0 };
                    if let Some((_, mut stuck)) = waiter.take_if(|_| refused_turns >= REFUSED_TURNS_MAX) {
                        self.by(self.now() + LEAVE_LIMIT, stuck.leave()).await;
                        continue;
                    }
                    // A place in a line is its owner's.
                    match waiter.as_mut().filter(|(owner, _)| *owner == pursuit.owner()) {
                        // Subscribed now: look once more before waiting (I9).
                        None => match pursuit.waiter().await {
                            Ok(made) => {
                                waiter = Some((pursuit.owner(), made));
                                continue;
                            }
                            Err(e) => e.into(),
                        },
                        Some((_, waiter)) => match self.by(until, waiter.wait(&seen)).await {
                            Some(()) => {
                                let now = self.now();
                                last_lag = waiter.lag().or(Some(now.since(answered)));
                                // Nobody has asked meanwhile: an outage begins with the first question after it.
                                answered = now;
                                continue;
                            }
                            None => break seen,
                        },
                    }
                }
                Err(e) => e,
            };
            let now = self.now();
            let silence = now.since(answered);
            let again = error.backend().is_some_and(BackendError::is_outage)
                && now < until
                && settings.outage_limit.is_none_or(|limit| silence < limit)
                && !mutant!(OutageEndsTheWait);
            if !again {
                return Err(error);
            }
            let at = (now + jitter.shorten(pause, 50)).min(until);
            if let Some(error) = error.backend() {
                events::no_answer(self.profile().name, name, error, at.since(now));
            }
            self.0.watchdog.sleep_until(at).await;
            let longest = (silence / OUTAGE_PAUSE_DIVISOR).clamp(RETRY_PAUSE_MAX, OUTAGE_PAUSE_MAX);
            pause = (pause * 2).min(longest);
        };
        let error = timed_out(seen);
        if let Some((_, waiter)) = &mut waiter {
            self.by(self.now() + LEAVE_LIMIT, waiter.leave()).await;
        }
        Err(error)
    }
}

/// An acquire under way, for whoever wants figures. Dropped before its end, it was cancelled.
struct Acquiring<'a> {
    client: &'a LeaseClient,
    name: &'a LeaseName,
    meters: &'static Meters,
    started: BootTime,
    waits: bool,
    outcome: &'static str,
}

impl<'a> Acquiring<'a> {
    /// None where nothing is measured.
    #[inline]
    fn new(client: &'a LeaseClient, name: &'a LeaseName, waits: bool) -> Option<Self> {
        let meters = client.0.lanes.meters?;
        if waits {
            meters.waiters(1);
        }
        Some(Acquiring { client, name, meters, started: client.now(), waits, outcome: "cancelled" })
    }

    #[inline]
    fn end(acquiring: Option<Self>, outcome: impl FnOnce() -> &'static str) {
        if let Some(acquiring) = &mut { acquiring } {
            acquiring.outcome = outcome();
        }
    }
}

impl Drop for Acquiring<'_> {
    fn drop(&mut self) {
        if self.waits {
            self.meters.waiters(-1);
        }
        self.meters.acquired(self.name, self.outcome, self.client.now().since(self.started));
    }
}
