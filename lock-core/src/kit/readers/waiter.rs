//! The wait of the one reader that is in the name's queue.

use std::time::Duration;

use async_trait::async_trait;

use super::{Group, Reader};
use crate::{AcquireRequest, BackendError, Contention, PollWaiter, Waiter};

/// No store announces that a group has reopened or begun, or that a waiting writer has given up. So the reader also
/// polls: while other readers are in its way, while readers hold the name, and while a writer does.
const POLL_TRANSIENT: Duration = Duration::from_millis(200);
const POLL_GROUP: Duration = Duration::from_millis(500);
const POLL_WRITER: Duration = Duration::from_secs(2);

/// Queues under the reader's current owner ID. An entry of an earlier ID would refuse the reader's own attempts.
#[derive(Debug)]
pub(super) struct ReaderWaiter {
    reader: Reader,
    request: AcquireRequest,
    inner: Box<dyn Waiter>,
}

impl ReaderWaiter {
    pub(super) async fn new(reader: Reader, request: &AcquireRequest) -> Result<Self, BackendError> {
        let (request, _) = reader.group_request(request);
        let inner = reader.roster.store.waiter(&request).await?;
        reader.set_queued(true);
        Ok(ReaderWaiter { reader, request, inner })
    }
}

#[async_trait]
impl Waiter for ReaderWaiter {
    async fn wait(&mut self, seen: &Contention) {
        if self.request.owner != self.reader.owner() {
            self.inner = Box::new(PollWaiter::new(self.reader.roster.context.clone()));
            if let Ok(new) = ReaderWaiter::new(self.reader.clone(), &self.request).await {
                *self = new;
                // An attempt must follow a new subscription (I9).
                return;
            }
        }
        let poll = match Group::of(seen.holder.as_ref()) {
            _ if seen.is_transient => POLL_TRANSIENT,
            Some(_) => POLL_GROUP,
            None => POLL_WRITER,
        };
        let remaining =
            seen.remaining.map(|remaining| remaining.min(poll)).or(seen.is_transient.then_some(poll));
        self.inner.wait(&Contention { remaining, ..seen.clone() }).await;
    }

    fn lag(&self) -> Option<Duration> {
        self.inner.lag()
    }

    fn is_first(&self) -> bool {
        self.inner.is_first()
    }

    async fn leave(&mut self) {
        self.reader.set_queued(false);
        self.inner.leave().await;
    }
}
