//! Waiting: read the name after each wake-up or pause, and return when an attempt can succeed.

use std::sync::Arc;
use std::time::Duration;

use leasehold_backend_common::room;
use leasehold_core::{
    AcquireRequest, BackendError, BootTime, Claim, Contention, LeaseName, Mode, QueueEntry, WaitQueue,
    Waiter, async_trait,
};

use crate::call::Client;
use crate::format::{Data, Lease};
use crate::pool::Lane;
use crate::watch::Subscription;

const PAUSE_MIN: Duration = Duration::from_millis(2);
/// How often a client reads although it has a watch, which can fail silently.
const PAUSE_WITH_WATCH: Duration = Duration::from_secs(1);
/// The first waiter's pause if each read takes a login.
const PAUSE_WHEN_CROWDED: Duration = Duration::from_millis(250);
/// A waiter's pause grows with its position, up to this factor.
const POSITIONS_MAX: usize = 5;
/// The same if each read takes a login. The longest pause is then 4 s, unless reads are slow.
const POSITIONS_MAX_WHEN_CROWDED: usize = 16;
/// A client's waiting readers wake each other, so together they poll only as often as this many.
const POLLING_READERS_MAX: usize = 4;
const CHECK_ROOM_EVERY: Duration = Duration::from_secs(10);

/// Decides when to read some records again.
#[derive(Debug)]
pub(crate) struct Poller {
    pub(crate) client: Arc<Client>,
    names: Vec<LeaseName>,
    subscription: Subscription,
    /// Pauses are short after this, because a name that has just changed hands often does so again.
    changed_at: BootTime,
    /// Outlasts a cancelled wait, so that no wake-up is lost.
    is_due: bool,
    /// When the last read began, and how long it took.
    read_at: BootTime,
    took: Duration,
    check_room_at: BootTime,
}

impl Poller {
    pub(crate) fn new(client: &Arc<Client>, names: &[LeaseName]) -> Self {
        let keys: Vec<_> = names.iter().map(Lease::key).collect();
        let (subscription, changed_at) = (client.watch.subscribe(&keys), client.context.now());
        names.iter().for_each(|name| client.sightings.lock().begin_wait(name));
        Poller {
            client: Arc::clone(client),
            names: names.to_vec(),
            subscription,
            changed_at,
            is_due: false,
            read_at: changed_at,
            took: Duration::ZERO,
            check_room_at: changed_at + CHECK_ROOM_EVERY,
        }
    }

    /// Completes when a read is due, and at once until [`Poller::done`] is called. `factor` stretches the pause.
    pub(crate) async fn due(&mut self, factor: usize, trusts_watch: bool) {
        if self.is_due {
            self.read_at = self.client.context.now();
            return;
        }
        let Client { context, options, .. } = &*self.client;
        if context.now() >= self.check_room_at {
            self.check_room_at = context.now() + CHECK_ROOM_EVERY;
            self.client.check_room().await;
        }
        let unchanged_for = context.now().since(self.changed_at);
        let (least, stretched) = match self.client.leave_room() {
            // Not while the queue moves: the name would stay free for that long after each release.
            true => (PAUSE_WHEN_CROWDED, room::pause_after(self.took).min(unchanged_for)),
            false => (PAUSE_MIN, Duration::ZERO),
        };
        let pause = match trusts_watch && self.subscription.is_live() {
            true => options.poll_interval.max(PAUSE_WITH_WATCH),
            false => {
                // Without a queue, a waiter has to poll within the tenth of its hold for which a holder yields.
                let part = unchanged_for / if options.has_queue { 4 } else { 10 };
                let pause = part.min(options.poll_interval).max(least);
                let jitter = 1.0 - fastrand::f64() / 4.0;
                pause.mul_f64(factor as f64 * jitter).max(stretched.mul_f64(jitter))
            }
        };
        context.timeout(pause, self.subscription.wakeup.woken()).await;
        self.is_due = true;
        self.read_at = context.now();
    }

    pub(crate) fn failed(&self, error: &BackendError) {
        self.client.pool.pace(Lane::Calls).failed(error);
    }

    pub(crate) fn done(&mut self, has_changed: bool) {
        self.is_due = false;
        self.took = self.client.pool.pace(Lane::Calls).poll_took(self.read_at).unwrap_or_default();
        if has_changed {
            self.changed_at = self.client.context.now();
        }
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.names.iter().for_each(|name| self.client.sightings.lock().end_wait(name));
    }
}

