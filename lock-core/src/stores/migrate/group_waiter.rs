//! The wait of a migrating reader on a store whose readers form groups.
//!
//! A group takes the entries of the name's queue for writers, and admits nobody while there are any. So a reader polls. Only
//! once a writer has overtaken it does it queue, or writers could starve it, and it leaves as soon as readers hold the name.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::groups::is_group;
use super::sharing::Member;
use crate::{AcquireRequest, BackendContext, Contention, PollWaiter, Token, Waiter};

/// How soon a queued reader notices that another one has started a group. No store announces that.
const QUEUED_POLL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct GroupWaiter {
    /// The reader that makes the attempts, and so has to own the queue entry.
    member: Arc<Member>,
    request: AcquireRequest,
    first_writer: Option<Token>,
    queued: Option<Box<dyn Waiter>>,
    polling: PollWaiter,
}

impl GroupWaiter {
    pub(super) fn new(member: Arc<Member>, request: AcquireRequest, context: BackendContext) -> Self {
        GroupWaiter { member, request, first_writer: None, queued: None, polling: PollWaiter::new(context) }
    }
}

#[async_trait]
impl Waiter for GroupWaiter {
    async fn wait(&mut self, seen: &Contention) {
        match &seen.holder {
            Some(holder) if is_group(holder) => self.leave().await,
            Some(writer)
                if *self.first_writer.get_or_insert(writer.token) != writer.token
                    && self.queued.is_none() =>
            {
                self.queued = self.member.reader.waiter(&self.request).await.ok();
                if self.queued.is_some() {
                    // An attempt must follow a new subscription (I9).
                    return;
                }
            }
            _ => {}
        }
        let Some(queued) = &mut self.queued else { return self.polling.wait(seen).await };
        let remaining = Some(seen.remaining.map_or(QUEUED_POLL, |remaining| remaining.min(QUEUED_POLL)));
        queued.wait(&Contention { remaining, ..seen.clone() }).await;
    }

    fn is_first(&self) -> bool {
        self.queued.as_ref().is_some_and(|queued| queued.is_first())
    }

    async fn leave(&mut self) {
        if let Some(mut queued) = self.queued.take() {
            queued.leave().await;
        }
    }
}
