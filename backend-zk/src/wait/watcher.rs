//! Watches names without a node in their queues: one persistent recursive watch, whatever their number.
//!
//! The watch is on the name's directory, or for several names on the parent of all directories. It ends with its connection,
//! because the servers replay no event that it missed. That signals the watcher, whose next `inspect` sets a new one.

use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use leasehold_core::{BackendError, Inspection, LeaseName, Watcher, async_trait};
use tokio::sync::{mpsc, oneshot};
use zookeeper_client::{AddWatchMode, EventType, PersistentWatcher};

use crate::core::Store;
use crate::error::{Does, ERRORS, OrError};
use crate::keys::KEPT;

const OP: &str = "watch";

pub(crate) struct ZkWatcher {
    store: Arc<Store>,
    names: Vec<LeaseName>,
    /// The paths that were deleted in the names' directories. Closed when the watch has ended.
    deleted: Option<mpsc::UnboundedReceiver<String>>,
    /// The nodes that held or kept a name at the last `inspect`, with the position of that name.
    armed: HashMap<String, usize>,
    is_signalled: bool,
    released: Option<usize>,
}

impl ZkWatcher {
    /// The first `inspect` sets the watch.
    pub(crate) fn new(store: &Arc<Store>, names: &[LeaseName]) -> Self {
        let (store, names) = (Arc::clone(store), names.to_vec());
        ZkWatcher { store, names, deleted: None, armed: HashMap::new(), is_signalled: false, released: None }
    }

    async fn subscribe(&self) -> Result<mpsc::UnboundedReceiver<String>, BackendError> {
        let (store, io) = (Arc::clone(&self.store), self.store.link.context.io());
        let dirs: HashSet<String> = self.names.iter().map(|name| store.keys.dir(name)).collect();
        let path = match &self.names[..] {
            [name] => store.keys.dir(name),
            _ => store.keys.leases(),
        };
        let ((sender, deleted), (reply, replied)) = (mpsc::unbounded_channel(), oneshot::channel());
        drop(io.spawn(async move {
            let lock = Arc::clone(&store.watch_changes);
            let mut watch = match add_watch(store, &path).await {
                Ok(watch) => watch,
                Err(error) => return drop(reply.send(Err(error))),
            };
            drop(reply.send(Ok(())));
            forward(&mut watch, &dirs, sender).await;
            let _changing = lock.lock().await;
            drop(watch);
        }));
        // An error means that the I/O runtime is gone.
        replied.await.map_err(|_| ERRORS.stopped(OP, Does::Read))??;
        Ok(deleted)
    }
}

async fn add_watch(store: Arc<Store>, path: &str) -> Result<PersistentWatcher, BackendError> {
    let call = store.link.begin(OP);
    let session = store.pool.control(&store.link, call).await?;
    let client = session.client().or_error(OP)?;
    // Whoever is before us has a time limit too.
    let _changing = store.watch_changes.lock().await;
    let adding = async { client.watch(path, AddWatchMode::PersistentRecursive).await };
    store.link.send(call, Does::Read, adding).await.or_error(OP)
}

/// Passes on the deletes in `dirs`, until the watcher is dropped or the connection ends.
async fn forward(
    watch: &mut PersistentWatcher,
    dirs: &HashSet<String>,
    sender: mpsc::UnboundedSender<String>,
) {
    loop {
        let event = match select(pin!(watch.changed()), pin!(sender.closed())).await {
            Either::Left((event, _)) if event.event_type != EventType::Session => event,
            _ => return,
        };
        let is_watched = event.path.rsplit_once('/').is_some_and(|(dir, _)| dirs.contains(dir));
        if is_watched && event.event_type == EventType::NodeDeleted {
            drop(sender.send(event.path));
        }
    }
}

#[async_trait]
impl Watcher for ZkWatcher {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        self.store.link.refuse_closed(OP)?;
        match self.deleted.as_mut().filter(|deleted| !deleted.is_closed()) {
            Some(deleted) => while deleted.try_recv().is_ok() {},
            None => self.deleted = Some(self.subscribe().await?),
        }
        let read = self.store.inspect_many(&self.names).await?;
        self.armed.clear();
        (self.is_signalled, self.released) = (false, None);
        for (at, (seen, line)) in read.iter().enumerate() {
            let dir = self.store.keys.dir(&seen.name);
            let holders: HashSet<&str> = seen.holders.iter().map(|it| it.fingerprint.as_str()).collect();
            let places =
                line.places.iter().filter(|place| holders.contains(place.tag.fingerprint().as_str()));
            let nodes = places.map(|place| place.to_text()).chain(line.is_kept.then(|| KEPT.to_owned()));
            self.armed.extend(nodes.map(|node| (format!("{dir}/{node}"), at)));
        }
        Ok(read.into_iter().map(|(seen, _)| seen).collect())
    }

    async fn changed(&mut self) {
        let Some(deleted) = &mut self.deleted else { return std::future::pending().await };
        while !self.is_signalled {
            let path = deleted.recv().await;
            self.released = path.as_ref().and_then(|path| self.armed.get(path)).copied();
            self.is_signalled = path.is_none() || self.released.is_some();
        }
    }

    fn released(&self) -> Option<usize> {
        self.released
    }
}

leasehold_backend_common::debug_one_field!(ZkWatcher, names = names.len());
