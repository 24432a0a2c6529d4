//! The stored names of a semaphore.

use super::kinds::RecordKind;
use super::names::Names;
use crate::backend::Rival;
use crate::{BackendError, FencedValue, HolderInfo, Inspection, LeaseBackend, LeaseName, Mode, Permits};

/// The metadata of the queue's lease, if its holder needs more than one permit.
const COUNT_KEY: &str = "leasehold.permits";
/// The metadata of the queue's lease, if its holder wants the name's lock.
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

    /// What the holder of the queue's lease waits for, by its metadata. It precedes all entries.
    pub fn first_waiter(info: &HolderInfo) -> Mode {
        let count = info.meta().find(|(key, _)| *key == COUNT_KEY).and_then(|(_, count)| count.parse().ok());
        Mode::Permits(Permits::new(count.unwrap_or(1), 0))
    }

    /// The reverse of [`Semaphore::first_waiter`].
    pub(crate) fn waiting_for(count: u32, info: &HolderInfo) -> HolderInfo {
        if count > 1 { info.with_note(COUNT_KEY, count.to_string()) } else { info.clone() }
    }

    /// The holder information of a first waiter that wants the lock, and so needs all `count` permits to be free.
    pub(crate) fn waiting_for_lock(count: u32, label: &str) -> HolderInfo {
        Self::waiting_for(count, &HolderInfo::new(label, [(LOCK_KEY, "1")]).unwrap_or_default())
    }

    pub(crate) fn is_lock_first(queue: &Inspection) -> bool {
        queue.holder().is_some_and(|first| first.info.meta().any(|(key, _)| key == LOCK_KEY))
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
