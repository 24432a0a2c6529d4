//! [`LeaseBackend`] for a Redis server or cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use leasehold_core::{
    AcquireRequest, Attempt, BackendError, Facets, Inspection, LeaseBackend, LeaseName, LostCause, Mode,
    Profile, ReleaseRequest, Released, RenewAnswer, Renewal, Semaphore, Waiter, async_trait,
};
use redis::Value;

use crate::backend::{MOVES_MAX, RedisBackend, at};
use crate::cluster::{Cluster, Pending};
use crate::error::{Does, strange, timed_out};
use crate::keys::What;
use crate::lease::resharding::is_migrating;
use crate::wait::{queue, waiter};

/// A batch is answered when this part of the shortest ttl has passed and one node has answered: what others owe is
/// unknown then. The core gives a batch a sixth, and a node that hangs must not cost the leases of the others.
const OTHERS_AWAITED: u32 = 9;
/// Calls are pipelined. A server answers this many within milliseconds.
const CONCURRENT_CALLS: usize = 1024;

impl RedisBackend {
    /// Rejects what this store does not offer.
    fn refuse(&self, request: &AcquireRequest) -> Result<(), BackendError> {
        let is_permits = matches!(request.mode, Mode::Permits(_)) && self.store.grants_permits();
        if is_permits && Semaphore::of(&request.name).is_some() {
            return Self::PROFILE.refuse_ttl(request.store_ttl).map_err(|e| e.with_name(&request.name));
        }
        Self::PROFILE.refuse(request)
    }

    /// Renews a lease whose slot is being migrated, on the node that has its key. A reader extends its place in the list first:
    /// from then on, no other reader's release makes the record expire earlier.
    async fn renew_migrating(&self, slot: u16, renewal: &Renewal) -> Result<RenewAnswer, BackendError> {
        const OP: &str = "renew";
        let mut answer = at!(self, OP, slot, server => server.renew_one(renewal, What::Lease, None))?;
        if let Value::BulkString(group) = answer.clone() {
            for what in [What::Readers, What::Lease] {
                answer =
                    at!(self, OP, slot, server => server.renew_one(renewal, what, Some(group.as_slice())))
                        .map_err(BackendError::with_unknown_effect)?;
                if answer != Value::Int(1) {
                    break;
                }
            }
        }
        match answer {
            Value::Int(1) => Ok(RenewAnswer::renewed(renewal)),
            Value::Int(0) | Value::BulkString(_) => Ok(RenewAnswer::Lost(LostCause::ExpiredInStore)),
            _ => Err(strange(OP, Does::Write)),
        }
    }

    /// One script for each slot, all at once.
    async fn renew_by_slot(
        &self,
        cluster: &Arc<Cluster>,
        renewals: &[Renewal],
    ) -> Vec<Result<RenewAnswer, BackendError>> {
        let began = self.store.now();
        let mut slots: BTreeMap<u16, Vec<usize>> = BTreeMap::new();
        for (at, renewal) in renewals.iter().enumerate() {
            slots.entry(self.slot(&renewal.claim.name)).or_default().push(at);
        }
        let asked = slots.into_iter().map(|(slot, places)| async move {
            let batch: Vec<Renewal> = places.iter().map(|at| renewals[*at].clone()).collect();
            let answers = renew_in(cluster, slot, &batch).await;
            let answers = batch.iter().zip(answers).map(|(renewal, answer)| async move {
                match answer {
                    Err(error) if is_migrating(&error) => Box::pin(self.renew_migrating(slot, renewal))
                        .await
                        .map_err(|e| e.with_name(&renewal.claim.name)),
                    answer => answer,
                }
            });
            let answers = join_all(answers).await;
            places.into_iter().zip(answers).collect::<Vec<_>>()
        });
        let mut asked: FuturesUnordered<_> = asked.collect();
        let shortest = renewals.iter().map(|renewal| renewal.store_ttl).min().unwrap_or_default();
        let limit = began + shortest / OTHERS_AWAITED;
        let mut answers: Vec<_> = renewals.iter().map(|_| None).collect();
        let mut next = asked.next().await;
        while let Some(answered) = next {
            for (at, answer) in answered {
                answers[at] = Some(answer);
            }
            next = self.store.context.timeout_at(limit, asked.next()).await.flatten();
        }
        let late = timed_out("renew", Does::Write, self.store.now().since(began));
        let late = |renewal: &Renewal| Err(late.clone().with_name(&renewal.claim.name));
        renewals
            .iter()
            .zip(answers)
            .map(|(renewal, answer)| answer.unwrap_or_else(|| late(renewal)))
            .collect()
    }
}

