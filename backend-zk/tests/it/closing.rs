//! Goal: a store that is closed has no connection left, also when calls are under way that make sessions.
//!
//! Method: many closings beside four tasks that ask for ttls which nobody had before, so that somebody is always
//! connecting. The proxy between store and server counts what is open.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::{Claim, ErrorKind, LeaseAdmin, LeaseBackend, OwnerId, Renewal};
use leasehold_zk::ZkBackend;

use crate::support::*;

const CLOSINGS: usize = 20;
const TASKS: usize = 4;
/// Fewer ttls than a store has sessions for.
const TTLS: usize = 12;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_store_has_no_connection_left_whatever_was_under_way() {
    let fixture = Fixture::new().await;
    fixture.backend.close().await;
    let answered = Arc::new(AtomicUsize::new(0));
    let mut kept = Vec::new();
    let mut sessions = 0;
    for closing in 0..CLOSINGS {
        let backend = ZkBackend::connect(config(fixture.proxy.addr()), fixture.watchdog.context())
            .await
            .expect("connect");
        assert!(fixture.proxy.connections() > 0, "nothing is open: what is looked for is not found");
        let calls: Vec<_> = (0..TASKS)
            .map(|task| {
                let (backend, answered) = (backend.clone(), Arc::clone(&answered));
                tokio::spawn(async move {
                    for round in 0.. {
                        let name = name(&format!("{closing}/{task}/{round}"));
                        let ttl = TTL + Duration::from_millis((task * TTLS + round % TTLS) as u64);
                        let result = match round % 4 {
                            0 | 1 => backend.acquire(&request(name.as_str(), ttl)).await.map(drop),
                            2 => backend.probe().await,
                            _ => {
                                let claim = Claim::new(name, OwnerId::random(), None);
                                backend.renew(&[Renewal::new(claim, ttl, now())]).await.remove(0).map(drop)
                            }
                        };
                        match result {
                            Ok(()) => drop(answered.fetch_add(1, Ordering::Relaxed)),
                            Err(error) if error.kind() == ErrorKind::Closed => return,
                            // It was under way.
                            Err(error) => assert!(error.is_retryable(), "{error}"),
                        }
                    }
                })
            })
            .collect();
        // Another moment each time.
        let enough = answered.load(Ordering::Relaxed) + closing;
        while answered.load(Ordering::Relaxed) < enough {
            tokio::task::yield_now().await;
        }
        backend.close().await;
        for call in calls {
            call.await.expect("refused as closed in the end");
        }
        let all_gone = async || (fixture.proxy.connections() == 0).then_some(());
        until("no connection is left", Duration::from_secs(5), all_gone).await;
        sessions += backend.counters().1;
        // A clone that is kept keeps nothing open.
        kept.push(backend);
    }
    println!("{} calls answered over {sessions} sessions", answered.load(Ordering::Relaxed));
    assert!(sessions > 6 * CLOSINGS as u64, "hardly anybody was connecting: {sessions} sessions");
}
