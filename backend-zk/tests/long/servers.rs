//! Servers that are silent, have no quorum, or change their session limits.

use std::time::Duration;

use leasehold_core::{LostCause, RenewAnswer, Watchdog};
use leasehold_testkit::zk::ZkOptions;
use leasehold_zk::ZkBackend;

use crate::support::*;

/// The client's time for one server equals the time for the whole connect, as it does by default.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_follower_fails_no_connect_and_a_lost_quorum_is_named() {
    let ensemble = ZkOptions::new().sync_limit(100).start_ensemble().expect(NEEDS);
    let mut config = config(ensemble.addrs()[0]);
    config.endpoints = ensemble.addrs().into_iter().map(endpoint).collect();
    Rival::with(config.clone()).await;
    (config.connect_timeout, config.op_timeout) = (Duration::from_secs(2), Duration::from_secs(2));
    let (leader, follower) = (ensemble.leader(), ensemble.follower());
    ensemble.servers()[follower].freeze();
    for n in 0..10 {
        grant(&Rival::with(config.clone()).await.backend, &format!("n{n}"), TTL).await;
    }
    ensemble.servers()[follower].kill();
    ensemble.servers()[leader].kill();
    let watchdog = Watchdog::start().expect("a watchdog");
    let named = async || {
        let error = ZkBackend::connect(config.clone(), watchdog.context()).await.err()?;
        error.message().contains("without a quorum").then_some(())
    };
    until("the cause is named", Duration::from_secs(30), named).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_lost_when_a_server_shortens_its_session() {
    let mut server = ZkOptions::new().start().expect(NEEDS);
    let holder = Rival::at(server.addr()).await;
    let long = grant(&holder.backend, "long", Duration::from_secs(40)).await;
    let short = grant(&holder.backend, "short", Duration::from_secs(25)).await;
    server.restart_with("maxSessionTimeout=25000").expect("it starts again");
    let lost = async || match try_renew(&holder.backend, &long).await {
        Ok(RenewAnswer::Lost(cause)) => Some(cause),
        _ => None,
    };
    let (cause, _) = until("the loss", Duration::from_secs(15), lost).await;
    assert!(
        matches!(&cause, LostCause::StoreForgot { detail } if detail.contains("maxSessionTimeout")),
        "{cause:?}"
    );
    let renewed = async || try_renew(&holder.backend, &short).await.ok();
    anchor(&until("a renewal", Duration::from_secs(10), renewed).await.0);
}
