//! The downgrade of a writer to a reader.

use std::sync::Arc;

use leasehold_core::{AcquireRequest, BackendError, Claim, Convert, Grant, async_trait};
use redis::Value;

use crate::backend::{RedisBackend, at};
use crate::conn::connector::Purpose;
use crate::core::{Request, Store};
use crate::error::{Does, strange};
use crate::keys::What;
use crate::lease::calls::bad_floor;
use crate::lease::record::{self, floor_millis, millis};
use crate::lease::scripts;

const OP: &str = "convert";

#[async_trait]
impl Convert for RedisBackend {
    async fn convert(&self, from: &Claim, to: &AcquireRequest) -> Result<Option<Grant>, BackendError> {
        Self::PROFILE.refuse(to)?;
        at!(self, OP, self.slot(&to.name), server => server.convert(from, to))
            .map_err(|e| e.with_name(&to.name))
    }
}

impl Store {
    async fn convert(
        self: &Arc<Self>,
        from: &Claim,
        to: &AcquireRequest,
    ) -> Result<Option<Grant>, BackendError> {
        let keys = self.keys.of(&to.name);
        let mut run = Request::new(&scripts::CONVERT, 3, 8, 512);
        run.arg(keys.key(What::Lease)).arg(keys.key(What::Floor)).arg(keys.key(What::Readers));
        run.arg(record::held_by(&from.owner))
            .arg(record::held(&to.owner, 0, &to.holder_info))
            .arg(millis(to.store_ttl))
            .arg(floor_millis(to.store_ttl))
            .arg(to.owner.fingerprint());
        let call = self.lease_call(OP, to.store_ttl);
        match self.run(call, Does::Write, Purpose::Calls, &run).await? {
            Value::BulkString(token) => {
                let token = record::token(&token).ok_or_else(|| strange(OP, Does::Write))?;
                self.holds_for(to.store_ttl);
                Ok(Some(Grant::of(to, token)))
            }
            Value::Int(0) => Ok(None),
            Value::Int(-1) => Err(bad_floor(OP, "floor")),
            _ => Err(strange(OP, Does::Write)),
        }
    }
}
