//! Administration and migration. One floor serves all names: raising it for one name raises it for all.

use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{TryStreamExt, stream};
use leasehold_core::backend::{Movable, NameStream, RecordKind, Removal};
use leasehold_core::{
    BackendError, ErrorKind, Examine, Finding, ForceRelease, Inspection, LeaseAdmin, LeaseName, Page,
    Released, Thoroughness, Token, Verification, async_trait,
};

use crate::call::{Call, Client, Slot, Update};
use crate::format::{Data, Lease, META, Meta, Queue, StoredToken, Values};
use crate::pool::Does;
use crate::scan::Scan;

impl Call<'_> {
    /// The records of the free names among `names`, after raising the floor to their tokens. Unreadable records are left out.
    ///
    /// With an `age`, so are more recent grants, the notes of forced releases, and records that another program uses.
    pub(crate) async fn free_leases(
        &mut self,
        names: &[LeaseName],
        age: Option<Duration>,
    ) -> Result<Vec<Slot<Lease>>, BackendError> {
        let mut free = Vec::new();
        if names.is_empty() {
            return Ok(free);
        }
        for (name, raw) in names.iter().zip(self.read_many(names.iter().map(Lease::key).collect()).await?) {
            let is_foreign = raw.foreign.is_some();
            let Ok(seen) = self.judge(name, Some(raw)) else { continue };
            let Lease { token, revoked, .. } = &seen.slot.data;
            let since_us = seen.clock_us(self.client).abs_diff(token.map_or(0, |token| token.0.native()));
            // Also leasehold's own: a floor at the present casts doubt on the first readers of release 0.1.4.
            let is_old = |age| Duration::from_micros(since_us) >= age;
            let is_due = age.is_none_or(|age| !is_foreign && revoked.is_none() && is_old(age));
            if is_due && seen.live().is_none() {
                free.push(seen.slot);
            }
        }
        // The floor comes first, so no token is ever forgotten (I2).
        if let Some(highest) = free.iter().filter_map(|slot| slot.data.token).max() {
            self.update_meta(|meta| {
                meta.raise_floor(highest.0);
                meta.collected = meta.collected.max(Some(highest));
            })
            .await?;
        }
        Ok(free)
    }

    pub(crate) async fn empty_queues(
        &mut self,
        names: &[LeaseName],
    ) -> Result<Vec<Slot<Queue>>, BackendError> {
        let mut empty = Vec::new();
        if names.is_empty() {
            return Ok(empty);
        }
        for raw in self.read_many(names.iter().map(Queue::key).collect()).await? {
            let Ok(mut queue) = self.decode(Some(raw)) else { continue };
            self.client.prune(&mut queue);
            if queue.data.entries.is_empty() {
                empty.push(queue);
            }
        }
        Ok(empty)
    }

    /// Deletes the records that are unchanged, and returns their number.
    pub(crate) async fn delete_all<T: Data>(
        &self,
        slots: Vec<Slot<T>>,
        at_once: usize,
    ) -> Result<u64, BackendError> {
        let (mut deletions, mut removed) = (FuturesUnordered::new(), 0);
        for slot in slots {
            if deletions.len() >= at_once {
                removed += u64::from(deletions.try_next().await? == Some(true));
            }
            let mut call = self.clone();
            deletions.push(async move { call.delete(&slot).await });
        }
        while let Some(is_deleted) = deletions.try_next().await? {
            removed += u64::from(is_deleted);
        }
        Ok(removed)
    }
}

/// How a name with a corrupt record is listed: it is never granted.
fn taken_for_ever(name: &LeaseName) -> Inspection {
    let mut seen = Inspection::free(name.clone());
    seen.free_in = Some(Duration::MAX);
    seen
}

#[async_trait]
impl LeaseAdmin for Client {
    async fn list(&self, prefix: &str, page: &Page) -> Result<Vec<Inspection>, BackendError> {
        let (mut call, mut scan) = (self.call("list", None), Scan::of::<Lease>(prefix, page.after.as_ref()));
        let (mut taken, limit) = (Vec::new(), page.limit.min(Page::LIMIT_MAX));
        loop {
            let names = call.next_names(&mut scan).await?;
            for (name, seen) in names.iter().zip(call.inspect_each(&names).await?) {
                let seen = seen.unwrap_or_else(|_| taken_for_ever(name));
                taken.extend(Some(seen).filter(|seen| seen.free_in.is_some()));
            }
            if names.is_empty() || taken.len() >= limit {
                taken.truncate(limit);
                return Ok(taken);
            }
        }
    }

