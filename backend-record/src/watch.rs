//! Wake-ups by record key: from this client's own writes, and from the store's watch if it has one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt;
use leasehold_core::{BackendContext, Wakeup, Wakeups};
use tokio::task::AbortHandle;

use crate::error::StoreError;
use crate::options::Options;
use crate::pool::Connect;

const RESUBSCRIBE_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Watch {
    feed: Arc<Feed>,
    /// Started by the first subscription.
    task: OnceLock<Option<AbortHandle>>,
}

struct Feed {
    connect: Connect,
    context: BackendContext,
    timeout: Duration,
    wakeups: Arc<Wakeups>,
    is_live: AtomicBool,
}

impl Watch {
    pub(crate) fn new(connect: Connect, context: BackendContext, options: &Options) -> Self {
        let (timeout, is_live) = (options.op_timeout, AtomicBool::new(false));
        let feed = Arc::new(Feed { connect, context, timeout, wakeups: Wakeups::new(), is_live });
        Watch { feed, task: if options.can_watch { OnceLock::new() } else { OnceLock::from(None) } }
    }

    pub(crate) fn subscribe(&self, keys: &[String]) -> Wakeup {
        let feed = &self.feed;
        let wakeup = feed.wakeups.watch(keys.iter().map(String::as_str));
        self.task.get_or_init(|| Some(feed.context.io().spawn(Arc::clone(feed).run()).abort_handle()));
        wakeup
    }

    pub(crate) fn wake(&self, key: &str) {
        self.feed.wakeups.wake_ticket(key, "");
    }

    /// Whether the store currently reports changes.
    pub(crate) fn is_live(&self) -> bool {
        self.feed.is_live.load(Ordering::Relaxed)
    }

    pub(crate) fn stop(&self) {
        if let Some(task) = self.task.get_or_init(|| None) {
            task.abort();
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Feed {
    async fn run(self: Arc<Self>) {
        loop {
            let subscribe = async {
                let mut connection = (self.connect)().await?;
                let changes = connection.watch().await?;
                Ok::<_, StoreError>((connection, changes))
            };
            if let Some(Ok((_connection, mut changes))) = self.context.timeout(self.timeout, subscribe).await
            {
                self.set_live(true);
                while let Some(key) = changes.next().await {
                    self.wakeups.wake_ticket(&key, "");
                }
                self.set_live(false);
            }
            let retry_at = self.context.now() + RESUBSCRIBE_AFTER;
            self.context.sleep_until(retry_at).await;
            // Sleeps end early once the watchdog has stopped.
            if self.context.now() < retry_at {
                return;
            }
        }
    }

    /// Wakes everybody, because changes may have been missed.
    fn set_live(&self, is_live: bool) {
        self.is_live.store(is_live, Ordering::Relaxed);
        self.wakeups.wake_all();
    }
}