/// One waiter's view of its name.
#[derive(Debug)]
struct Turn {
    poller: Poller,
    claim: Claim,
    /// The number of waiters ahead that conflict with it.
    ahead: usize,
    /// No holder excludes it.
    is_free: bool,
    /// The fingerprint of the last holder that ended a wait.
    reported: Option<String>,
}

impl Turn {
    /// Whether it is a writer on a store without a queue, and so has to [mark](crate::mark) a name that readers hold.
    fn marks(&self) -> bool {
        !self.poller.client.options.has_queue && self.claim.mode == Mode::Exclusive
    }

    /// Completes when this waiter is first and the name is free or has a new holder, or when it has to mark the name.
    async fn come(&mut self, seen: &Contention) {
        let refused_by = seen.holder.as_ref().map(|holder| &holder.fingerprint);
        loop {
            let is_crowded = self.poller.client.must_leave_room();
            let most = if is_crowded { POSITIONS_MAX_WHEN_CROWDED } else { POSITIONS_MAX };
            let name = &self.claim.name;
            let beside = match self.claim.mode {
                Mode::Shared => {
                    self.poller.client.sightings.lock().waiters(name).div_ceil(POLLING_READERS_MAX)
                }
                _ => 1,
            };
            // Only the lease is watched, so a waiter polls while others in the queue block a free name.
            self.poller.due((self.ahead + 1).min(most) * beside, !self.is_free).await;
            let read = self.poller.client.call("waiter", Some(name)).polling().glance_at_state(name).await;
            let Ok(state) = read.inspect_err(|error| self.poller.failed(error)) else {
                // The next attempt reports the error.
                return self.poller.done(false);
            };
            let (ahead, live) = (state.ahead_of(&self.claim).count(), state.lease.live());
            self.poller.done(ahead < self.ahead);
            (self.ahead, self.is_free) = (ahead, !state.is_taken_against(&self.claim));
            let holder = live.filter(|_| state.lease.readers.group.is_none()).and_then(|record| record.owner);
            let holder = holder.map(|owner| owner.fingerprint());
            let is_new = holder.is_some() && holder.as_ref() != refused_by && holder != self.reported;
            if ahead == 0 && (self.is_free || is_new || (self.marks() && state.lease.is_open_to_readers())) {
                self.reported = holder;
                return;
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct RecordWaiter {
    turn: Turn,
    request: AcquireRequest,
    /// In the queue, or the writer's mark.
    entry: Option<QueueEntry>,
}

impl RecordWaiter {
    pub(crate) async fn new(client: &Arc<Client>, request: &AcquireRequest) -> Self {
        let poller = Poller::new(client, std::slice::from_ref(&request.name));
        let turn = Turn { poller, claim: request.claim(), ahead: 0, is_free: false, reported: None };
        let mut waiter = RecordWaiter { turn, request: request.clone(), entry: None };
        if client.options.has_queue {
            waiter.join().await;
        }
        waiter
    }

    async fn join(&mut self) {
        let client = &self.turn.poller.client;
        let queue: Arc<dyn WaitQueue> = Arc::<Client>::clone(client);
        self.entry = Some(client.entries.join(queue, &self.request, &client.context).await);
    }

    fn queued(&self) -> Option<&QueueEntry> {
        self.entry.as_ref().filter(|_| !self.turn.marks())
    }
}

#[async_trait]
impl Waiter for RecordWaiter {
    async fn wait(&mut self, seen: &Contention) {
        let context = self.turn.poller.client.context.clone();
        if self.entry.is_none() && self.turn.marks() && seen.holder.as_ref().is_some_and(|it| it.is_shared) {
            self.join().await;
        }
        let turn = self.turn.come(seen);
        if let Some(entry) = &mut self.entry {
            entry.wait(seen, turn).await;
        } else {
            context.timeout(seen.remaining.unwrap_or(PAUSE_WITH_WATCH).max(PAUSE_MIN), turn).await;
        }
    }

    fn is_blocked(&self) -> bool {
        self.queued().is_some_and(QueueEntry::is_blocked)
    }

    fn is_first(&self) -> bool {
        self.queued().is_some_and(QueueEntry::is_first)
    }

    async fn leave(&mut self) {
        if let Some(entry) = &mut self.entry {
            entry.leave().await;
        }
    }
}
