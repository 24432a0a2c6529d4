//! Wake-ups by record key: from this client's own writes, and from the store's watches if it has any.
//!
//! A store has one watch for all keys, or one for each key that this client waits for or holds.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::select;
use leasehold_core::{BackendContext, BootTime, ErrorKind, OwnerId, Wakeup, Wakeups};
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::error::StoreError;
use crate::options::Options;
use crate::pool::Connect;
use crate::store::Change;

/// Stands for the watch of all keys.
const ALL: &str = "";
const RESUBSCRIBE_AFTER: Duration = Duration::from_secs(1);
const ASK_FOR_PERMISSION_AFTER: Duration = Duration::from_secs(60);
/// A holder's watch starts after this time, so that short holds cost no request. An unused watch ends within it.
const LINGER: Duration = Duration::from_secs(1);
/// A subscription to more keys polls, instead of opening as many connections.
const KEYS_MAX: usize = 16;

/// Stops the watches when it is dropped.
pub(crate) struct Watch(Arc<Feeds>);

struct Feeds {
    connect: Connect,
    context: BackendContext,
    options: Options,
    wakeups: Arc<Wakeups>,
    /// `None` after `stop`.
    by_key: Mutex<Option<HashMap<String, Feed>>>,
}

struct Feed {
    task: AbortHandle,
    subscribers: usize,
    /// This client's holder of the key, and when its grant expires.
    holder: Option<(OwnerId, BootTime)>,
    is_live: bool,
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(crate) struct Subscription {
    pub(crate) wakeup: Wakeup,
    feeds: Arc<Feeds>,
    /// The feeds that it counts in.
    keys: Vec<String>,
    /// Whether they cover all of its keys.
    is_complete: bool,
}

impl Subscription {
    /// Whether the store currently reports the changes of all its keys.
    pub(crate) fn is_live(&self) -> bool {
        self.is_complete
            && self.keys.iter().all(|key| self.feeds.with(key, |feed| feed.is_live) == Some(true))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        for key in &self.keys {
            self.feeds.with(key, |feed| feed.subscribers -= 1);
        }
    }
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.wakeup.fmt(f)
    }
}

impl Watch {
    pub(crate) fn new(connect: Connect, context: BackendContext, options: &Options) -> Self {
        let (options, by_key) = (options.clone(), Mutex::new(Some(HashMap::new())));
        Watch(Arc::new(Feeds { connect, context, options, wakeups: Wakeups::new(), by_key }))
    }

    pub(crate) fn subscribe(&self, keys: &[String]) -> Subscription {
        let wakeup = self.0.wakeups.watch(keys.iter().map(String::as_str));
        let (mut keys, most) = match self.0.options.can_watch {
            true => (vec![ALL.to_owned()], usize::MAX),
            false => (keys.to_vec(), if keys.len() <= KEYS_MAX { self.0.options.key_watches } else { 0 }),
        };
        let wanted = keys.len();
        keys.retain(|key| self.open(key, most, Duration::ZERO, |feed| feed.subscribers += 1));
        Subscription { wakeup, feeds: Arc::clone(&self.0), is_complete: keys.len() == wanted, keys }
    }

    /// For `ttl`, makes `owner` renew at once if another program disturbs its record.
    pub(crate) fn hold(&self, key: &str, owner: OwnerId, ttl: Duration) {
        let holder = Some((owner, self.0.context.now() + ttl));
        self.open(key, self.0.options.key_watches / 2, LINGER, |feed| feed.holder = holder);
    }

    pub(crate) fn let_go(&self, key: &str, owner: OwnerId) {
        self.0.with(key, |feed| feed.holder.take_if(|holder| holder.0 == owner));
        self.0.close_if(key, |feed| !feed.is_live && feed.holder.is_none());
    }

