//! A role's keys, which stay in use while the next ones are fetched. object_store fetches them inside a request, five minutes
//! before they expire, and fails that request if the service is down.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{BackendContext, BootTime};
use leasehold_record::async_trait;
use object_store::CredentialProvider;
use parking_lot::Mutex;

/// Keys that object_store returns from its cache are valid for at least this long.
const VALID_FOR: Duration = Duration::from_secs(300);
/// From the end of one fetch in the background to the next. Most are answered from that cache.
const PAUSE: Duration = Duration::from_secs(1);
/// A service that hangs must leave time for more attempts.
const FETCH_WITHIN: Duration = Duration::from_secs(20);

pub(crate) type Provider<K> = Arc<dyn CredentialProvider<Credential = K>>;

#[derive(Debug)]
pub(crate) struct Role<K> {
    source: Provider<K>,
    context: BackendContext,
    state: Arc<Mutex<State<K>>>,
}

#[derive(Debug)]
struct State<K> {
    /// The last keys, and until when they are used without asking.
    keys: Option<(Arc<K>, BootTime)>,
    fetch_at: BootTime,
}

impl<K: Debug + Send + Sync + 'static> Role<K> {
    pub(crate) fn new(source: Provider<K>, context: BackendContext) -> Self {
        Role { source, context, state: Arc::new(Mutex::new(State { keys: None, fetch_at: BootTime::ZERO })) }
    }

    async fn fetch(&self) -> object_store::Result<Arc<K>> {
        let keys = self.source.get_credential().await?;
        self.state.lock().keys = Some((Arc::clone(&keys), self.context.now() + VALID_FOR));
        Ok(keys)
    }

    /// The last keys, unless they may have expired. Fetches the next ones in the background.
    fn recent(&self) -> Option<Arc<K>> {
        let (now, mut state) = (self.context.now(), self.state.lock());
        let (keys, _) = state.keys.clone().filter(|(_, until)| now < *until)?;
        if now >= state.fetch_at {
            state.fetch_at = BootTime::MAX;
            let (source, state) = (Arc::clone(&self.source), Arc::clone(&self.state));
            let role = Role { source, context: self.context.clone(), state };
            self.context.io().spawn(async move {
                let _ = role.context.timeout(FETCH_WITHIN, role.fetch()).await;
                role.state.lock().fetch_at = role.context.now() + PAUSE;
            });
        }
        Some(keys)
    }
}

#[async_trait]
impl<K: Debug + Send + Sync + 'static> CredentialProvider for Role<K> {
    type Credential = K;

    async fn get_credential(&self) -> object_store::Result<Arc<K>> {
        match self.recent() {
            Some(keys) => Ok(keys),
            None => self.fetch().await,
        }
    }
}
