//! Whether the login may do what leases need: asked when connecting, not when the first lease cannot be released.
//!
//! 1. One transaction reads and writes a key of every kind, in a branch that is never taken. So nothing is written; etcd
//!    looks at the rights for both branches all the same.
//! 2. A refusal does not say which key it was for. Then each kind is asked for by itself, and the error names every right
//!    that is missing.

use etcd_client::{Txn, TxnOp};
use leasehold_backend_common::call::Call;
use leasehold_core::{BackendError, ErrorKind};

use crate::core::Store;
use crate::error::{Does, lacks_rights};

const OP: &str = "connect";

impl Store {
    /// Refuses a login that lacks a right under the prefix.
    ///
    /// # Errors
    /// [`ErrorKind::PermissionDenied`]. Whatever else goes wrong is told by the next call.
    pub(crate) async fn ask_rights(&self, call: Call<'_>) -> Result<(), BackendError> {
        let config = &self.link.config;
        if config.user.is_none() && config.tls.cert.is_none() {
            // Nobody in particular: everything is allowed, or nothing, which the first read tells.
            return Ok(());
        }
        let kinds = self.keys.kinds();
        let Some(error) = self.refusal(&kinds, &kinds, call).await else { return Ok(()) };
        let mut missing = Vec::new();
        for kind in &kinds {
            let key = std::slice::from_ref(kind);
            let reads = self.refusal(key, &[], call).await.is_none();
            let writes = self.refusal(&[], key, call).await.is_none();
            missing.extend((!reads).then(|| format!("read {kind}")));
            missing.extend((!writes).then(|| format!("write {kind}")));
        }
        // They were granted in between, or the servers are gone.
        Err(if missing.is_empty() { error } else { lacks_rights(OP, &missing, &config.prefix) })
    }

    /// Why these keys may not be read and written, if that is so.
    async fn refusal(&self, reads: &[String], writes: &[String], call: Call<'_>) -> Option<BackendError> {
        let gets = reads.iter().map(|key| TxnOp::get(key.as_str(), None));
        let puts = writes.iter().map(|key| TxnOp::put(key.as_str(), "", None));
        // Without a condition the other branch is taken, always.
        let never = Txn::new().or_else(gets.chain(puts).collect::<Vec<_>>());
        let answer = self.link.txn(Does::Guarded, call, never).await;
        let error = answer.err()?.into_error(OP);
        (error.kind() == ErrorKind::PermissionDenied).then_some(error)
    }
}
