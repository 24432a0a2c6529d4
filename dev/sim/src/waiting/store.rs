//! The server: the product's memory backend on the store's clock, with notifications that cross the network.

use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Claim, Clock, Convert, Effect, ErrorKind, Grant,
    Inspection, LeaseAdmin, LeaseBackend, LeaseName, MemoryBackend, Mode, OwnerId, Page, ReleaseRequest,
    Released, Semaphore, WaitQueue, Wakeups, queue_ticket,
};

use super::bell::{Lock, SLICE};
use super::history::Seconds;
use crate::clock::{MachineClock, TrueTime};
use crate::cluster::Cluster;
use crate::counts::Counts;
use crate::net::Net;

/// How many calls before a violation are printed.
const CALLS_SHOWN: usize = 300;

/// How long the entry of a holder stays on etcd.
const LINGER: Duration = Duration::from_millis(50);

/// How the store keeps its queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queues {
    /// A refresh extends its entry, and a grant removes it.
    Plain,
    /// As on PostgreSQL: a refresh leaves a heartbeat, and a waiter whose entry runs low extends all entries.
    Heartbeats,
    /// As on PostgreSQL: a waiter [blocks on its predecessor](super::bell), and is not notified meanwhile.
    Bell,
    /// As on etcd between brief holds: an exclusive holder's entry stays until its release, or for [`LINGER`].
    Lingering,
}

impl Queues {
    pub(super) fn of(seed: u64) -> Self {
        [Queues::Plain, Queues::Bell, Queues::Heartbeats, Queues::Lingering][(seed % 4) as usize]
    }
}

/// The one store of a run. Clones share it.
#[derive(Clone)]
pub(super) struct Store(Arc<Mutex<Server>>);

pub(super) struct Server {
    pub(super) memory: MemoryBackend,
    pub(super) clock: Arc<MachineClock>,
    time: TrueTime,
    net: Net,
    /// The memory backend does not say whom it wakes, so this copy of its queues addresses the notifications.
    pub(super) entries: Vec<Entry>,
    pub(super) queues: Queues,
    pub(super) locks: Vec<Lock>,
    /// Owners that were released: an attempt of theirs that arrives late is refused (I7).
    released: HashSet<OwnerId>,
    /// The watched names, each with its process.
    watches: Vec<(LeaseName, Subscriber)>,
    calls: Option<Vec<(u64, String)>>,
}

/// Where the notifications of one process go.
#[derive(Clone)]
pub(super) struct Subscriber {
    pub(super) process: usize,
    pub(super) is_native: bool,
    pub(super) wakeups: Arc<Wakeups>,
}

pub(super) struct Entry {
    pub(super) claim: Claim,
    expires: BootTime,
    /// The expiry in its waiter's last heartbeat.
    heartbeat: BootTime,
    subscriber: Subscriber,
    /// The owner whose lock its waiter blocks on, or is about to.
    pub(super) blocks_on: Option<OwnerId>,
}

/// The result of a call to the memory backend.
pub(super) fn ready<T>(call: impl Future<Output = T>) -> T {
    call.now_or_never().expect("the memory backend never waits")
}

