//! A backend that is closed has no connection any more, whatever was under way.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::LeaseBackend;
use leasehold_redis::{Protocol, RedisBackend};
use leasehold_testkit::proxy::Proxy;

use crate::support::*;

const CLOSINGS: usize = 20;
/// Long enough for a few calls in between.
const CUT_EVERY: Duration = Duration::from_millis(30);
/// A proxy notices an end within this.
const SOON: Duration = Duration::from_secs(5);

/// Goal: no call that is under way when a backend is closed opens a connection that stays.
///
/// Method: many closings beside calls of all kinds, each with a clone that is kept. The proxy counts connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_store_has_nothing_open_whatever_was_under_way() {
    let fixture = Fixture::new().await;
    fixture.backend.close().await;
    let mut kept = Vec::new();
    for closing in 0..CLOSINGS {
        let mut config = config(fixture.proxy.addr());
        config.protocol = if closing % 2 == 0 { Protocol::Resp2 } else { Protocol::Resp3 };
        let backend = RedisBackend::connect(config, fixture.watchdog.context()).await;
        let backend: Arc<dyn LeaseBackend> = Arc::new(backend.expect("connected"));
        assert!(fixture.proxy.connections() >= 2, "those that are looked for are not counted");
        if closing % 4 > 1 {
            // Connections are made all the time, also while the store is closed.
            tokio::select! {
                _ = close_amid_calls(&backend) => {}
                () = cutting(&fixture.proxy) => {}
            }
        } else {
            close_amid_calls(&backend).await;
        }
        until("nothing is open", SOON, async || (fixture.proxy.connections() == 0).then_some(())).await;
        kept.push(backend);
    }
}

/// Cuts every connection again and again. The pauses grow, so that a handshake fits into one on a busy machine too.
async fn cutting(proxy: &Proxy) {
    for cut in 4..u32::MAX {
        tokio::time::sleep(CUT_EVERY * cut / 4).await;
        proxy.cut();
    }
}
