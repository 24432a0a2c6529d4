//! Inspecting and watching several names.

use std::sync::Arc;

use leasehold_core::{BackendError, HolderView, Inspection, LeaseName, Watcher, async_trait};

use crate::call::{Call, Client};
use crate::format::{Data, Lease, META};
use crate::queue::State;
use crate::wait::Poller;

/// A watcher that polls pauses once more for every so many held names.
const NAMES_PER_PAUSE: usize = 32;

impl Call<'_> {
    pub(crate) async fn inspect(&mut self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        self.inspect_each(names).await?.into_iter().collect()
    }

    /// An inner error means that a record of that name is corrupt.
    pub(crate) async fn inspect_each(
        &mut self,
        names: &[LeaseName],
    ) -> Result<Vec<Result<Inspection, BackendError>>, BackendError> {
        self.check_open()?;
        let client = self.client;
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let keys = names.iter().flat_map(|name| client.state_keys(name)).chain([META.to_owned()]).collect();
        let mut raw = self.read_many(keys).await?.into_iter();
        let floor = self.decode_meta(raw.next_back())?.floor();
        let inspections = names.iter().map(|name| {
            let State { lease, queue } = self.state(name, &mut raw)?;
            let floor = floor.max(lease.slot.data.token.map(|token| token.0));
            let mut inspection = lease.readers.inspect(lease.record.as_ref(), name, lease.now, floor);
            inspection.waiting =
                queue.map(|queue| queue.data.entries.iter().filter(|it| it.is_waiter()).count() as u64);
            // Without a queue, a mark shows that at least one writer waits.
            inspection.waiting = inspection.waiting.or(lease.slot.data.mark.map(|_| 1));
            Ok(inspection)
        });
        Ok(inspections.collect())
    }
}

#[derive(Debug)]
pub(crate) struct RecordWatcher {
    poller: Poller,
    names: Vec<LeaseName>,
    /// The grants that the last inspection returned.
    held: Vec<(LeaseName, Vec<HolderView>)>,
}

impl RecordWatcher {
    pub(crate) fn new(client: &Arc<Client>, names: &[LeaseName]) -> Self {
        RecordWatcher { poller: Poller::new(client, names), names: names.to_vec(), held: Vec::new() }
    }

    /// The positions in `held` of the grants that have ended.
    async fn ended(&self) -> Result<Vec<usize>, BackendError> {
        let mut call = self.poller.client.call("watch", None).polling();
        let raw = call.glance_many(self.held.iter().map(|(name, _)| Lease::key(name)).collect()).await?;
        let mut ended = Vec::new();
        for (at, ((name, held), raw)) in self.held.iter().zip(raw).enumerate() {
            let seen = call.judge(name, Some(raw))?;
            let holders = seen.readers.inspect(seen.record.as_ref(), name, seen.now, None).holders;
            // Readers have the same token, and so have another program's holders.
            let stays = |one: &HolderView| {
                holders.iter().any(|now| now.token == one.token && now.fingerprint == one.fingerprint)
            };
            if !held.iter().all(stays) {
                ended.push(at);
            }
        }
        Ok(ended)
    }
}

#[async_trait]
impl Watcher for RecordWatcher {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        let seen = self.poller.client.call("inspect", None).inspect(&self.names).await?;
        let held = seen.iter().filter(|one| !one.holders.is_empty());
        self.held = held.map(|one| (one.name.clone(), one.holders.clone())).collect();
        Ok(seen)
    }

    async fn changed(&mut self) {
        while !self.held.is_empty() {
            self.poller.due(self.held.len().div_ceil(NAMES_PER_PAUSE), true).await;
            let ended = self.ended().await.inspect_err(|error| self.poller.failed(error));
            self.poller.done(ended.as_ref().is_ok_and(|ended| !ended.is_empty()));
            match ended {
                Ok(ended) if ended.is_empty() => {}
                Ok(ended) => return ended.into_iter().rev().for_each(|at| drop(self.held.swap_remove(at))),
                // The next inspection reports the error.
                Err(_) => return self.held.clear(),
            }
        }
        std::future::pending().await
    }
}
