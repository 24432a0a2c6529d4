//! Removes the floors of free names: all of them on request, or a page for the clean-up.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{Sweep, SweepPage, SweepRequest};
use leasehold_core::{BackendError, LeaseName, async_trait};
use redis::Value;

use super::scan::{NAMES_AT_ONCE, START, Scan, all_of};
use crate::backend::{RedisBackend, at};
use crate::conn::connector::Purpose;
use crate::core::{Request, Store};
use crate::error::{Does, strange};
use crate::keys::What;
use crate::lease::calls::bad_floor;
use crate::lease::scripts;

const OP: &str = "collect";
/// Keys that a page walks over, in about two milliseconds of the server.
const PAGE_KEYS: usize = 2_000;

impl RedisBackend {
    pub(super) async fn collect_all(&self) -> Result<u64, BackendError> {
        let (mut scan, mut removed) = (Scan::new(self, "", What::Floor), 0);
        while let Some(names) = scan.next(OP).await.map_err(|e| after_removing(removed, e))? {
            let batches = self.batches(&names, NAMES_AT_ONCE);
            let calls = batches.iter().map(|names| self.collect_in_slot(names, Duration::ZERO)).collect();
            let counts = all_of(calls).await;
            // Other batches may have succeeded.
            removed += counts.map_err(BackendError::with_unknown_effect)?.into_iter().sum::<u64>();
        }
        Ok(removed)
    }

    async fn collect_in_slot(&self, names: &[&LeaseName], age: Duration) -> Result<u64, BackendError> {
        let slot = names.first().map_or(0, |name| self.slot(name));
        at!(self, OP, slot, server => server.collect(Purpose::Calls, names, age))
    }

    /// One `SCAN`. A cursor is the index of a primary and that server's cursor.
    async fn page(
        &self,
        prefix: &str,
        what: What,
        cursor: &str,
    ) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        let servers = match &self.cluster {
            Some(cluster) => cluster.primaries(OP).await?,
            None => vec![Arc::clone(&self.store)],
        };
        let (index, cursor) = cursor.split_once(':').unwrap_or_default();
        let (index, cursor): (usize, _) = (index.parse().unwrap_or(0), cursor.parse().unwrap_or(START));
        let Some(server) = servers.get(index) else { return Ok(SweepPage::default()) };
        let (cursor, found) = server.scan(OP, Purpose::Calls, prefix, what, cursor, PAGE_KEYS).await?;
        let index = index + usize::from(cursor == START);
        Ok(SweepPage { found, next: (index < servers.len()).then(|| format!("{index}:{cursor}")) })
    }
}

#[async_trait]
impl Sweep for RedisBackend {
    async fn remove_free_names(&self, request: &SweepRequest) -> Result<SweepPage<u64>, BackendError> {
        // An earlier release that restores another node could miss a floor that is being moved.
        if request.is_node {
            return Ok(SweepPage::default());
        }
        let page = self.page("", What::Floor, &request.cursor).await?;
        let batches = self.batches(&page.found, NAMES_AT_ONCE);
        let calls = batches.iter().map(|names| self.collect_in_slot(names, request.age)).collect();
        let counts = all_of(calls).await.map_err(BackendError::with_unknown_effect)?;
        Ok(SweepPage { found: counts.into_iter().sum(), next: page.next })
    }

    async fn reserved_names(&self, cursor: &str) -> Result<SweepPage<Vec<LeaseName>>, BackendError> {
        self.page(LeaseName::RESERVED, What::Mark, cursor).await
    }
}

fn after_removing(removed: u64, error: BackendError) -> BackendError {
    if removed > 0 { error.with_unknown_effect() } else { error }
}

impl Store {
    /// Removes the floors of those names of one slot that are free and were last granted `age` ago or earlier.
    async fn collect(
        self: &Arc<Self>,
        purpose: Purpose,
        names: &[&LeaseName],
        age: Duration,
    ) -> Result<u64, BackendError> {
        let mut run =
            Request::new(&scripts::COLLECT, 1 + 2 * names.len(), 2 + 2 * names.len(), 128 * names.len());
        run.arg(self.keys.namespace_in(names.first().map_or(0, |name| self.keys.slot_of(name))));
        for name in names {
            let keys = self.keys.of(name);
            run.arg(keys.key(What::Lease)).arg(keys.key(What::Floor));
        }
        run.arg(age.as_micros().to_string());
        // A replica has all of a script's writes, or none.
        run.is_forgettable = true;
        match self.run(self.new_call(OP), Does::Write, purpose, &run).await? {
            Value::Int(removed) => u64::try_from(removed).map_err(|_| bad_floor(OP, "namespace")),
            _ => Err(strange(OP, Does::Write)),
        }
    }
}
