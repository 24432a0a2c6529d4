//! Watches several names on one stream.
//!
//! As for a [waiter](crate::wait::waiter), the watch starts at the current revision and the read follows it, because etcd
//! serves a watch of a past revision only every 100 ms.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{ResponseHeader, WatchOptions, WatchStream};
use futures_util::future::select;
use leasehold_backend_common::task::AbortOnDrop;
use leasehold_core::{BackendError, BootTime, Inspection, LeaseName, Watcher, async_trait};
use tokio::sync::{oneshot, watch};

use super::span::Span;
use crate::conn::watch::{ends_record, open_watch};
use crate::core::Store;
use crate::error::OrError;

const OP: &str = "watch";

/// The polling period while the servers refuse the watch.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// Requests that are sent before their acknowledgements are read.
const CREATES_AT_ONCE: usize = 64;

#[derive(Debug)]
pub(super) struct EtcdWatcher {
    store: Arc<Store>,
    names: Vec<LeaseName>,
    subscription: Option<Subscription>,
    /// The revision and time of the last read.
    revision: i64,
    read_at: BootTime,
}

#[derive(Debug)]
struct Subscription {
    /// The last revision that ended a record, and the position of its name. Closed when the stream or its connection ends.
    ended: watch::Receiver<(i64, usize)>,
    /// Until the first read: the revision at which the watch began, and the signal to watch again.
    unchecked: Option<(i64, oneshot::Sender<()>)>,
    _reader: AbortOnDrop,
}

impl EtcdWatcher {
    pub(super) fn new(store: &Arc<Store>, names: &[LeaseName]) -> Self {
        let (store, read_at) = (Arc::clone(store), store.link.now());
        EtcdWatcher { store, names: names.to_vec(), subscription: None, revision: 0, read_at }
    }

    /// `None` if the servers refuse, as they do for an expired login until a read has renewed it.
    async fn subscribe(&self) -> Result<Option<Subscription>, BackendError> {
        let (link, keys) = (&self.store.link, &self.store.keys);
        let watches: Vec<_> = Span::cover(&self.names).iter().map(|span| span.watch(keys)).collect();
        let Some(((key, options), others)) = watches.split_first() else { return Ok(None) };
        let call = link.begin(OP);
        let (mut stream, first, conn) = open_watch(link, key, options.clone(), call).await.or_error(OP)?;
        let Some(first) = first.filter(|first| first.created() && !first.canceled()) else { return Ok(None) };
        if link.context.timeout_at(call.deadline(), add(&mut stream, others)).await.flatten().is_none() {
            return Ok(None);
        }
        // A range can contain other names.
        let watched: HashMap<_, _> =
            self.names.iter().map(|name| keys.lease(name).into_bytes()).zip(0..).collect();
        let (members, (mut requests, mut responses)) = (Arc::clone(&link.members), stream.split());
        let ((signal, ended), (repeat, repeated)) = (watch::channel((0, 0)), oneshot::channel());
        let reader = link.context.io().spawn(async move {
            let reading = pin!(async {
                while let Ok(Some(response)) = responses.message().await
                    && !response.canceled()
                {
                    let ends = response.events().iter().filter(|event| ends_record(event));
                    for kv in ends.filter_map(|event| event.kv()) {
                        if let Some(&at) = watched.get(kv.key()) {
                            signal.send_modify(|last: &mut (i64, usize)| {
                                *last = (kv.mod_revision(), at).max(*last)
                            });
                        }
                    }
                }
            });
            let repeating = pin!(async {
                if repeated.await.is_ok() {
                    for (key, options) in watches {
                        // It fails only on a broken stream, which ends the reading too.
                        let _ = requests.watch(key, Some(options)).await;
                    }
                }
                std::future::pending::<()>().await;
            });
            select(reading, select(repeating, pin!(members.left(conn)))).await;
        });
        // A proxy acknowledges without a revision.
        let since = first.header().map(ResponseHeader::revision).filter(|since| *since > 0);
        let (unchecked, _reader) = (since.map(|since| (since, repeat)), AbortOnDrop(reader.abort_handle()));
        Ok(Some(Subscription { ended, unchecked, _reader }))
    }
}

/// Adds watches to a stream, and waits until they are in place. Events are dropped, because a read follows.
async fn add(stream: &mut WatchStream, watches: &[(String, WatchOptions)]) -> Option<()> {
    for some in watches.chunks(CREATES_AT_ONCE) {
        for (key, options) in some {
            stream.watch(key.as_str(), Some(options.clone())).await.ok()?;
        }
        let mut missing = some.len();
        while missing > 0 {
            let response = stream.message().await.ok()?.filter(|response| !response.canceled())?;
            missing -= usize::from(response.created());
        }
    }
    Some(())
}

#[async_trait]
impl Watcher for EtcdWatcher {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        if self.subscription.as_ref().is_none_or(|it| it.ended.has_changed().is_err()) {
            self.subscription = self.subscribe().await?;
        }
        let (seen, revision) = self.store.inspect_many(&self.names).await?;
        (self.revision, self.read_at) = (revision, self.store.link.now());
        let unchecked = self.subscription.as_mut().and_then(|it| it.unchecked.take());
        // A write that raced with the creation of the watch delays it like a past revision.
        if let Some((_, repeat)) = unchecked.filter(|(since, _)| *since < revision) {
            let _ = repeat.send(());
        }
        Ok(seen)
    }

    async fn changed(&mut self) {
        let revision = self.revision;
        match &mut self.subscription {
            // A broken stream may have lost an event, so it counts as one.
            Some(subscription) => drop(subscription.ended.wait_for(|(ended, _)| *ended > revision).await),
            None if self.names.is_empty() => std::future::pending().await,
            None => self.store.link.context.sleep_until(self.read_at + POLL_EVERY).await,
        }
    }

    fn released(&self) -> Option<usize> {
        let (ended, at) = *self.subscription.as_ref()?.ended.borrow();
        (ended > self.revision).then_some(at)
    }
}
