//! Defects in watching several names, and in converting a grant.

use async_trait::async_trait;

use super::Defective;
use crate::mutant::{Mutant, is_planted};
use crate::{AcquireRequest, BackendError, Claim, Convert, Grant, Inspection, LeaseName, Observe, Watcher};

#[async_trait]
impl Observe for Defective {
    async fn inspect_many(&self, names: &[LeaseName]) -> Result<Vec<Inspection>, BackendError> {
        let mut found = self.store.inspect_many(names).await?;
        if is_planted(Mutant::ManyAreSorted) {
            found.sort_by(|a, b| a.name.cmp(&b.name));
        }
        Ok(found)
    }

    async fn watch(&self, names: &[LeaseName]) -> Result<Box<dyn Watcher>, BackendError> {
        let all = self.store.watch(names).await?;
        if !is_planted(Mutant::WatcherSeesFirstNameOnly) {
            return Ok(all);
        }
        Ok(Box::new(Partial { all, first: self.store.watch(&names[..1]).await? }))
    }
}

#[derive(Debug)]
struct Partial {
    all: Box<dyn Watcher>,
    first: Box<dyn Watcher>,
}

#[async_trait]
impl Watcher for Partial {
    async fn inspect(&mut self) -> Result<Vec<Inspection>, BackendError> {
        self.all.inspect().await
    }

    async fn changed(&mut self) {
        self.first.changed().await;
    }
}

#[async_trait]
impl Convert for Defective {
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, BackendError> {
        let (mut from, mut stored) = (from.clone(), to.clone());
        if is_planted(Mutant::ConversionKeepsTheOwner) {
            stored.owner = from.owner;
        }
        if is_planted(Mutant::ConversionIsBlind) {
            let holder = self.store.contents().records.get(&to.name).and_then(|record| record.owner);
            from.owner = holder.unwrap_or(from.owner);
        }
        Ok(self.store.convert(&from, &stored).await?.map(|grant| Grant { owner: to.owner, ..grant }))
    }
}
