//! The stored names of a semaphore.

use super::kinds::RecordKind;
use super::names::Names;
use crate::backend::Rival;
use crate::{
    BackendError, FencedValue, HoldMode, HolderInfo, Inspection, LeaseBackend, LeaseName, Mode, Permits,
};

/// The metadata of the queue's lease, if its holder needs more than one permit.
const COUNT_KEY: &str = "leasehold.permits";
/// The metadata of the queue's lease, if its holder wants the name's lock. Its value is the mode.
const LOCK_KEY: &str = "leasehold.lock";

/// Where a semaphore is stored, for a backend that [grants permits](crate::Facets::grants_permits).
#[derive(Clone, Debug)]
pub struct Semaphore(pub(crate) Names);

impl Semaphore {
    /// The key of the limit among the fenced values of [`Semaphore::limit`].
    pub const LIMIT_KEY: &str = "limit";

    /// The semaphore that users know as `name`. `None` if the name is too long for one.
    pub fn named(name: &LeaseName) -> Option<Self> {
        Names::new(name).map(Semaphore)
    }

    /// The semaphore of which `name` is the [queue](Semaphore::queue) or a [permit](Semaphore::permit).
    pub fn of(name: &LeaseName) -> Option<Self> {
        let unreserved = name.as_str().strip_prefix(LeaseName::RESERVED);
        let of_queue = unreserved.and_then(|rest| rest.strip_prefix(RecordKind::PermitGate.prefix()));
        let given = of_queue.or_else(|| Some(name.as_str().rsplit_once("#permit-")?.0))?;
        Self::named(&LeaseName::new(given).ok()?)
    }

    /// The name that users know. Its lock excludes the permits.
    pub fn name(&self) -> &LeaseName {
        self.0.name()
    }

    /// The name whose queue orders the waiters. A client that assembles permits itself also takes its lease while it is the
    /// first waiter.
    pub fn queue(&self) -> LeaseName {
        self.0.internal(RecordKind::PermitGate)
    }

    /// The exclusive lease that is the permit `index`.
    pub fn permit(&self, index: u32) -> LeaseName {
        self.0.slot("permit", index)
    }

    /// The permits with an index below `span`.
    pub fn permits(&self, span: u32) -> Vec<LeaseName> {
        (0..span).map(|index| self.permit(index)).collect()
    }

    /// The name of the fenced values that have the limit.
    pub fn limit(&self) -> LeaseName {
        self.0.internal(RecordKind::Limit)
    }

    pub(crate) async fn stored_limit(
        &self,
        store: &dyn LeaseBackend,
    ) -> Result<Option<FencedValue>, BackendError> {
        let Some(values) = store.facets().fenced else { return Ok(None) };
        values.get(&self.limit(), Self::LIMIT_KEY).await
    }

    /// What the holder of the queue's lease waits for, by its metadata. It precedes all entries. A waiter for the name's lock
    /// needs the whole `capacity`.
    pub fn first_waiter(info: &HolderInfo, capacity: u32) -> Mode {
        let count = match Self::wanted_by(info) {
            HoldMode::Permit => {
                info.meta().find(|(key, _)| *key == COUNT_KEY).and_then(|(_, count)| count.parse().ok())
            }
            _ => Some(capacity),
        };
        Mode::Permits(Permits::new(count.unwrap_or(1).max(1), 0))
    }

    /// How the holder of the queue's lease wants to hold the name.
    pub(crate) fn wanted_by(info: &HolderInfo) -> HoldMode {
        match info.meta().find(|(key, _)| *key == LOCK_KEY) {
            Some((_, mode)) if mode == HoldMode::Shared.word() => HoldMode::Shared,
            Some(_) => HoldMode::Exclusive,
            None => HoldMode::Permit,
        }
    }

    /// The reverse of [`Semaphore::first_waiter`].
    pub(crate) fn waiting_for(count: u32, info: &HolderInfo) -> HolderInfo {
        if count > 1 { info.with_note(COUNT_KEY, count.to_string()) } else { info.clone() }
    }

    /// The holder information of a first waiter that wants the lock. Clients of 0.1.6 see one that needs `count` permits.
    pub(crate) fn waiting_for_lock(count: u32, label: &str, is_reader: bool) -> HolderInfo {
        let mode = if is_reader { HoldMode::Shared } else { HoldMode::Exclusive };
        Self::waiting_for(count, &HolderInfo::new(label, [(LOCK_KEY, mode.word())]).unwrap_or_default())
    }

    pub(crate) fn is_lock_first(queue: &Inspection) -> bool {
        queue.holder().is_some_and(|first| Self::wanted_by(&first.info) != HoldMode::Permit)
    }

    /// The number of waiters that an inspection of the queue shows.
    pub(crate) fn waiting(queue: &Inspection) -> Option<u64> {
        queue.waiting.map(|queued| queued + u64::from(queue.holder().is_some()))
    }
}

impl Rival {
    /// The name to look at: that of a lease for [`Rival::Lock`], and that of fenced values for [`Rival::Permits`].
    pub fn stored_name(&self) -> LeaseName {
        match self {
            Rival::Lock(name) => name.clone(),
            // A longer name has no permits, so any answer is right.
            Rival::Permits(name) => Semaphore::named(name).map_or_else(|| name.clone(), |it| it.limit()),
        }
    }
}