/// Renews names of one slot, and again where that has moved to.
async fn renew_in(
    cluster: &Arc<Cluster>,
    slot: u16,
    renewals: &[Renewal],
) -> Vec<Result<RenewAnswer, BackendError>> {
    let mut moves = 0;
    loop {
        let mut pending = Pending { cluster, slot, is_over: false };
        let answers = match cluster.store("renew", slot).await {
            Ok(server) => server.renew_all(renewals).await,
            Err(e) => renewals.iter().map(|r| Err(e.clone().with_name(&r.claim.name))).collect(),
        };
        pending.is_over = true;
        // One script carried them all.
        let has_moved = matches!(answers.first(), Some(Err(e)) if cluster.has_moved(slot, e));
        if !has_moved || moves == MOVES_MAX {
            return answers;
        }
        moves += 1;
    }
}

#[async_trait]
impl LeaseBackend for RedisBackend {
    fn profile(&self) -> &Profile {
        if self.store.is_replicated() { &Self::PROFILE_REPLICATED } else { &Self::PROFILE }
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.refuse(request)?;
        // Also for the time that it takes to find the server.
        let (slot, began) = (self.slot(&request.name), self.store.now());
        let attempt = at!(self, "acquire", slot, server => server.attempt(request, began));
        if let Ok(Attempt::Granted(_)) = attempt {
            self.store.entries.take(&request.owner);
        }
        attempt.map_err(|e| e.with_name(&request.name))
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        match &self.cluster {
            _ if renewals.is_empty() => Vec::new(),
            None => self.store.renew_all(renewals).await,
            Some(cluster) => self.renew_by_slot(cluster, renewals).await,
        }
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let name = &request.claim.name;
        if self.store.entries.take(&request.claim.owner) {
            // An entry that stays expires.
            let _ = Box::pin(queue::leave(self, &request.claim)).await;
        }
        let released = at!(self, "release", self.slot(name), server => server.release(request));
        released.map_err(|e| e.with_name(name))
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        const OP: &str = "inspect";
        let (namespace, mut seen) = self.look(OP, &[name]).await?;
        let seen = seen.pop().ok_or_else(|| strange(OP, Does::Read))??;
        Ok(seen.inspection(name.clone(), namespace))
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.refuse(request)?;
        waiter::start(self, request).await.map_err(|e| e.with_name(&request.name))
    }

    fn facets(&self) -> Facets<'_> {
        let mut facets = Facets::default();
        facets.concurrent_calls = Some(CONCURRENT_CALLS);
        facets.admin = Some(self);
        facets.fenced = Some(self);
        facets.examine = Some(self);
        facets.movable = Some(self);
        facets.sweep = Some(self);
        facets.observe = Some(self);
        facets.last_grants = Some(self);
        facets.waiters = Some(self);
        facets.convert = Some(self);
        facets.grants_permits = self.store.grants_permits();
        facets.checks_rivals = true;
        if self.store.config.recovery_delay {
            facets.forgetful = Some(self);
        }
        // What a quorum asks of a node is one step of one server.
        if self.cluster.is_none() {
            facets.member = Some(self);
        }
        facets
    }

    async fn close(&self) {
        self.store.entries.flush(&self.store.context).await;
        self.store.close();
        if let Some(cluster) = &self.cluster {
            cluster.close();
        }
    }
}
