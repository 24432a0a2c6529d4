//! Calls for a slot that is being migrated between two nodes of a cluster.
//!
//! The source serves a request only if it has all its keys, and never creates one. Otherwise it answers `ASK` or
//! `TRYAGAIN`. The target serves a request that follows `ASKING`, and takes a key that it lacks for one that does not
//! exist. So a script that is sent there while its lease key is still on the source would grant the name again.
//!
//! The rule: a script goes to the target only after the source has answered `ASK` for each of its keys. Such a key
//! never returns to the source, so the target then knows all there is. With some keys on the source and others not, the
//! call is refused, and tried again for a moment. Renewals must not wait for that: they use scripts of one key.

use std::sync::Arc;

use futures_util::future::join_all;
use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, ErrorKind, Renewal};
use redis::Value;

use crate::conn::connector::Purpose;
use crate::conn::wire::Wire;
use crate::core::{Request, Store, code};
use crate::error::{Does, code_and_detail, native, refused};
use crate::keys::What;
use crate::lease::record::{self, millis};
use crate::lease::scripts;

/// Whether the node refused because the slot is being migrated. Nothing was done.
pub(crate) fn is_migrating(error: &BackendError) -> bool {
    matches!(code(error), Some("ASK" | "TRYAGAIN"))
}

/// The node that an `ASK` names. An empty host is that of the node that answered.
pub(crate) fn asked_node(error: &BackendError) -> Option<(&str, u16)> {
    let native = std::error::Error::source(error)?.downcast_ref()?;
    let (_, detail) = code_and_detail(native).filter(|(code, _)| *code == "ASK")?;
    let (host, port) = detail.split_once(' ')?.1.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

impl Store {
    /// Keeps the `ASK` of a script if none of its keys is on this node, and makes it a `TRYAGAIN` otherwise: Redis 6.2
    /// answers `ASK` as soon as one key is missing.
    pub(crate) async fn checked_redirect(
        &self,
        call: Call<'_>,
        wire: &Wire,
        request: &Request,
        ask: BackendError,
    ) -> BackendError {
        if request.keys().count() == 1 {
            return ask;
        }
        let probes = request.keys().map(|key| async move {
            self.ask(call, Does::Read, wire, redis::cmd("PTTL").arg(key), "").await
        });
        let answers = join_all(probes).await;
        if answers.iter().all(|answer| answer.as_ref().is_err_and(|e| asked_node(e) == asked_node(&ask))) {
            return ask;
        }
        let detail = Some("not all keys have moved".to_owned());
        native(call.op(), Does::Write, "", redis::make_extension_error("TRYAGAIN".to_owned(), detail))
    }

    /// Renews in one key alone: the lease or its readers. `group` is the start of the record that readers hold.
    pub(crate) async fn renew_one(
        self: &Arc<Self>,
        renewal: &Renewal,
        what: What,
        group: Option<&[u8]>,
    ) -> Result<Value, BackendError> {
        const OP: &str = "renew";
        if renewal.token_floor.is_some() {
            let message = "the token of this name cannot be raised while its slot is being migrated";
            return Err(refused(OP, ErrorKind::Unavailable, message));
        }
        let call = self.lease_call(OP, renewal.store_ttl);
        self.holds_for(renewal.store_ttl);
        let script = if what == What::Readers { &scripts::RENEW_READER } else { &scripts::RENEW_ONE };
        let mut run = Request::new(script, 1, 4, 256);
        run.arg(self.keys.of(&renewal.claim.name).key(what))
            .arg(record::held_by(&renewal.claim.owner))
            .arg(millis(renewal.store_ttl));
        if let Some(group) = group {
            run.arg(group);
        }
        self.run(call, Does::Write, Purpose::Renewals, &run).await
    }
}
