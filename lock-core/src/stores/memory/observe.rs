//! Reads and watches of several names.

use async_trait::async_trait;

use super::MemoryBackend;
use crate::{BackendError, Inspection, LeaseName, Observe, Wakeup, Watcher};

#[async_trait]
impl Observe for MemoryBackend {
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        let now = self.context.now();
        let contents = self.open("inspect")?;
        let found: Vec<_> = names.iter().map(|name| contents.inspect(name, now)).collect();
        drop(contents);
        Ok(found.into_iter().map(|inspection| self.with_waiters(inspection)).collect())
    }

    async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError> {
        self.open("watch").map(drop)?;
        let wakeup = self.store.wakeups.watch(names.iter().map(LeaseName::as_str));
        Ok(Box::new(MemoryWatcher { backend: self.clone(), names: names.to_vec(), wakeup }))
    }
}

#[derive(Debug)]
struct MemoryWatcher {
    backend: MemoryBackend,
    names: Vec<LeaseName>,
    wakeup: Wakeup,
}

#[async_trait]
impl Watcher for MemoryWatcher {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        self.backend.inspect_many(&self.names).await
    }

    async fn changed(&mut self) {
        self.wakeup.woken().await;
    }
}