    async fn force_release(&self, request: &ForceRelease) -> Result<Released, BackendError> {
        self.call("force_release", Some(&request.name)).force_release(request).await
    }

    async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Result<(), BackendError> {
        self.call("raise_floor", name).update_meta(|meta| meta.raise_floor(token)).await.map(drop)
    }

    async fn raise_epoch(&self) -> Result<u64, BackendError> {
        let mut call = self.call("raise_epoch", None);
        let raised = call.update(META.to_owned(), |slot: &mut Slot<Meta>| {
            let floor = Token::from_parts(slot.data.epoch.saturating_add(1), 0);
            floor.iter().for_each(|floor| slot.data.raise_floor(*floor));
            (floor, if floor.is_ok() { Update::Write } else { Update::Refuse })
        });
        let floor =
            raised.await?.map_err(|error| call.error(ErrorKind::TokenRegression, error.to_string()))?;
        Ok(floor.epoch())
    }

    async fn collect_garbage(&self) -> Result<u64, BackendError> {
        if !self.options.can_delete {
            return Ok(0);
        }
        let mut call = self.call("collect", None);
        let (mut leases, mut queues) = (Scan::of::<Lease>("", None), Scan::of::<Queue>("", None));
        let mut removed = 0;
        while let names @ [_, ..] = &call.next_names(&mut leases).await?[..] {
            let free = call.free_leases(names, None).await?;
            removed += call.delete_all(free, self.options.connections).await?;
        }
        while let names @ [_, ..] = &call.next_names(&mut queues).await?[..] {
            let empty = call.empty_queues(names).await?;
            call.delete_all(empty, self.options.connections).await?;
        }
        Ok(removed)
    }

    fn can_delete(&self) -> bool {
        self.options.can_delete
    }

    async fn count_names(&self, enough: u64) -> Result<Option<u64>, BackendError> {
        let (mut call, mut scan, mut count) = (self.call("count", None), Scan::of::<Lease>("", None), 0);
        while count < enough
            && let found @ 1.. = call.next_names(&mut scan).await?.len()
        {
            count += found as u64;
        }
        Ok(Some(count))
    }

    async fn forget_fenced(&self, name: &LeaseName, mark: Token) -> Result<bool, BackendError> {
        let mut call = self.call("forget", Some(name));
        // These values list the readers of a lock. A delayed renewal would revive its group without them.
        if let Some(lock) = RecordKind::lock_of(name, Removal::WithReaders)
            && !call.bury(&lock).await?
        {
            return Ok(false);
        }
        let slot: Slot<Values> = call.read(Values::key(name)).await?;
        Ok(slot.data.mark == Some(StoredToken(mark)) && call.delete(&slot).await?)
    }

    async fn prepare(&self) -> Result<(), BackendError> {
        self.call("prepare", None).send(Does::Write, |store| store.prepare()).await
    }

    async fn probe(&self) -> Result<(), BackendError> {
        self.call("probe", None).read_meta().await.map(drop)
    }
}

#[async_trait]
impl Movable for Client {
    async fn epoch(&self) -> Result<u64, BackendError> {
        Ok(self.call("epoch", None).read_meta().await?.epoch)
    }

    async fn has_granted(&self) -> Result<bool, BackendError> {
        self.call("has_granted", None).has_granted().await
    }

    fn fenced_names(&self) -> NameStream<'_> {
        let pages = stream::try_unfold(Scan::of::<Values>("", None), move |mut scan| async move {
            let names = self.call("fenced_names", None).next_names(&mut scan).await?;
            Ok::<_, BackendError>(
                (!names.is_empty()).then(|| (stream::iter(names.into_iter().map(Ok)), scan)),
            )
        });
        Box::pin(pages.try_flatten())
    }
}

#[async_trait]
impl Examine for Client {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        self.call("examine", None).send(Does::Read, |store| store.examine()).await
    }

    async fn free_connections(&self) -> Result<Option<u64>, BackendError> {
        self.call("examine", None).send(Does::Read, |store| store.free_connections()).await
    }

    async fn verify_rules(&self, thoroughness: Thoroughness) -> Result<Verification, BackendError> {
        crate::verify::run(self, thoroughness).await
    }
}
