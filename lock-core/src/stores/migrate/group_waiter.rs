//! The wait of a migrating reader on a store whose readers form groups.
//!
//! A group takes the entries of the name's queue for writers, and admits nobody while there are any. So a reader polls. Only
//! once a writer has overtaken it does it queue, or writers could starve it, and it leaves as soon as readers hold the name.
//! As on a plain URL, only the holder of the name's gate queues, so other readers can tell its entry from a writer's.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;

use super::groups::is_group;
use super::sharing::{Member, Members};
use super::store::SideStore;
use crate::kit::names::Names;
use crate::types::sync::MutexExt;
use crate::{
    AcquireRequest, Attempt, BackendContext, BootTime, Claim, Contention, LeaseBackend, OwnerId, PollWaiter,
    QueueEntry, ReleaseRequest, RenewAnswer, Renewal, Token, Waiter,
};

/// How soon a queued reader notices that another one has started a group. No store announces that.
const QUEUED_POLL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct GroupWaiter {
    members: Arc<Mutex<Members>>,
    store: SideStore,
    request: AcquireRequest,
    context: BackendContext,
    first_writer: Option<Token>,
    /// The gate that it may hold, and when it has to be renewed.
    gate: Option<(Claim, BootTime)>,
    /// The queue entry, and its owner: the reader that makes the attempts.
    queued: Option<(Box<dyn Waiter>, Arc<Member>)>,
    polling: PollWaiter,
}

impl GroupWaiter {
    pub(super) fn new(
        members: Arc<Mutex<Members>>,
        store: SideStore,
        request: AcquireRequest,
        context: BackendContext,
    ) -> Self {
        let polling = PollWaiter::new(context.clone());
        GroupWaiter {
            members,
            store,
            request,
            context,
            first_writer: None,
            gate: None,
            queued: None,
            polling,
        }
    }

    fn member(&self) -> Option<Arc<Member>> {
        self.members.locked().find(&self.request.claim())
    }

    /// As short as a queue entry's, because a killed waiter keeps the gate until it expires.
    fn gate_ttl(&self) -> Duration {
        self.request.store_ttl.min(QueueEntry::TTL_MAX.max(self.store.profile().ttl_min))
    }

    /// Takes the gate, and then a place in the queue.
    async fn enqueue(&mut self) -> Option<()> {
        self.leave().await;
        let (member, gate) = (self.member()?, Names::new(&self.request.name)?.gate());
        let mut ask = AcquireRequest::new(gate, OwnerId::random(), self.gate_ttl(), self.context.now());
        ask.holder_info = self.request.holder_info.clone();
        self.gate = Some((ask.claim(), ask.sent_at + ask.store_ttl / 3));
        let Attempt::Granted(grant) = self.store.acquire(&ask).await.ok()? else {
            self.gate = None;
            return None;
        };
        self.gate = Some((grant.claim(), ask.sent_at + ask.store_ttl / 3));
        self.queued = Some((member.reader.waiter(&self.request).await.ok()?, member));
        Some(())
    }

    /// Whether it still has the gate, and its entry still belongs to the reader. A failed attempt replaces the reader, whom
    /// the old entry would refuse.
    async fn keeps_place(&mut self) -> bool {
        let (member, now, ttl) = (self.member(), self.context.now(), self.gate_ttl());
        let (Some((_, owner)), Some((claim, due))) = (&self.queued, &mut self.gate) else { return false };
        if !member.is_some_and(|member| Arc::ptr_eq(&member, owner)) {
            return false;
        }
        if now < *due {
            return true;
        }
        let answer = self.store.renew(&[Renewal::new(claim.clone(), ttl, now)]).await.pop();
        *due = now + ttl / 3;
        matches!(answer, Some(Ok(RenewAnswer::Renewed { .. })))
    }
}

impl Drop for GroupWaiter {
    fn drop(&mut self) {
        if let Some((claim, _)) = self.gate.take() {
            let (store, request) = (self.store.clone(), ReleaseRequest::new(claim, self.context.now()));
            // If this fails, the gate expires.
            drop(self.context.io().spawn(async move { drop(store.release(&request).await) }));
        }
    }
}

#[async_trait]
impl Waiter for GroupWaiter {
    async fn wait(&mut self, seen: &Contention) {
        if self.queued.is_some() && !self.keeps_place().await {
            // The entry may have been what refused the reader.
            return self.leave().await;
        }
        if let Some(holder) = seen.holder.as_ref().filter(|holder| !is_group(holder)) {
            let is_overtaken = *self.first_writer.get_or_insert(holder.token) != holder.token;
            if is_overtaken && self.queued.is_none() && self.enqueue().await.is_some() {
                // An attempt must follow a new subscription (I9).
                return;
            }
        }
        if self.queued.is_none() || seen.holder.as_ref().is_some_and(is_group) {
            self.leave().await;
        }
        let Some((queued, _)) = &mut self.queued else { return self.polling.wait(seen).await };
        let remaining = Some(seen.remaining.map_or(QUEUED_POLL, |remaining| remaining.min(QUEUED_POLL)));
        queued.wait(&Contention { remaining, ..seen.clone() }).await;
    }

    fn is_first(&self) -> bool {
        self.queued.as_ref().is_some_and(|(queued, _)| queued.is_first())
    }

    async fn leave(&mut self) {
        if let Some((mut queued, _)) = self.queued.take() {
            queued.leave().await;
        }
        if let Some((claim, _)) = self.gate.clone() {
            // If this fails, the gate expires.
            drop(self.store.release(&ReleaseRequest::new(claim, self.context.now())).await);
            self.gate = None;
        }
    }
}
