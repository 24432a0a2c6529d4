//! Servers that are silent or slow, have no quorum, or change their session limits.

use std::time::Duration;

use leasehold_core::{Grant, LeaseState, LostCause, RenewAnswer, Watchdog};
use leasehold_testkit::SlowDisk;
use leasehold_testkit::proxy::{Action, Ending, When};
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
    is_lost_to_the_limit(&holder.backend, &long).await;
    let renewed = async || try_renew(&holder.backend, &short).await.ok();
    anchor(&until("a renewal", Duration::from_secs(10), renewed).await.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_lost_when_a_server_shortens_its_retired_session() {
    let mut fixture = Fixture::new().await;
    let held = grant(&fixture.backend, "n", Duration::from_secs(40)).await;
    let id = fixture.backend.sessions()[0].id().0.to_be_bytes();

    // A connect request has the timeout and then the session id. The session cannot resume, so it is retired, and its
    // lease finds no new one.
    let timeout = 40_000_i32.to_be_bytes();
    let fail =
        |bytes: &[u8]| fixture.proxy.always(When::request().containing(bytes), Action::Lose(Ending::Reset));
    let (opening, resuming) = (fail(&[&timeout[..], &[0; 8]].concat()), fail(&timeout));
    assert!(fixture.proxy.cut() > 0);
    opening.wait_hits(1, TTL);

    fixture.server.restart_with("maxSessionTimeout=25000").expect("it starts again");
    // The server shortens the session when it resumes, after the client's backoff.
    let resumed = fixture.proxy.once(When::request().containing(id), Action::Delay(Duration::ZERO));
    opening.cancel();
    resuming.cancel();
    resumed.wait_hits(1, TTL);
    is_lost_to_the_limit(&fixture.backend, &held).await;
}

/// The first renewal is not due during the test, and no request times out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_is_told_within_a_lowered_limit_although_its_link_falls_silent() {
    const LONG: Duration = Duration::from_secs(300);
    const LIMIT: Duration = Duration::from_secs(8);
    let options = ZkOptions::new().line("maxSessionTimeout=300000");
    let mut fixture = Fixture::with(options, |config| config.op_timeout = TTL).await;
    let held = fixture.client().lock("n").ttl(LONG).acquire().await.expect("free");

    // A connect request has the timeout and then the session id. The first one asks for the limit, and is answered.
    let opening = || When::request().containing([&300_000_i32.to_be_bytes()[..], &[0; 8]].concat());
    fixture.proxy.refuse();
    fixture.server.restart_with("maxSessionTimeout=8000").expect("it starts again");
    let probe = fixture.proxy.once(opening(), Action::Hold);
    fixture.proxy.accept();
    probe.wait_hits(1, TTL);
    let moving = fixture.proxy.always(opening(), Action::Lose(Ending::Hang));
    probe.release();
    moving.wait_hits(1, TTL);
    fixture.proxy.black_hole();

    until("the loss", LIMIT, async || held.state().is_over().then_some(())).await;
    let LeaseState::Lost(LostCause::StoreForgot { detail }) = held.state() else {
        panic!("{:?}", held.state())
    };
    assert!(detail.contains("maxSessionTimeout"), "{detail}");
}

async fn is_lost_to_the_limit(backend: &ZkBackend, held: &Grant) {
    let lost = async || match try_renew(backend, held).await {
        Ok(RenewAnswer::Lost(cause)) => Some(cause),
        _ => None,
    };
    let (cause, _) = until("the loss", Duration::from_secs(15), lost).await;
    assert!(
        matches!(&cause, LostCause::StoreForgot { detail } if detail.contains("maxSessionTimeout")),
        "{cause:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_confirmed_before_its_flush() {
    let flush = Duration::from_millis(100);
    SlowDisk::for_servers(flush).expect("a C compiler");
    let fixture = Fixture::new().await;
    repeat_waits_for_the_flush(&fixture.backend, &fixture.rival().await.backend, flush).await;
}
