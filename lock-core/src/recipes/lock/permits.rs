//! Semaphores: [`limit`](super::limit) exclusive leases, of which a holder takes any.
//!
//! Waiters take a gate lease in turn, so the gate's queue is the semaphore's. Only the gate's holder watches the
//! permits, and it is in none of their queues. A caller passes the gate only for permits that no waiter needs.
//! One that needs more permits than a set limit has waits outside the queue.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, try_join};

use super::Error;
use super::bundle::Bundle;
use super::limit::{Caller, Limit, LimitRecord};
use crate::engine::acquire::{FIRST_WAIT, Role, Waiting, readers};
use crate::kit::watch::Watch;
use crate::{
    BackendError, BootTime, Contention, Inspection, Lease, LeaseClient, LeaseName, PollWaiter, Settings,
    TryAcquire, Wait, Waiter,
};

/// The metadata of the gate, if its holder needs more than one permit.
const COUNT_KEY: &str = "leasehold.permits";
/// How often the first waiter reads the limit, and makes up for a lost notification.
const REFRESH: Duration = Duration::from_secs(2);
/// A limit that was read this recently is not read again at the head of the queue. If each waiter ahead has passed the gate
/// in less time, a permit is probably free, and a subscription not worth its requests.
const RECENTLY: Duration = Duration::from_millis(20);

struct Semaphore<'a> {
    client: &'a LeaseClient,
    settings: &'a Settings,
    record: LimitRecord<'a>,
    caller: Caller,
    limit: Limit,
    read_at: BootTime,
    arrived_at: BootTime,
    /// About how many waiters were ahead of this caller when it arrived.
    ahead: u32,
    /// Permits that are free, but have a waiter of an earlier release in their own queue.
    reserved: Vec<LeaseName>,
    seen: Contention,
}

/// The result of an attempt on permits that were free.
#[allow(clippy::large_enum_variant)] // never stored
enum Taken {
    Granted(Lease),
    /// Another caller was faster, or the limit has changed.
    Missed,
    /// Too few permits are free.
    Full,
}

pub(super) async fn acquire(
    waiting: &mut Waiting<'_>,
    name: &LeaseName,
    settings: &Settings,
    caller: Caller,
) -> Result<Lease, Error> {
    let (client, record) = (waiting.client, LimitRecord::new(waiting.client, name)?);
    let gate = record.gate();
    let (found, queue) = try_join(record.read(), client.inspect(&gate)).await?;
    let limit = record.settle(found, Caller { is_arriving: true, ..caller }).await?;
    waiting.answered();
    let (read_at, reserved, seen) = (client.now(), Vec::new(), Contention::default());
    let mut semaphore = Semaphore {
        client,
        settings,
        record,
        caller,
        limit,
        read_at,
        arrived_at: read_at,
        ahead: 0,
        reserved,
        seen,
    };
    let needed = semaphore.needed_by(&queue);
    semaphore.ahead =
        u32::try_from(needed).unwrap_or(u32::MAX) - semaphore.owed_to_first(&queue).saturating_sub(1);
    // While most permits are free, a random one is.
    if needed == 0 || mutant!(PermitPassesWaiters) {
        // Also under a raised limit, a caller with a limit of one prefers the permit that has its steps.
        let choices = if caller.limit == 1 { 1 } else { limit.limit };
        let index = if mutant!(PermitBeyondLimit) { limit.limit } else { fastrand::u32(..choices) };
        if let Taken::Granted(lease) = semaphore.take_likely(index, &mut None).await? {
            return Ok(lease);
        }
    }
    if !waiting.is_try() {
        // The gate passes one caller at a time, so it is only for those who have to wait.
        if needed + u64::from(caller.permits) <= limit.capacity().into()
            && let Some(lease) = semaphore.take_spare(false).await?
        {
            return Ok(lease);
        }
        waiting.observe(&semaphore.contention());
        if queue.is_taken() && queue.free_in.is_none_or(|left| left > FIRST_WAIT) {
            // An attempt on the gate would only be refused.
            client.0.waited.record(&gate, client.now());
        }
        if let Some(lease) = semaphore.wait(waiting).await? {
            return Ok(lease);
        }
    }
    // Also after a wait, which may have ended behind a caller that needed only a moment.
    match semaphore.take_spare(true).await? {
        Some(lease) => Ok(lease),
        None => Err(waiting.timed_out(name, semaphore.contention()).into()),
    }
}

