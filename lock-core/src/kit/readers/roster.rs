//! The registered slots of a name, and the end of a group that has none left.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::try_join;

use super::Group;
use crate::kit::fence::high_water_mark;
use crate::kit::kinds::{RecordKind, Removal};
use crate::kit::names::Names;
use crate::kit::watch::inspect_many;
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendContext, BackendError, Claim, Effect, ErrorKind, Fenced, FencedStore,
    HolderInfo, Inspection, LeaseBackend, LeaseName, OwnerId, ReleaseRequest, Released, Token,
};

/// How long a client that dies while it closes a group keeps new readers waiting.
const CLOSING_TTL: Duration = Duration::from_secs(2);
/// A search for a taken slot reads so many first, and then so many times more in each step.
const SEARCH_STEP: usize = 4;

#[derive(Debug)]
pub(crate) struct Roster {
    pub(super) store: Arc<dyn LeaseBackend>,
    pub(super) context: BackendContext,
    pub(super) names: Names,
    /// The owners that may hold the lease `closing`. An abandoned attempt and its release can each ask for it.
    closers: Mutex<Vec<OwnerId>>,
}

/// The group that holds a name, and the registered slots.
struct Census {
    group: Option<Group>,
    has_registrations: bool,
    /// Some of the taken slots. Empty only if all are free.
    taken: Vec<u32>,
}

impl Roster {
    pub(crate) fn new(store: Arc<dyn LeaseBackend>, context: BackendContext, names: Names) -> Self {
        Roster { store, context, names, closers: Mutex::default() }
    }

    pub(super) fn unavailable(&self, message: &str) -> BackendError {
        let backend = self.store.profile().name;
        BackendError::new(ErrorKind::Unavailable, Effect::Unknown, backend, "acquire", message)
    }

    fn values(&self) -> Result<&dyn FencedStore, BackendError> {
        self.store.facets().fenced.ok_or_else(|| self.unavailable("the store's fenced values are gone"))
    }

    pub(super) fn closing(&self) -> LeaseName {
        self.names.internal(RecordKind::Closing)
    }

    pub(super) async fn release(&self, claim: Claim) -> Result<Released, BackendError> {
        self.store.release(&ReleaseRequest::new(claim, self.context.now())).await
    }

    /// Fenced values whose keys are the registered slots. Slot 0 needs no registration.
    fn members(&self, is_apart: bool) -> LeaseName {
        self.names.internal(if is_apart { RecordKind::ReadersApart } else { RecordKind::Readers })
    }

    /// The fenced value with the owner ID and token of the last closed group.
    fn closed(&self, group: Group) -> LeaseName {
        self.names.internal(if group.is_apart {
            RecordKind::ClosedGroupApart
        } else {
            RecordKind::ClosedGroup
        })
    }

    /// Registers a held slot for the group with `token`. Returns false if a later group has registered one.
    pub(super) async fn register(
        &self,
        token: Token,
        is_apart: bool,
        index: u32,
    ) -> Result<bool, BackendError> {
        let members = self.members(is_apart);
        Ok(index == 0
            || self.values()?.put(&members, &index.to_string(), b"", token).await? == Fenced::Accepted)
    }

    /// The slots that readers of `group` may hold. A reader is admitted only after its slot is among them.
    pub(crate) async fn slots(&self, group: Group) -> Result<Vec<LeaseName>, BackendError> {
        let keys = self.values()?.list(&self.members(group.is_apart), "").await?;
        let indexes = keys.iter().filter_map(|key| key.parse().ok()).chain([0]);
        Ok(indexes.map(|index| self.names.slot("reader", index)).collect())
    }

    pub(super) async fn is_open(&self, group: Group) -> Result<bool, BackendError> {
        let closed = self.values()?.get(&self.closed(group), "group").await?;
        Ok(closed.filter(|_| !mutant!(ReaderJoinsClosedGroup)).is_none_or(|closed| {
            closed.token < group.token && closed.value != group.owner.to_hex().as_bytes()
        }))
    }

