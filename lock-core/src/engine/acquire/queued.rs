//! A caller's entry in the store's queue. Its removal is a pending write, so a waiter that has stopped blocks nobody.

use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::types::sync::guarded;
use crate::{Expiry, LeaseClient, LeaseName, OwnerId, QueueEntry, Waiter, WriteKind};

/// How long a caller stays for the removal of its entry.
const LEAVE_LIMIT: Duration = Duration::from_millis(250);

/// How long an exit waits for the removal of an entry that expires within seconds anyway. One that lives as long as its session
/// would block the name for a whole TTL, so it gets all the time that the removal has.
const EXIT_LIMIT: Duration = Duration::from_secs(2);

/// The waiter of one acquire, if it has one. Dropping this removes the entry in the background.
pub(super) struct Queued<'a> {
    client: &'a LeaseClient,
    name: &'a LeaseName,
    /// An entry belongs to one owner, and the owner changes after an unknown outcome.
    pub(super) waiter: Option<(OwnerId, Box<dyn Waiter>)>,
}

impl<'a> Queued<'a> {
    pub(super) fn new(client: &'a LeaseClient, name: &'a LeaseName) -> Self {
        Queued { client, name, waiter: None }
    }

    /// Leaves the queue for a caller that stays. Its owner may join again, so this waiter must not outlive the call.
    pub(super) async fn step_out(&mut self) {
        if let Some((_, mut waiter)) = self.waiter.take() {
            self.client.by(self.client.now() + LEAVE_LIMIT, waiter.leave()).await;
        }
    }

    /// Leaves the queue for good. A slow removal continues in the background.
    pub(super) async fn leave(&mut self) {
        if let Some(removal) = self.remove() {
            self.client.by(self.client.now() + LEAVE_LIMIT, removal).await;
        }
    }

    /// Starts the removal, and returns its task unless it has ended at once.
    fn remove(&mut self) -> Option<tokio::task::JoinHandle<()>> {
        let (_, mut waiter) = self.waiter.take().filter(|_| !self.client.is_inherited())?;
        let (context, now) = (self.client.0.watchdog.context(), self.client.now());
        let is_in_session = matches!(self.client.profile().expiry, Expiry::Session | Expiry::Mixed);
        let helps_until = now + if is_in_session { QueueEntry::TTL_MAX } else { EXIT_LIMIT };
        let ticket = self.client.0.pending.add(WriteKind::Leave, self.name, now, helps_until);
        let io = context.io().clone();
        let mut removal: BoxFuture<'static, ()> = Box::pin(async move {
            // By then the entry has expired, or a backend whose entries last longer takes over when its waiter is dropped.
            context.timeout(QueueEntry::TTL_MAX, waiter.leave()).await;
            drop((waiter, ticket));
        });
        // The first step is taken here, so that the caller's next acquire does not overtake it.
        let mut is_pending = false;
        guarded(|| {
            let _runtime = io.enter();
            is_pending = removal.poll_unpin(&mut Context::from_waker(Waker::noop())).is_pending();
        });
        is_pending.then(|| io.spawn(removal))
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.remove();
    }
}
