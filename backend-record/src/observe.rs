//! Inspecting and watching several names.

use std::sync::Arc;

use leasehold_core::{BackendError, Inspection, LeaseName, Record, Token, Watcher, async_trait};

use crate::call::{Call, Client};
use crate::format::{Data, Lease, META, Meta};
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
        let keys_per_name = 1 + usize::from(client.options.has_queue);
        let mut inspections = Vec::with_capacity(names.len());
        for names in names.chunks((client.options.keys_per_read - 1) / keys_per_name) {
            let keys =
                names.iter().flat_map(|name| client.state_keys(name)).chain([META.to_owned()]).collect();
            self.extend();
            let mut raw = self.read_many(keys).await?.into_iter();
            let floor = self.decode::<Meta>(raw.next_back())?.data.floor();
            for name in names {
                inspections.push(self.state(name, &mut raw).map(|State { lease, queue }| {
                    let mut inspection = Record::inspect(lease.record.as_ref(), name, lease.now, floor);
                    inspection.waiting = queue.map(|queue| queue.data.entries.len() as u64);
                    inspection
                }));
            }
        }
        Ok(inspections)
    }
}

#[derive(Debug)]
pub(crate) struct RecordWatcher {
    poller: Poller,
    names: Vec<LeaseName>,
    /// The grants that the last inspection returned.
    held: Vec<(LeaseName, Token)>,
}

impl RecordWatcher {
    pub(crate) fn new(client: &Arc<Client>, names: &[LeaseName]) -> Self {
        let keys: Vec<_> = names.iter().map(Lease::key).collect();
        RecordWatcher { poller: Poller::new(client, &keys), names: names.to_vec(), held: Vec::new() }
    }

    /// The positions in `held` of the grants that have ended.
    async fn ended(&self) -> Result<Vec<usize>, BackendError> {
        let client = &self.poller.client;
        let mut is_over = Vec::new();
        for held in self.held.chunks(client.options.keys_per_read) {
            let mut call = client.call("watch", None);
            let raw = call.read_many(held.iter().map(|(name, _)| Lease::key(name)).collect()).await?;
            for ((name, token), raw) in held.iter().zip(raw) {
                let seen = call.judge(name, Some(raw))?;
                is_over
                    .push(seen.live().is_none_or(|record| record.owner.is_none() || record.token != *token));
            }
        }
        Ok((0..is_over.len()).filter(|at| is_over[*at]).collect())
    }
}

#[async_trait]
impl Watcher for RecordWatcher {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        let seen = self.poller.client.call("inspect", None).inspect(&self.names).await?;
        self.held = seen.iter().filter_map(|one| Some((one.name.clone(), one.holder()?.token))).collect();
        Ok(seen)
    }

    async fn changed(&mut self) {
        while !self.held.is_empty() {
            self.poller.due(self.held.len().div_ceil(NAMES_PER_PAUSE), true).await;
            let ended = self.ended().await;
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