    /// The group that holds the name, and those of `slots` that are taken.
    async fn inspect(&self, slots: &[u32]) -> Result<(Option<Group>, Vec<u32>), BackendError> {
        let names = slots.iter().map(|index| self.names.slot("reader", *index));
        let names: Vec<_> = names.chain([self.names.name().clone()]).collect();
        let mut seen = inspect_many(&*self.store, &names).await?;
        let group = seen.pop().and_then(|name| Group::of(name.holder()));
        let is_taken = |slot: &Inspection| slot.is_taken() && !mutant!(ReaderIgnoresOtherReaders);
        Ok((group, slots.iter().zip(seen).filter(|(_, slot)| is_taken(slot)).map(|(at, _)| *at).collect()))
    }

    async fn census(&self, is_apart: bool) -> Result<Census, BackendError> {
        let members = self.members(is_apart);
        let (keys, (group, mut taken)) =
            try_join(self.values()?.list(&members, ""), self.inspect(&[0])).await?;
        // Readers prefer low slots. If each one that leaves read them all, a burst would take quadratic time.
        let mut slots: Vec<u32> = keys.iter().filter_map(|key| key.parse().ok()).collect();
        slots.sort_unstable();
        let (mut unread, mut step) = (&slots[..], SEARCH_STEP);
        while taken.is_empty() && !unread.is_empty() {
            let (next, rest) = unread.split_at(step.min(unread.len()));
            (taken, unread, step) = (self.inspect(next).await?.1, rest, step * SEARCH_STEP);
        }
        Ok(Census { group, has_registrations: !keys.is_empty(), taken })
    }

    /// Ends the group that holds the name if it has no reader. Otherwise the last one to leave repeats this check.
    pub(super) async fn end_empty_group(&self) -> Result<(), BackendError> {
        // An earlier call was dropped, or has failed.
        self.stop_closing().await?;
        let (mut ended, mut is_apart) = (None, false);
        loop {
            let Census { group, taken, .. } = self.census(is_apart).await?;
            let Some(group) = group.filter(|group| Some(*group) != ended) else { return Ok(()) };
            if std::mem::replace(&mut is_apart, group.is_apart) != group.is_apart {
                continue;
            }
            if !taken.is_empty() || !self.start_closing(group).await? {
                return Ok(());
            }
            ended = self.close(group).await?.then_some(group);
            self.stop_closing().await?;
            // A reader that left meanwhile has relied on this client.
            if ended.is_some() && self.inspect(&[]).await?.0.is_none() {
                return Ok(());
            }
        }
    }

    /// Whether the lease `closing`, as it was `seen`, keeps readers from joining `group`.
    pub(super) fn is_closing(seen: &Inspection, group: Group) -> bool {
        let is_closing = seen.holder().is_some_and(|closer| closer.info.label() == group.token.to_string());
        is_closing && !mutant!(ReaderJoinsClosedGroup)
    }

    pub(crate) async fn start_closing(&self, group: Group) -> Result<bool, BackendError> {
        let (owner, profile) = (OwnerId::random(), self.store.profile());
        self.closers.locked().push(owner);
        let ttl = CLOSING_TTL.max(profile.ttl_min).min(profile.ttl_max);
        let mut request = AcquireRequest::new(self.closing(), owner, ttl, self.context.now());
        request.holder_info = HolderInfo::new(group.token.to_string(), [("", ""); 0]).unwrap_or_default();
        let is_granted = matches!(self.store.acquire(&request).await?, Attempt::Granted(_));
        let mut closers = self.closers.locked();
        closers.retain(|it| *it != owner);
        closers.extend(is_granted.then_some(owner));
        Ok(is_granted)
    }

    pub(crate) async fn stop_closing(&self) -> Result<(), BackendError> {
        let owners = self.closers.locked().clone();
        for owner in owners {
            self.release(Claim::new(self.closing(), owner, None)).await?;
            self.closers.locked().retain(|it| *it != owner);
        }
        Ok(())
    }

