//! The keys that all connections of a backend share.

use std::fmt;
use std::sync::Arc;

use leasehold_backend_common::{ConfigError, Secret};
use leasehold_core::{BackendContext, ErrorKind};
use leasehold_record::{StoreError, async_trait};
use object_store::CredentialProvider;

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
    /// Keys that `parse` makes of a secret, which is read again if it came from a file.
    ///
    /// # Errors
    /// That of `parse`, for the secret as it is now.
    pub fn stored(
        secret: &Secret,
        parse: impl Fn(&str) -> Result<K, ConfigError> + Send + Sync + 'static,
        context: &BackendContext,
    ) -> Result<Self, ConfigError> {
        let first = Arc::new(parse(secret.expose())?);
        let stored = Stored { secret: secret.clone(), parse: Box::new(parse), first };
        Ok(Signer::renewed(Arc::new(stored), None, context))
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
    /// A response is retried unless it `is_denial`.
    pub fn failure(
        &self,
        is_throttled: fn(&Reply) -> bool,
        is_denial: fn(&Reply) -> bool,
        advice: &str,
    ) -> StoreError {
        let (kind, cause) = match self.issuer.as_ref().and_then(Transport::take) {
            Some(Ok(reply)) if is_throttled(&reply) => {
                let message =
                    format!("the credentials service gave no keys ({reply}): it limits the rate of requests");
                return StoreError::throttled(message, reply.retry_after());
            }
            Some(Ok(reply)) if is_denial(&reply) => (ErrorKind::PermissionDenied, reply.to_string()),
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

type Parse<K> = Box<dyn Fn(&str) -> Result<K, ConfigError> + Send + Sync>;

struct Stored<K> {
    secret: Secret,
    parse: Parse<K>,
    /// Stands in while the file is malformed.
    first: Arc<K>,
}

impl<K> fmt::Debug for Stored<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stored").finish_non_exhaustive()
    }
}

#[async_trait]
impl<K: Send + Sync> CredentialProvider for Stored<K> {
    type Credential = K;

    async fn get_credential(&self) -> object_store::Result<Arc<K>> {
        Ok((self.parse)(self.secret.current().expose()).map_or_else(|_| Arc::clone(&self.first), Arc::new))
    }
}
