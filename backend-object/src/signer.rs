//! The keys that all connections of a backend share.

use std::fmt;
use std::sync::Arc;

use leasehold_core::{BackendContext, ErrorKind};
use leasehold_record::StoreError;
use object_store::StaticCredentialProvider;

use crate::role::{Provider, Role};
use crate::transport::{Reply, Transport};

/// One source of keys.
pub struct Signer<K> {
    /// It keeps the keys that it has fetched.
    pub provider: Provider<K>,
    /// The connection to the service that issues a role's keys.
    issuer: Option<Transport>,
}

impl<K: fmt::Debug + Send + Sync + 'static> Signer<K> {
    /// Keys that never change.
    pub fn fixed(keys: K) -> Self {
        Signer { provider: Arc::new(StaticCredentialProvider::new(keys)), issuer: None }
    }

    /// Keys that `source` is asked for again in the background. It fetches them over `issuer`, if from a service.
    pub fn renewed(source: Provider<K>, issuer: Option<Transport>, context: &BackendContext) -> Self {
        Signer { provider: Arc::new(Role::new(source, context.clone())), issuer }
    }

    /// Whether the keys come from a service.
    pub fn has_issuer(&self) -> bool {
        self.issuer.is_some()
    }

    /// Why a request could not be signed. The service's response is not shown, because it can contain keys (I12).
    pub fn failure(&self, is_throttled: fn(&Reply) -> bool, advice: &str) -> StoreError {
        let (kind, cause) = match self.issuer.as_ref().and_then(Transport::take) {
            Some(Ok(reply)) if is_throttled(&reply) => {
                let message =
                    format!("the credentials service gave no keys ({reply}): it limits the rate of requests");
                return StoreError::throttled(message, reply.retry_after());
            }
            Some(Ok(reply)) if reply.status.is_client_error() => {
                (ErrorKind::PermissionDenied, reply.to_string())
            }
            Some(Ok(reply)) => (ErrorKind::Unavailable, reply.to_string()),
            _ => (ErrorKind::Unavailable, "no response".to_owned()),
        };
        StoreError::refused(kind, format!("the credentials service gave no keys ({cause}): {advice}"))
    }
}

impl<K> fmt::Debug for Signer<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").finish_non_exhaustive()
    }
}