    /// Closes and releases the group unless a slot is taken. Returns whether nothing is left to do for this group.
    async fn close(&self, group: Group) -> Result<bool, BackendError> {
        if !mutant!(GroupClosesWithoutRecheck) {
            let census = self.census(group.is_apart).await?;
            // While a distant client closes a group that has ended, nobody can close the next one.
            if !census.taken.is_empty() || census.group != Some(group) {
                return Ok(false);
            }
        }
        if !self.mark_closed(group, group.token).await? {
            return Ok(true);
        }
        self.release_closed(group).await
    }

    /// Records under the readers' `token` that the group is closed. Returns false if a later group has been closed.
    pub(crate) async fn mark_closed(&self, group: Group, token: Token) -> Result<bool, BackendError> {
        let (closed, owner) = (self.closed(group), group.owner.to_hex());
        Ok(self.values()?.put(&closed, "group", owner.as_bytes(), token).await? == Fenced::Accepted)
    }

    /// Releases a closed group unless a slot is taken, and returns whether it did.
    pub(super) async fn release_closed(&self, group: Group) -> Result<bool, BackendError> {
        let census = self.census(group.is_apart).await?;
        if !census.taken.is_empty() {
            return Ok(false);
        }
        if census.has_registrations {
            // Stale, and so without effect, once a later group has registered a slot.
            self.values()?.purge(&self.members(group.is_apart), group.token).await?;
        }
        self.release(group.claim(self.names.name())).await?;
        Ok(true)
    }
}

/// Removes the fenced values of groups that have ended, and returns their number. A group never returns, and a later one
/// writes under a larger token, which the removal compares.
pub(crate) async fn forget_ended_groups(store: &dyn LeaseBackend) -> Result<u64, BackendError> {
    forget_groups_ended_in(store, store).await
}

/// As [`forget_ended_groups`], for the names that are free in `locks`, of which `store` is a part.
pub(crate) async fn forget_groups_ended_in(
    store: &dyn LeaseBackend,
    locks: &dyn LeaseBackend,
) -> Result<u64, BackendError> {
    let facets = store.facets();
    let (Some(_), Some(movable)) = (facets.admin, facets.movable) else { return Ok(0) };
    let (mut records, mut forgotten) = (movable.fenced_names(), 0);
    while let Some(record) = records.try_next().await? {
        forgotten += u64::from(forget_if_ended(store, locks, &record).await?);
    }
    Ok(forgotten)
}

/// As [`forget_groups_ended_in`], for one record of any kind.
pub(crate) async fn forget_if_ended(
    store: &dyn LeaseBackend,
    locks: &dyn LeaseBackend,
    record: &LeaseName,
) -> Result<bool, BackendError> {
    let (facets, name) = (store.facets(), RecordKind::lock_of(record, Removal::WithGroup));
    let (Some(admin), Some(values), Some(name)) = (facets.admin, facets.fenced, name) else {
        return Ok(false);
    };
    let mark = high_water_mark(values, record).await?;
    let has_ended = !locks.inspect(&name).await?.is_taken() || mutant!(LiveGroupIsForgotten);
    Ok(has_ended && admin.forget_fenced(record, mark).await?)
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use super::*;
    use crate::{MemoryBackend, Watchdog};

    #[tokio::test]
    async fn a_refused_closer_does_not_leave_the_lease_of_an_earlier_one_behind() {
        let watchdog = Watchdog::start().expect("threads");
        let names = Names::new(&"n".parse().expect("a name")).expect("it is short");
        let roster = Roster::new(Arc::new(MemoryBackend::new(watchdog.context())), watchdog.context(), names);
        let token = Token::new(1).expect("a token");
        let group = Group { owner: OwnerId::random(), token, ttl: CLOSING_TTL, is_apart: false };
        for is_granted in [true, false] {
            assert_eq!(roster.start_closing(group).await.expect("an answer"), is_granted);
        }
        roster.stop_closing().await.expect("released");
        assert!(!roster.store.inspect(&roster.closing()).await.expect("an answer").is_taken());
    }
}
