//! The server: the product's memory backend on the store's clock, with notifications that cross the network.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, BootTime, Claim, Clock, Effect, ErrorKind, Fenced, FencedStore,
    LeaseAdmin, LeaseBackend, LeaseName, MemoryBackend, OwnerId, Page, ReleaseRequest, Released, Token,
    WaitQueue, Wakeups, queue_ticket,
};

use super::history::Seconds;
use crate::clock::{MachineClock, TrueTime};
use crate::cluster::Cluster;
use crate::counts::Counts;
use crate::net::Net;

/// How many calls before a violation are printed.
const CALLS_SHOWN: usize = 300;
/// Follows the name in a reader's slot.
const SLOT: &str = "#reader-";

/// The one store of a run. Clones share it.
#[derive(Clone)]
pub(super) struct Store(Arc<Mutex<Server>>);

pub(super) struct Server {
    pub(super) memory: MemoryBackend,
    clock: Arc<MachineClock>,
    time: TrueTime,
    net: Net,
    /// The memory backend does not say whom it wakes, so this copy of its queues addresses the notifications.
    entries: Vec<Entry>,
    /// Owners that were released: an attempt of theirs that arrives late is refused (I7).
    released: HashSet<OwnerId>,
    /// When each group of readers was closed.
    closed_groups: Vec<(u64, Token)>,
    /// The slots that are taken, by owner: their name without the index, and the group that began beside them.
    slots: HashMap<OwnerId, (String, Option<Token>)>,
    /// Groups that a slow reader's slot has outlasted, and the time from then until they expire.
    empty_groups: Vec<(Token, RangeInclusive<u64>)>,
    calls: Option<Vec<(u64, String)>>,
}

/// Where the notifications of one process go.
#[derive(Clone)]
pub(super) struct Subscriber {
    pub(super) process: usize,
    pub(super) wakeups: Arc<Wakeups>,
}

struct Entry {
    claim: Claim,
    expires: BootTime,
    subscriber: Subscriber,
}

/// The result of a call to the memory backend.
pub(super) fn ready<T>(call: impl Future<Output = T>) -> T {
    call.now_or_never().expect("the memory backend never waits")
}

impl Store {
    pub(super) fn new(cluster: &Cluster, logs_calls: bool) -> Self {
        Store(Arc::new(Mutex::new(Server {
            memory: MemoryBackend::new(Arc::clone(&cluster.store_clock).into_context()),
            clock: Arc::clone(&cluster.store_clock),
            time: cluster.time.clone(),
            net: cluster.net.clone(),
            entries: Vec::new(),
            released: HashSet::new(),
            closed_groups: Vec::new(),
            slots: HashMap::new(),
            empty_groups: Vec::new(),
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

    /// When each group of readers was closed, with its token.
    pub(super) fn closed_groups(&self) -> Vec<(u64, Token)> {
        self.lock().closed_groups.clone()
    }

    /// Whether a group without readers, which was never released, had a name at `at` or up to `slack` before.
    pub(super) fn had_empty_group(&self, at: u64, slack: u64) -> bool {
        self.lock().empty_groups.iter().any(|(_, time)| (*time.start()..=time.end() + slack).contains(&at))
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
        let attempt = ready(self.memory.acquire(request))?;
        match &attempt {
            Attempt::Granted(grant) => {
                let first = self.entries.iter().find(|entry| entry.claim.name == request.name);
                if first.is_some_and(|first| first.expires <= self.clock.now()) {
                    Counts::add("expired queue entry passed");
                }
                self.forget(request.owner);
                self.note_grant(request, grant.token);
            }
            Attempt::Held(seen) if seen.holder.is_none() => {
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
            self.note_empty_group(claim)?;
        }
        if self.forget(claim.owner) || matches!(released, Released::Released) {
            self.notify_first(&claim.name);
        }
        Ok(released)
    }

    pub(super) fn join(
        &mut self,
        claim: &Claim,
        ttl: Duration,
        subscriber: Subscriber,
    ) -> Result<Duration, BackendError> {
        let expires = self.clock.now() + ttl;
        match self.entries.iter_mut().find(|entry| entry.claim.owner == claim.owner) {
            Some(entry) => entry.expires = expires,
            None => self.entries.push(Entry { claim: claim.clone(), expires, subscriber }),
        }
        ready(self.memory.join(claim, ttl))
    }

    pub(super) fn leave(&mut self, claim: &Claim) -> Result<(), BackendError> {
        ready(self.memory.leave(claim))?;
        if self.forget(claim.owner) {
            self.notify_first(&claim.name);
        }
        Ok(())
    }

    pub(super) fn put(
        &mut self,
        name: &LeaseName,
        key: &str,
        value: &[u8],
        token: Token,
    ) -> Result<Fenced, BackendError> {
        let answer = ready(self.memory.put(name, key, value, token))?;
        if answer == Fenced::Accepted && name.as_str().contains("readers-closed") {
            self.closed_groups.push((self.time.get(), token));
        }
        Ok(answer)
    }

    /// Notes a slot, or the slots beside which a group begins if its first reader's is not the only one.
    fn note_grant(&mut self, request: &AcquireRequest, token: Token) {
        let name = request.name.as_str();
        if let Some((name, _)) = name.split_once(SLOT) {
            self.slots.insert(request.owner, (name.to_owned(), None));
        } else if request.is_joint && self.slots.values().filter(|(of, _)| of == name).count() > 1 {
            self.slots.values_mut().filter(|(of, _)| of == name).for_each(|(_, group)| *group = Some(token));
        }
    }

    /// Notes the group that is left when the last slot is one of those.
    fn note_empty_group(&mut self, released: &Claim) -> Result<(), BackendError> {
        let Some((name, Some(token))) = self.slots.remove(&released.owner) else {
            self.empty_groups
                .retain(|(token, _)| Some(*token) != released.token || released.name.as_str().contains(SLOT));
            return Ok(());
        };
        // The name and its slots.
        let taken = ready(LeaseAdmin::list(&self.memory, &name, &Page::first()))?;
        if let [only] = &taken[..]
            && let Some(group) = only.holder().filter(|group| group.token == token)
        {
            let (now, left) = (self.time.get(), group.remaining.unwrap_or_default().as_nanos() as u64);
            self.empty_groups.push((group.token, now..=now + left));
        }
        Ok(())
    }

    /// Whether the owner had an entry.
    fn forget(&mut self, owner: OwnerId) -> bool {
        self.entries.extract_if(.., |entry| entry.claim.owner == owner).count() > 0
    }

    /// Notifies the first live waiter, if the name is free.
    fn notify_first(&self, name: &LeaseName) {
        let now = self.clock.now();
        let Some(first) = self.entries.iter().find(|entry| entry.claim.name == *name && now < entry.expires)
        else {
            return;
        };
        if ready(self.memory.inspect(name)).is_ok_and(|found| found.free_in.is_none()) {
            let (Subscriber { process, wakeups }, claim) = (first.subscriber.clone(), first.claim.clone());
            self.net.notify(process, move || {
                wakeups.wake_ticket(claim.name.as_str(), &queue_ticket(&claim.owner))
            });
        }
    }
}
