//! Reads and watches of several names.
//!
//! A release publishes only if its record is marked, so a watcher's read marks the grants that it returns. A cluster
//! forwards every message to all its nodes, so a watcher subscribes to all its channels on one of them.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use leasehold_backend_common::listen::Subscription;
use leasehold_core::{BackendError, Inspection, LeaseName, Observe, Watcher, async_trait};

use crate::backend::{RedisBackend, at};
use crate::conn::connector::Purpose;
use crate::core::Store;
use crate::error::{Does, strange};
use crate::keys::What;
use crate::lease::calls::Reading;
use crate::wait::listener::Subscriber;

const OP: &str = "inspect";
/// A script blocks the server, with up to four commands for each name.
const NAMES_AT_ONCE: usize = 1_024;

#[async_trait]
impl Observe for RedisBackend {
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        self.inspect_all(names, Reading::Holders).await
    }

    async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError> {
        let slot = names.first().map_or(0, |name| self.slot(name));
        let store = self.server("watch", slot).await?;
        let subscription = subscribe(&store, names).await.inspect_err(|e| _ = self.has_moved(slot, e))?;
        Ok(Box::new(RedisWatcher { backend: self.clone(), names: names.to_vec(), slot, store, subscription }))
    }
}

impl RedisBackend {
    /// One script for each slot, all at once.
    async fn inspect_all(
        &self,
        names: &[LeaseName],
        reading: Reading<'_>,
    ) -> Result<Vec<Inspection>, BackendError> {
        let batches = self.batches(names, NAMES_AT_ONCE);
        let looks: Vec<_> = batches.iter().map(|batch| self.inspect_batch(batch, reading)).collect();
        let mut found = HashMap::with_capacity(names.len());
        for batch in join_all(looks).await {
            found.extend(batch?.into_iter().map(|seen| (seen.name.clone(), seen)));
        }
        let in_order = names.iter().map(|name| found.get(name).cloned());
        in_order.collect::<Option<_>>().ok_or_else(|| strange(OP, Does::Read))
    }

    async fn inspect_batch(
        &self,
        names: &[&LeaseName],
        reading: Reading<'_>,
    ) -> Result<Vec<Inspection>, BackendError> {
        let slot = names.first().map_or(0, |name| self.slot(name));
        let (namespace, seen) =
            at!(self, OP, slot, server => server.look(server.new_call(OP), Purpose::Calls, names, reading))?;
        names.iter().zip(seen).map(|(&name, seen)| Ok(seen?.inspection(name.clone(), namespace))).collect()
    }
}

async fn subscribe(store: &Arc<Store>, names: &[LeaseName]) -> Result<Subscription, BackendError> {
    let channels = names.iter().map(|name| store.keys.of(name).key(What::Channel)).collect();
    store.hub.watch_topics::<Subscriber>(store, channels).await
}

#[derive(Debug)]
struct RedisWatcher {
    backend: RedisBackend,
    names: Vec<LeaseName>,
    /// The subscription follows this slot, so that it leaves a node that has failed.
    slot: u16,
    store: Arc<Store>,
    subscription: Subscription,
}

#[async_trait]
impl Watcher for RedisWatcher {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        let store = self.backend.server(OP, self.slot).await?;
        // If this fails, the old subscription stays, and the next call tries again.
        if !Arc::ptr_eq(&store, &self.store)
            && let Ok(subscription) = subscribe(&store, &self.names).await
        {
            (self.subscription, self.store) = (subscription, store);
        }
        // The read shows the releases so far.
        self.subscription.notified().now_or_never();
        self.backend.inspect_all(&self.names, Reading::Watched).await
    }

    async fn changed(&mut self) {
        self.subscription.notified().await;
    }
}
