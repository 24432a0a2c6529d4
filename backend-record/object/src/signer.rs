//! The keys that all connections of a backend share.

use std::fmt;
use std::sync::Arc;

use leasehold_backend_common::{ConfigError, Secret};
use leasehold_core::{BackendContext, ErrorKind};
use leasehold_record::{StoreError, async_trait};
use object_store::CredentialProvider;
use parking_lot::Mutex;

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
        let stored = Stored::new(secret, Box::new(parse))?;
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
    last_good: Mutex<Arc<K>>,
}

impl<K> Stored<K> {
    fn new(secret: &Secret, parse: Parse<K>) -> Result<Self, ConfigError> {
        let last_good = Mutex::new(Arc::new(parse(secret.expose())?));
        Ok(Stored { secret: secret.clone(), parse, last_good })
    }

    fn current(&self) -> Arc<K> {
        // Locked before the read, so that an older read cannot replace a newer one.
        let mut last_good = self.last_good.lock();
        if let Ok(keys) = (self.parse)(self.secret.current().expose()) {
            *last_good = Arc::new(keys);
        }
        Arc::clone(&last_good)
    }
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
        Ok(self.current())
    }
}

#[cfg(test)]
mod tests {
    use leasehold_backend_common::Params;

    use super::*;

    const PARAMS: Params = Params::new("test", &["key_file"]);

    #[test]
    fn a_malformed_file_leaves_the_last_good_keys() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let write = |text: &str| std::fs::write(file.path(), text).expect("written");
        write("1");
        let path = file.path().to_str().expect("UTF-8");
        let param = PARAMS.read([("key_file", path)]).next().expect("one parameter").expect("a known name");
        let parse = |text: &str| text.parse::<u32>().map_err(|_| PARAMS.bad_value("key_file", "a number"));
        let stored =
            Stored::new(&param.password_file().expect("read"), Box::new(parse)).expect("well-formed");

        for (text, keys) in [("malformed", 1), ("2", 2), ("malformed", 2), ("3", 3)] {
            write(text);
            assert_eq!(*stored.current(), keys, "{text}");
        }
    }
}