/// How many permits the gate's holder waits for; zero if it has none.
fn needed_by_first(gate: &Inspection) -> u32 {
    let Some(first) = gate.holder() else { return 0 };
    first
        .info
        .meta()
        .find(|(key, _)| *key == COUNT_KEY)
        .and_then(|(_, count)| count.parse().ok())
        .unwrap_or(1)
}

impl LeaseClient {
    /// How many permits the first waiter of the semaphore `name` needs; zero if nobody waits. Public for the CLI.
    #[doc(hidden)]
    pub async fn permits_needed_first(&self, name: &LeaseName) -> Result<u32, BackendError> {
        let Ok(record) = LimitRecord::new(self, name) else { return Ok(0) };
        Ok(needed_by_first(&self.inspect(&record.gate()).await?))
    }
}

impl Semaphore<'_> {
    /// The least number of permits that the waiters need: the gate's holder, its queue, and this client's other tasks.
    fn needed_by(&self, gate: &Inspection) -> u64 {
        let stored = u64::from(self.owed_to_first(gate)) + gate.waiting.unwrap_or(0);
        // The store may show the first of the local ones.
        let local = self.client.0.queues.members(&gate.name) as u64;
        stored.max(local.min(1)) + local.saturating_sub(1)
    }

    /// Nothing is kept for a first waiter that is about to find the limit too low.
    fn owed_to_first(&self, gate: &Inspection) -> u32 {
        let needed = needed_by_first(gate);
        if self.is_too_low_for(needed) { 0 } else { needed }
    }

    /// In a pause nobody could pass, so all waiters keep their places.
    fn is_too_low_for(&self, permits: u32) -> bool {
        let Limit { limit, is_set, is_paused, .. } = self.limit;
        is_set && !is_paused && permits > limit && !mutant!(OversizedWaiterBlocks)
    }

    fn contention(&self) -> Contention {
        let usable = if self.caller.needs_first { 1 } else { u32::MAX };
        Contention { limit: Some(self.limit.capacity().min(usable)), ..self.seen.clone() }
    }

    fn is_stale(&self) -> bool {
        self.client.now().since(self.read_at) > RECENTLY
    }

    async fn refresh(&mut self) -> Result<(), Error> {
        self.limit = self.record.settle(self.record.read().await?, self.caller).await?;
        self.read_at = self.client.now();
        Ok(())
    }

    /// Takes permits that no waiter needs. None if there are too few, or if other callers are faster twice and this one does not
    /// insist.
    async fn take_spare(&mut self, insists: bool) -> Result<Option<Lease>, Error> {
        let (client, name) = (self.client, self.record.names.name().clone());
        let (give_up, mut has_missed) = (client.now() + client.0.operation_timeout, false);
        let mut backoff = PollWaiter::new(client.0.watchdog.context());
        loop {
            let mut names = self.record.permits(self.limit);
            names.push(self.record.gate());
            let mut permits = client.inspect_many(&names).await?;
            let spared = permits.pop().map_or(0, |gate| self.needed_by(&gate));
            match self.take_free(&permits, spared, &mut None).await? {
                Taken::Granted(lease) => return Ok(Some(lease)),
                Taken::Full => return Ok(None),
                Taken::Missed if !insists && std::mem::replace(&mut has_missed, true) => return Ok(None),
                Taken::Missed if !insists => {}
                Taken::Missed if client.now() < give_up => backoff.wait(&Contention::default()).await,
                Taken::Missed => {
                    return Err(client
                        .contended(&name, "other clients took every permit that became free")
                        .into());
                }
            }
        }
    }

    /// Waits for the gate, and then for permits. None if the wait times out.
    async fn wait(&mut self, waiting: &mut Waiting<'_>) -> Result<Option<Lease>, Error> {
        let mut of_gate = readers::internal(self.client, self.settings);
        if self.caller.permits > 1 {
            of_gate.holder = of_gate.holder.with_note(COUNT_KEY, self.caller.permits.to_string());
        }
        loop {
            while self.is_too_low_for(self.caller.permits) {
                let pause = match waiting.left() {
                    Wait::AtMost(Duration::ZERO) => return Ok(None),
                    Wait::AtMost(left) => left.min(REFRESH),
                    Wait::Forever => REFRESH,
                };
                self.client.0.watchdog.sleep_until(self.client.now() + pause).await;
                waiting.answered();
                self.refresh().await?;
            }
            let gate = waiting.acquire(self.client, &self.record.gate(), &of_gate, Role::Internal).await?;
            let TryAcquire::Granted(gate) = gate else { return Ok(None) };
            let mut gate = Some(gate);
            let taken = loop {
                // It keeps its place through an outage, for as long as it keeps the gate.
                match self.wait_at_head(waiting, &mut gate).await {
                    Err(Error::Backend(ref error))
                        if gate.as_ref().is_some_and(|gate| gate.check().is_ok())
                            && waiting.retries(self.record.names.name(), error).await => {}
                    taken => break taken,
                }
            };
            if let Some(gate) = gate {
                gate.release_unused().await;
            }
            match taken? {
                Taken::Granted(lease) => return Ok(Some(lease)),
                Taken::Full => return Ok(None),
                Taken::Missed => {}
            }
        }
    }

    /// Returns `Missed` if the caller has to queue again: it has lost the gate, has released it for a permit that it could not
    /// keep, or needs a higher limit.
    async fn wait_at_head(
        &mut self,
        waiting: &mut Waiting<'_>,
        gate: &mut Option<Lease>,
    ) -> Result<Taken, Error> {
        let client = self.client;
        let mut watch: Option<(Limit, Watch)> = None;
        let mut subscribes = client.now().since(self.read_at) > RECENTLY * self.ahead.max(1);
        // A permit that is taken under an old limit would make the current one look in use. One read is enough, because no
        // arriving caller changes the limit while the gate is taken.
        if self.is_stale() {
            self.refresh().await?;
        }
        let mut likely: Option<u32> = None;
        let mut backoff = PollWaiter::new(client.0.watchdog.context());
        loop {
            if let Some(index) = likely.take() {
                let taken = self.take_likely(index, gate).await?;
                if matches!(taken, Taken::Granted(_)) || gate.is_none() {
                    return Ok(taken);
                }
                // The permit may only be kept, which the read shows.
                self.reserved.clear();
            }
            if client.now() >= self.read_at + REFRESH {
                self.refresh().await?;
            }
            let (limit, names) = (self.limit, self.record.permits(self.limit));
            if subscribes && watch.as_ref().is_none_or(|(watched, _)| *watched != limit) {
                watch = Some((limit, client.watch(names.clone()).await?));
            }
            let permits = match &mut watch {
                Some((_, watch)) => client.bounded_many(names.len(), watch.inspect()).await?,
                None => client.inspect_many(&names).await?,
            };
            waiting.answered();
            let taken = self.take_free(&permits, 0, gate).await?;
            if matches!(taken, Taken::Granted(_)) || gate.is_none() {
                return Ok(taken);
            }
            let left = match waiting.left() {
                Wait::AtMost(Duration::ZERO) => return Ok(Taken::Full),
                Wait::AtMost(left) => left,
                Wait::Forever => Duration::MAX,
            };
            if self.is_too_low_for(self.caller.permits)
                || gate.as_ref().is_some_and(|gate| gate.check().is_err())
            {
                return Ok(Taken::Missed);
            }
            let (Taken::Full, Some((_, watch))) = (&taken, &mut watch) else {
                match taken {
                    Taken::Full => subscribes = true,
                    _ => backoff.wait(&Contention::new(None, Some(left))).await,
                }
                continue;
            };
            waiting.observe(&self.contention());
            let expiry =
                self.seen.remaining.map_or(REFRESH, |left| left.saturating_add(Duration::from_millis(1)));
            let longest = left.min(expiry).min((self.read_at + REFRESH).since(client.now()));
            // Nobody announces that a waiter has left a permit's queue.
            match std::mem::take(&mut self.reserved).is_empty() {
                true => watch.changed(longest).await,
                false => watch.pause(longest).await,
            }
            waiting.kept_waiting();
            let released = watch.released().and_then(|index| u32::try_from(index).ok());
            likely = released.filter(|index| *index == 0 || self.caller.limit > 1);
        }
    }

    /// Tries the permit `index` without reading the others, where one permit is all that the caller needs.
    async fn take_likely(&mut self, index: u32, gate: &mut Option<Lease>) -> Result<Taken, Error> {
        if self.caller.permits > 1 || self.limit.is_paused || self.limit.lowered_from.is_some() {
            return Ok(Taken::Missed);
        }
        self.take(vec![self.record.names.slot("permit", index)], gate).await
    }

    /// Takes free permits of those that were inspected, if `spared` more stay free.
    async fn take_free(
        &mut self,
        permits: &[Inspection],
        spared: u64,
        gate: &mut Option<Lease>,
    ) -> Result<Taken, Error> {
        let is_taken = |permit: &&Inspection| permit.is_taken() || self.reserved.contains(&permit.name);
        let mut room =
            u64::from(self.limit.capacity()).saturating_sub(permits.iter().filter(is_taken).count() as u64);
        if self.caller.needs_first {
            room = room.min(permits.first().is_some_and(|first| !is_taken(&first)).into());
        }
        if room < spared.saturating_add(self.caller.permits.into()) || self.seen.is_sealed {
            let next =
                permits.iter().filter(|permit| permit.free_in.is_some()).min_by_key(|permit| permit.free_in);
            let seen = next.map(|next| Contention::new(next.holder().cloned(), next.free_in));
            // In a pause, the expiry of a holder that has left would become the interval between reads.
            let seen = seen.or_else(|| self.limit.is_paused.then(Contention::default));
            let is_sealed = std::mem::take(&mut self.seen.is_sealed);
            self.seen = seen.filter(|_| !is_sealed).unwrap_or_else(|| self.seen.clone());
            return Ok(Taken::Full);
        }
        let usable = permits.iter().take(self.limit.limit as usize);
        // Callers outside the queue would collide on the lowest one.
        let takes_lowest = self.caller.needs_first || (self.caller.limit == 1 && gate.is_some());
        let choices = if takes_lowest { 1 } else { usize::MAX };
        let free: Vec<_> = usable.enumerate().filter(|(_, permit)| !is_taken(permit)).take(choices).collect();
        let mut chosen = fastrand::choose_multiple(free, self.caller.permits as usize);
        chosen.sort_unstable_by_key(|(index, _)| *index);
        let chosen = chosen.into_iter().map(|(_, permit)| permit.name.clone()).collect();
        self.take(chosen, gate).await
    }

    /// Tries to acquire all of `permits`, and releases the gate if they are granted.
    async fn take(&mut self, permits: Vec<LeaseName>, gate: &mut Option<Lease>) -> Result<Taken, Error> {
        let client = match &permits[1..] {
            [] => self.client.clone(),
            others => self.client.over(Arc::new(Bundle::new(self.client, others)), false),
        };
        let lease = match Waiting::try_internal(&client, &permits[0], self.settings).await? {
            TryAcquire::Granted(lease) => lease,
            TryAcquire::Held(seen) => {
                if seen.holder.is_none() {
                    self.reserved.extend(permits);
                }
                self.seen = seen;
                return Ok(Taken::Missed);
            }
        };
        // A limit that is set, or may have been since it was read, may not admit these permits. This waiter then keeps its place.
        // So does one that has waited long: its place is worth more than a round trip.
        let is_recent = !self.is_stale() && self.client.now().since(self.arrived_at) < FIRST_WAIT;
        let gate = gate.take_if(|_| !self.limit.is_set && self.limit.lowered_from.is_none() && is_recent);
        let leaving = async {
            if let Some(gate) = gate {
                gate.release_unused().await;
            }
        };
        match join(leaving, self.is_confirmed(&permits)).await.1 {
            Ok(true) => Ok(Taken::Granted(lease)),
            unconfirmed => {
                lease.release_unused().await;
                unconfirmed?;
                self.refresh().await.map(|()| Taken::Missed)
            }
        }
    }

    /// Whether the current limit admits the permits that this caller has just `taken`, in ascending order.
    async fn is_confirmed(&self, taken: &[LeaseName]) -> Result<bool, Error> {
        let read = self.record.read().await?;
        let current = if mutant!(LimitNotConfirmed) { Some(self.limit) } else { read };
        let last = taken.last().and_then(LeaseName::slot).map(|(_, _, index)| index);
        let is_within = |current: &Limit| *current == self.limit || last < Some(current.capacity());
        let Some(current) = current.filter(|current| current.admits(self.caller) && is_within(current))
        else {
            return Ok(false);
        };
        if current.lowered_from.is_none() {
            return Ok(true);
        }
        let permits = self.client.inspect_many(&self.record.permits(current)).await?;
        let limit = current.limit as usize;
        if !permits.iter().skip(limit).any(Inspection::is_taken) {
            self.record.forget_higher_limit().await;
        }
        Ok(permits.iter().filter(|permit| permit.is_taken()).count() <= limit)
    }
}
