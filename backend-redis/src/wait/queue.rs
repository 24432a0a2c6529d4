//! A waiter's entry in the queue of a name.
//!
//! Where the server refuses heartbeats, a turn is announced only on the name's channel, where every release wakes every
//! subscriber. So a waiter listens there only if it, or the waiter before it, has no heartbeat.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_backend_common::listen::{OP, Subscription};
use leasehold_core::{BackendError, Claim, Mode, Semaphore, WaitQueue, async_trait};
use parking_lot::Mutex;
use redis::Value;

use crate::RedisBackend;
use crate::backend::at;
use crate::conn::connector::Purpose;
use crate::core::{Request, Store};
use crate::error::{Does, strange};
use crate::keys::What;
use crate::lease::record::{self, millis};
use crate::lease::scripts::{self, Script};
use crate::tickets;
use crate::wait::listener::Subscriber;

/// From this round trip on, a join with both subscriptions can outlast the extra second that a wait has for it.
const DISTANT: Duration = Duration::from_millis(250);

/// The queue as one waiter uses it.
#[derive(Debug)]
pub(crate) struct Queue {
    backend: RedisBackend,
    listening: Arc<Mutex<Listening>>,
    has_joined: AtomicBool,
}

#[derive(Debug)]
struct Listening {
    /// The server on which the waiter has subscribed to its inbox.
    store: Arc<Store>,
    /// Keeps the name's channel subscribed. Its messages reach the waiter like those of the inbox.
    channel: Option<Subscription>,
}

impl Queue {
    pub(super) fn new(backend: RedisBackend, store: Arc<Store>) -> Self {
        let listening = Arc::new(Mutex::new(Listening { store, channel: None }));
        Queue { backend, listening, has_joined: AtomicBool::new(false) }
    }

    /// Follows the waiter to another node.
    pub(super) fn move_to(&self, store: Arc<Store>) {
        // Dropped outside the lock.
        let _previous = std::mem::replace(&mut *self.listening.lock(), Listening { store, channel: None });
    }

    /// How long the name is blocked, and whether the waiter has to listen on its channel.
    async fn refresh(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: &str,
    ) -> Result<(Duration, bool), BackendError> {
        let store = &self.backend.store;
        let mut args = vec![millis(ttl), store.client_id.clone(), note.to_owned()];
        if let Mode::Permits(permits) = claim.mode {
            args.extend(Semaphore::of(&claim.name).map(|semaphore| store.keys.terms(&semaphore, permits)));
        }
        match run(&self.backend, &scripts::JOIN, Purpose::Attempt, claim, &args).await?.as_sequence() {
            Some([Value::Int(left), Value::Int(needs_channel)]) => {
                Ok((record::left(*left), *needs_channel == 1))
            }
            _ => Err(strange(OP, Does::Read)),
        }
    }

    /// Subscribes to the name's channel for as long as the waiter stays on `store`. `None` if that fails.
    fn listen(&self, store: Arc<Store>, channel: String) -> impl Future<Output = Option<()>> + use<> {
        let listening = Arc::clone(&self.listening);
        async move {
            let subscription = store.hub.watch_topics::<Subscriber>(&store, vec![channel]).await.ok()?;
            let mut listening = listening.lock();
            if Arc::ptr_eq(&listening.store, &store) && listening.channel.is_none() {
                listening.channel = Some(subscription);
            }
            Some(())
        }
    }
}

#[async_trait]
impl WaitQueue for Queue {
    async fn join(&self, claim: &Claim, ttl: Duration) -> Result<Duration, BackendError> {
        self.join_with_note(claim, ttl, "").await
    }

    async fn join_with_note(
        &self,
        claim: &Claim,
        ttl: Duration,
        note: &str,
    ) -> Result<Duration, BackendError> {
        let store = Arc::clone(&self.listening.lock().store);
        let channel = store.keys.of(&claim.name).key(What::Channel);
        let was_subscribed = store.hub.is_subscribed(&channel);
        let (sent_at, is_new) = (store.context.now(), !self.has_joined.swap(true, Ordering::Relaxed));
        let (left, needs_channel) = self.refresh(claim, ttl, note).await?;
        if !needs_channel || self.listening.lock().channel.is_some() {
            return Ok(left);
        }
        let has_missed_nothing = was_subscribed && store.hub.is_subscribed(&channel);
        let subscribing = self.listen(Arc::clone(&store), channel);
        if is_new && store.context.now().since(sent_at) >= DISTANT {
            // It runs beside the attempt that follows a join. The next refresh finds a release between the two.
            store.context.io().spawn(subscribing);
            return Ok(left);
        }
        // A stalled subscription must not let the entry expire. The next refresh finds a free name or tries again.
        if store.context.timeout(ttl / 6, subscribing).await.flatten().is_none() {
            return Ok(left);
        }
        if has_missed_nothing { Ok(left) } else { Ok(self.refresh(claim, ttl, note).await?.0) }
    }

    async fn leave(&self, claim: &Claim) -> Result<(), BackendError> {
        leave(&self.backend, claim).await
    }
}

/// Removes the owner's entry, whichever mode it has.
pub(crate) async fn leave(backend: &RedisBackend, claim: &Claim) -> Result<(), BackendError> {
    run(backend, &scripts::LEAVE, Purpose::Release, claim, &tickets::all_of(&claim.owner)).await.map(drop)
}

async fn run(
    backend: &RedisBackend,
    script: &'static Script,
    purpose: Purpose,
    claim: &Claim,
    args: &[String],
) -> Result<Value, BackendError> {
    let keys = backend.store.keys.of(&claim.name);
    let mut run = Request::new(script, 2, 7, 2 * claim.name.as_str().len() + 80);
    run.arg(keys.key(What::Lease)).arg(keys.key(What::Queue)).arg(tickets::ticket(&claim.owner, claim.mode));
    args.iter().for_each(|arg| _ = run.arg(arg));
    // As a read, because it changes no grant: a failover may forget it.
    at!(backend, OP, backend.slot(&claim.name), server => server.run(server.new_call(OP), Does::Read, purpose, &run))
}