    /// Changes the feed of `key`. A missing one starts after `delay`, unless there are `most` already.
    fn open(&self, key: &str, most: usize, delay: Duration, change: impl FnOnce(&mut Feed)) -> bool {
        let mut by_key = self.0.by_key.lock();
        let Some(feeds) = by_key.as_mut().filter(|feeds| feeds.len() < most || feeds.contains_key(key))
        else {
            return false;
        };
        change(feeds.entry(key.to_owned()).or_insert_with(|| {
            let task = self.0.context.io().spawn(Arc::clone(&self.0).run(key.to_owned(), delay));
            Feed { task: task.abort_handle(), subscribers: 0, holder: None, is_live: false }
        }));
        true
    }

    /// Opens connections outside the pool.
    pub(crate) fn connector(&self) -> Connect {
        Arc::clone(&self.0.connect)
    }

    pub(crate) fn wake(&self, key: &str) {
        self.0.wakeups.wake_ticket(key, "");
    }

    pub(crate) fn stop(&self) {
        self.0.by_key.lock().take();
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Feeds {
    fn with<T>(&self, key: &str, change: impl FnOnce(&mut Feed) -> T) -> Option<T> {
        self.by_key.lock().as_mut()?.get_mut(key).map(change)
    }

    /// Ends the feed of `key` if it has no subscriber and `is_unused`.
    fn close_if(&self, key: &str, is_unused: impl FnOnce(&Feed) -> bool) {
        if let Some(feeds) = &mut *self.by_key.lock()
            && feeds.get(key).is_some_and(|feed| feed.subscribers == 0 && is_unused(feed))
        {
            feeds.remove(key);
        }
    }

    /// Returns false if the watchdog has stopped, which ends sleeps early.
    async fn sleep(&self, pause: Duration) -> bool {
        let until = self.context.now() + pause;
        self.context.sleep_until(until).await;
        self.context.now() >= until
    }

    async fn run(self: Arc<Self>, key: String, delay: Duration) {
        if key == ALL {
            return self.follow(ALL, delay).await;
        }
        let expire = async {
            while self.sleep(LINGER).await {
                let now = self.context.now();
                self.close_if(&key, |feed| feed.holder.is_none_or(|(_, until)| until <= now));
            }
        };
        select(pin!(expire), pin!(self.follow(&key, delay))).await;
    }

    async fn follow(&self, key: &str, mut pause: Duration) {
        while pause.is_zero() || self.sleep(pause).await {
            pause = RESUBSCRIBE_AFTER;
            let subscribe = async {
                let mut connection = (self.connect)().await?;
                let own = key.to_owned();
                let changes = match key {
                    ALL => connection.watch().await?.map(|key| (key, Change::Written)).boxed(),
                    _ => connection.watch_key(key).await?.map(move |change| (own.clone(), change)).boxed(),
                };
                Ok::<_, StoreError>((connection, changes))
            };
            match self
                .context
                .timeout(self.options.connect_timeout + self.options.op_timeout, subscribe)
                .await
            {
                Some(Ok((_connection, mut changes))) => {
                    self.set_live(key, true);
                    while let Some((key, change)) = changes.next().await {
                        self.wakeups.wake_ticket(&key, "");
                        if change == Change::Disturbed
                            && let Some((owner, _)) = self.with(&key, |feed| feed.holder).flatten()
                        {
                            self.context.renew_soon(owner);
                        }
                    }
                    self.set_live(key, false);
                }
                Some(Err(error)) if error.kind() == ErrorKind::PermissionDenied => {
                    pause = ASK_FOR_PERMISSION_AFTER;
                }
                Some(Err(error)) => {
                    pause = error.retry_after().unwrap_or_default().clamp(pause, ASK_FOR_PERMISSION_AFTER)
                }
                None => {}
            }
        }
    }

    /// Wakes the subscribers, because changes may have been missed.
    fn set_live(&self, key: &str, is_live: bool) {
        self.with(key, |feed| feed.is_live = is_live);
        if key == ALL { self.wakeups.wake_all() } else { self.wakeups.wake_ticket(key, "") }
    }
}
