//! Turns an exclusive grant into a [reader's](super::readers), or a [joint](super::joint) one.
//!
//! One compare-and-swap writes the new owner and moves the key off the shared etcd lease. The key keeps its creation
//! revision, and so its token. Every write for the old owner compares the old record, so none can follow.

use std::time::Duration;

use etcd_client::{Compare, CompareOp, PutOptions, TxnOp};
use leasehold_core::{AcquireRequest, BackendError, Claim, Convert, Effect, Grant, async_trait};

use crate::backend::EtcdBackend;
use crate::core::{Store, TRIES_MAX};
use crate::error::ERRORS;
use crate::lease::adopt::Adopted;
use crate::lease::readers::key::{ReaderRecord, numbered};
use crate::lease::record::{KeyRecord, Meta};
use crate::lease::release::Ended;
use crate::lease::shared_lease::{grant, seconds};

const OP: &str = "convert";

#[async_trait]
impl Convert for EtcdBackend {
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, BackendError> {
        Self::PROFILE.refuse(to)?;
        let store = &self.store;
        store.link.members.refuse_two_clusters(OP).map_err(|e| e.with_name(&to.name))?;
        // After an unknown outcome, a release of the new owner writes a tombstone, as it does for an acquire.
        let asking = store.asking(to.owner);
        let answer = store.convert(from, to).await;
        if !answer.as_ref().is_err_and(|error| error.effect() == Effect::Unknown) {
            asking.settled();
        }
        let Some(Adopted::Kept { token, anchor, ttl }) = answer.map_err(|e| e.with_name(&to.name))? else {
            return Ok(None);
        };
        store.table.remove(&from.owner);
        let mut grant = Grant::of(to, token);
        (grant.anchor, grant.ttl) = (anchor, ttl);
        Ok(Some(grant))
    }
}

impl Store {
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Adopted>, BackendError> {
        let (call, ttl_s) = (self.link.begin_within(OP, to.store_ttl), seconds(to.store_ttl));
        let key = self.keys.lease(&to.name);
        // Readers would take it for a waiting writer's.
        self.end_lingering(&from.owner, call).await;
        let mut seen = self.read(&to.name, call).await?;
        for _ in 0..TRIES_MAX {
            let Some(found) = seen else { return Ok(None) };
            let anchor = self.link.now();
            if found.record.is_group() {
                // An earlier call, or an earlier copy of this one's write.
                let token = self.readers(&to.name, call).prolong(&[to.owner], ttl_s).await;
                let token = token.map_err(BackendError::with_unknown_effect)?.remove(&to.owner);
                return Ok(token.map(|token| Adopted::Kept {
                    token,
                    anchor,
                    ttl: Duration::from_secs(ttl_s),
                }));
            }
            // Other names can keep the key of an expired grant alive until the sweeper deletes it.
            let held = self.table.held(&from.owner, &from.name);
            if found.record.owner != Some(from.owner)
                || held.is_some_and(|held| held.is_ending || held.expires <= anchor)
            {
                return Ok(None);
            }
            let (lease, _) = grant(&self.link, ttl_s, call).await?;
            let mut compares = found.is_same(&key);
            compares.push(Compare::create_revision(self.keys.gone(&to.owner), CompareOp::Equal, 0));
            let KeyRecord { epoch, base, acquired_ms, .. } = found.record;
            let stem = self.keys.readers(&to.name);
            let mut writes =
                ReaderRecord::new(to, 0, acquired_ms).put_alone(&stem, &numbered(&stem, 0), lease);
            let record = KeyRecord::of_group(&to.owner, Meta { epoch, base }, ttl_s, acquired_ms);
            writes.push(TxnOp::put(
                key.as_str(),
                record.to_text(),
                Some(PutOptions::new().with_lease(lease)),
            ));
            match self.replace(&key, compares, writes, call).await? {
                Ended::Done => {
                    return Ok(Some(Adopted::Kept {
                        token: found.token,
                        anchor,
                        ttl: Duration::from_secs(ttl_s),
                    }));
                }
                Ended::Instead(other) | Ended::Unclear(other) => seen = other,
            }
        }
        // The last write may have been applied by an earlier copy.
        Err(ERRORS.busy(OP).with_unknown_effect())
    }
}
