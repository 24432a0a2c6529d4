//! A third party's store gets the recovery delay with one method.

use std::sync::atomic::{AtomicU32, Ordering};

use leasehold_core::backend::Incarnation;
use leasehold_core::{Error, LeaseClient};
use leasehold_record::{Body, Reading, RecordStore, StoreError, Written, async_trait};

use super::*;
use crate::support::Connection;

/// A connection that ends with its server's process.
struct Login {
    inner: Connection,
    server: Incarnation,
    starts: Arc<AtomicU32>,
}

#[async_trait]
impl RecordStore for Login {
    async fn read(&mut self, key: &str) -> Result<Reading, StoreError> {
        if self.starts.load(Ordering::SeqCst).to_string() != self.server.process {
            return Err(StoreError::unknown(ErrorKind::Unavailable, "the connection was reset"));
        }
        self.inner.read(key).await
    }

    async fn write(&mut self, key: &str, expected: Option<&str>, body: &Body) -> Result<Written, StoreError> {
        self.inner.write(key, expected, body).await
    }

    fn incarnation(&self) -> Option<&Incarnation> {
        Some(&self.server)
    }
}

async fn client(world: &World, starts: &Arc<AtomicU32>) -> LeaseClient {
    let (context, starts) = (world.watchdog.context(), Arc::clone(starts));
    let inner = world.store.connection(context.clone(), None);
    let connecting = RecordBackend::connect(world.store.options.clone(), context.clone(), move || {
        let (process, now) = (starts.load(Ordering::SeqCst).to_string(), context.now());
        let mut server = Incarnation::new(process, context.clock().unix_micros() / 1000, now..now);
        server.is_local = true;
        std::future::ready(Ok(Login { inner: inner.clone(), server, starts: Arc::clone(&starts) }))
    });
    LeaseClient::new(connecting.await.expect("connected"), &world.watchdog).without_clean_up()
}

#[tokio::test]
async fn a_restart_delays_old_and_new_clients_for_the_ttl_of_a_surviving_holder() {
    let mut store = Memory::exact();
    (store.options.can_list, store.options.can_watch) = (false, false);
    let (world, starts) = (World::of(store), Arc::default());
    assert!(world.client().await.facets().forgetful.is_none(), "a store without the method has no delay");
    let old = client(&world, &starts).await;
    let _writer = old.lock("written").ttl(TTL * 10).try_acquire().await.expect("free");
    let _reader = old.lock("read").shared().ttl(TTL * 10).try_acquire().await.expect("free");

    starts.fetch_add(1, Ordering::SeqCst);
    let new = client(&world, &starts).await;
    for client in [&old, &new] {
        for (name, delay) in [("written", TTL * 10), ("read", TTL * 10), ("free", TTL)] {
            let refused = client.lock(name).ttl(TTL).try_acquire().await;
            let Err(Error::Backend(error)) = &refused else { panic!("{name}: {refused:?}") };
            assert!(
                error.recovers_in().is_some_and(|left| (delay..delay * 2).contains(&left)),
                "{name}: {error}"
            );
        }
    }
    world.clock.advance(TTL * 2);
    let _granted = new.lock("free").ttl(TTL).try_acquire().await.expect("the delay is over");
}