impl Store {
    pub(super) fn new(cluster: &Cluster, queues: Queues, logs_calls: bool) -> Self {
        Store(Arc::new(Mutex::new(Server {
            memory: MemoryBackend::new(Arc::clone(&cluster.store_clock).into_context()),
            clock: Arc::clone(&cluster.store_clock),
            time: cluster.time.clone(),
            net: cluster.net.clone(),
            entries: Vec::new(),
            queues,
            locks: Vec::new(),
            released: HashSet::new(),
            watches: Vec::new(),
            calls: logs_calls.then(Vec::new),
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Server> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Describes a name that is taken or has a waiter.
    pub(super) fn blocked_name(&self) -> Option<String> {
        let server = self.lock();
        let taken = ready(LeaseAdmin::list(&server.memory, "", &Page::first())).expect("the store is open");
        let waiting = server.entries.iter().find(|entry| server.clock.now() < entry.expires);
        let taken = taken.first().map(|taken| format!("{:?} is taken", taken.name));
        taken.or(waiting.map(|entry| format!("{:?} has a waiter", entry.claim.name)))
    }

    /// The last calls that arrived by `end`, if calls are logged.
    pub(super) fn calls_until(&self, end: u64) -> String {
        let server = self.lock();
        let calls = server.calls.as_deref().unwrap_or_default();
        let calls = &calls[..calls.partition_point(|(at, _)| *at <= end)];
        let shown = calls[calls.len().saturating_sub(CALLS_SHOWN)..].iter();
        shown.map(|(at, call)| format!("{} {call}\n", Seconds(*at))).collect()
    }
}

impl Server {
    pub(super) fn log(&mut self, call: fmt::Arguments<'_>) {
        if let Some(calls) = &mut self.calls {
            calls.push((self.time.get(), call.to_string()));
        }
    }

    pub(super) fn acquire(&mut self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        if self.released.contains(&request.owner) {
            // why: the owner was released, and nothing is granted to it any more.
            let message = "the owner of this attempt was released before it arrived";
            return Err(BackendError::new(ErrorKind::Unavailable, Effect::None, "sim", "acquire", message));
        }
        let was_free = self.is_free(&request.name);
        let attempt = ready(self.memory.acquire(request))?;
        match &attempt {
            Attempt::Granted(_) => {
                let first = self.entries.iter().find(|entry| entry.claim.name == request.name);
                if first.is_some_and(|first| first.expires <= self.clock.now()) {
                    Counts::add("expired queue entry passed");
                }
                let own = self.entries.iter_mut().find(|entry| entry.claim.owner == request.owner);
                let (was_queued, is_alone) =
                    (own.is_some(), request.mode == Mode::Exclusive && !request.is_joint);
                match own.filter(|_| self.queues == Queues::Lingering && is_alone) {
                    Some(own) => {
                        Counts::add("queue entry outlived its grant");
                        own.expires = own.expires.min(self.clock.now() + LINGER);
                    }
                    None => _ = self.forget(request.owner),
                }
                if let Some(lock) = self.locks.iter_mut().find(|lock| lock.claim.owner == request.owner) {
                    lock.held_until = Some(self.clock.now() + SLICE);
                }
                match request.mode {
                    Mode::Permits(_) if was_queued => {
                        self.unlock(request.owner);
                        self.notify_if_open(&request.name);
                    }
                    // After an expiry, nobody has woken the other readers.
                    Mode::Shared if was_queued && was_free && self.is_open_to_readers(&request.name) => {
                        Counts::add("reader woke the rest of its run");
                        self.notify_next(&request.name);
                    }
                    _ => {}
                }
            }
            Attempt::Held(seen) if seen.holder.is_none() && !matches!(request.mode, Mode::Permits(_)) => {
                Counts::add("free name refused for an earlier waiter")
            }
            Attempt::Held(_) => {}
        }
        Ok(attempt)
    }

    /// Ends the owner's grant, and removes its queue entry.
    pub(super) fn release(&mut self, claim: &Claim) -> Result<Released, BackendError> {
        self.released.insert(claim.owner);
        // The memory backend takes the time of a release from its request.
        let released = ready(self.memory.release(&ReleaseRequest::new(claim.clone(), self.clock.now())))?;
        ready(self.memory.leave(claim))?;
        if matches!(released, Released::Released) {
            self.notify_watchers(&claim.name);
            if let (Mode::Permits(_), Some(semaphore)) = (claim.mode, Semaphore::of(&claim.name)) {
                self.notify_if_open(&semaphore.queue());
            }
        }
        // A reader that leaves others behind lets nobody in.
        if self.forget(claim.owner) || (matches!(released, Released::Released) && self.is_free(&claim.name)) {
            self.notify_if_open(&claim.name);
        }
        self.unlock(claim.owner);
        Ok(released)
    }

    pub(super) fn join(
        &mut self,
        claim: &Claim,
        ttl: Duration,
        subscriber: Subscriber,
    ) -> Result<Duration, BackendError> {
        if let Some(blocked_for) = self.beat(claim, ttl)? {
            return Ok(blocked_for);
        }
        let expires = self.clock.now() + ttl;
        match self.entries.iter_mut().find(|entry| entry.claim.owner == claim.owner) {
            Some(entry) => entry.expires = expires,
            None => self.entries.push(Entry {
                claim: claim.clone(),
                expires,
                heartbeat: expires,
                subscriber,
                blocks_on: None,
            }),
        }
        ready(self.memory.join(claim, ttl))
    }

    /// Refreshes an entry by a heartbeat, and returns the holder's remaining time. None if the waiter has to write its entry.
    fn beat(&mut self, claim: &Claim, ttl: Duration) -> Result<Option<Duration>, BackendError> {
        if self.queues != Queues::Heartbeats || claim.mode != Mode::Exclusive {
            return Ok(None);
        }
        let (now, held_for) = (self.clock.now(), ready(self.memory.inspect(&claim.name))?.free_in);
        let mut queue: Vec<_> =
            self.entries.iter_mut().filter(|entry| entry.claim.name == claim.name).collect();
        let may_beat = held_for.is_some() && queue.first().is_some_and(|first| now < first.expires);
        let own = queue.iter_mut().find(|entry| entry.claim.owner == claim.owner && now < entry.expires);
        let Some(own) = own.filter(|_| may_beat) else { return Ok(None) };
        own.heartbeat = now + ttl;
        if own.expires.since(now) < ttl * 3 / 5 {
            for entry in queue.into_iter().filter(|entry| entry.heartbeat > entry.expires.max(now)) {
                if entry.claim.owner != claim.owner {
                    Counts::add("queue entry extended by another waiter");
                }
                entry.expires = entry.heartbeat;
                ready(self.memory.join(&entry.claim, entry.expires.since(now)))?;
            }
        }
        Ok(held_for)
    }

    pub(super) fn leave(&mut self, claim: &Claim) -> Result<(), BackendError> {
        ready(self.memory.leave(claim))?;
        if self.forget(claim.owner) {
            self.notify_if_open(&claim.name);
        }
        self.unlock(claim.owner);
        Ok(())
    }

    pub(super) fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let mut found = ready(self.memory.inspect(name))?;
        found.waiting = Some(self.live_entries(name).count() as u64);
        Ok(found)
    }

    /// Inspects `names`. The next release of each that is held notifies the `watcher`, if there is one.
    pub(super) fn inspect_many(
        &mut self,
        names: &[LeaseName],
        watcher: Option<Subscriber>,
    ) -> Result<Vec<Inspection>, BackendError> {
        let found: Vec<_> = names.iter().map(|name| self.inspect(name)).collect::<Result<_, _>>()?;
        if let Some(watcher) = watcher {
            let held = found.iter().filter(|found| found.holder().is_some());
            self.watches.extend(held.map(|held| (held.name.clone(), watcher.clone())));
        }
        Ok(found)
    }

    pub(super) fn convert(
        &mut self,
        from: &Claim,
        to: &AcquireRequest,
    ) -> Result<Option<Grant>, BackendError> {
        self.forget(from.owner);
        let grant = ready(self.memory.convert(from, to))?;
        self.notify_next(&to.name);
        self.unlock(from.owner);
        Ok(grant)
    }

    /// Whether the owner had an entry.
    fn forget(&mut self, owner: OwnerId) -> bool {
        self.entries.extract_if(.., |entry| entry.claim.owner == owner).count() > 0
    }

    pub(super) fn live_entries<'a>(&'a self, name: &'a LeaseName) -> impl Iterator<Item = &'a Entry> {
        self.entries.iter().filter(move |entry| entry.claim.name == *name && self.clock.now() < entry.expires)
    }

    fn is_free(&self, name: &LeaseName) -> bool {
        ready(self.memory.inspect(name)).is_ok_and(|found| found.free_in.is_none())
    }

    /// Whether readers hold the name, and the first waiter is one too.
    fn is_open_to_readers(&self, name: &LeaseName) -> bool {
        self.live_entries(name).next().is_some_and(|first| first.claim.mode == Mode::Shared)
            && ready(self.memory.inspect(name))
                .is_ok_and(|found| found.holder().is_some_and(|it| it.is_shared))
    }

    fn notify_if_open(&self, name: &LeaseName) {
        if self.is_free(name) || self.is_open_to_readers(name) {
            self.notify_next(name);
        }
    }

    /// Notifies the first waiter, or a whole run of readers.
    fn notify_next(&self, name: &LeaseName) {
        let run = self.live_entries(name).take_while(|it| it.claim.mode == Mode::Shared).count();
        let next = self.live_entries(name).take(run.max(1));
        next.filter(|entry| entry.blocks_on.is_none()).for_each(|entry| self.notify(entry));
    }

    pub(super) fn notify(&self, entry: &Entry) {
        let (Subscriber { process, wakeups, .. }, claim) = (entry.subscriber.clone(), entry.claim.clone());
        self.net
            .notify(process, move || wakeups.wake_ticket(claim.name.as_str(), &queue_ticket(&claim.owner)));
    }

    fn notify_watchers(&mut self, name: &LeaseName) {
        for (name, Subscriber { process, wakeups, .. }) in
            self.watches.extract_if(.., |(watched, _)| watched == name)
        {
            self.net.notify(process, move || wakeups.wake(&name));
        }
    }
}
