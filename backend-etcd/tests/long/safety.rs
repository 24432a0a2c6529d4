//! Two holders, and deletes of what is somebody else's: what must not happen when data are lost, copies restored,
//! replies lost and keys rewritten.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Attempt, Clock, Effect, ErrorKind, LeaseAdmin, LeaseBackend, SystemClock, Watchdog};
use leasehold_etcd::{Endpoint, EtcdBackend};
use leasehold_testkit::etcd::{EtcdOptions, EtcdServer, GrpcProxy};
use leasehold_testkit::proxy::{Action, Ending, Framing, Proxy, When};
use leasehold_testkit::tls::Pki;

use crate::clock_ahead::Ahead;
use crate::scenarios::{self, SOON};
use crate::support::*;

/// A release after a wipe leaves the next holder's key alone, though its revisions are those of the released one.
#[tokio::test]
async fn a_release_after_a_wipe_leaves_the_next_holder_alone() {
    scenarios::release_after_a_wipe().await;
}

/// So does the end of a grant that nobody released.
#[tokio::test]
async fn an_end_after_a_wipe_leaves_the_next_holder_alone() {
    scenarios::end_after_a_wipe().await;
}

/// So does a forced release that read the record before the wipe.
#[tokio::test]
async fn a_forced_release_over_a_wipe_leaves_the_next_holder_alone() {
    scenarios::forced_release_over_a_wipe().await;
}

/// A renewal after a wipe does not take another owner's grant of the same process for its own.
#[tokio::test]
async fn a_renewal_after_a_wipe_takes_no_other_owner_for_its_own() {
    scenarios::renewal_after_a_wipe().await;
}

/// A name that was released by force with `keep_for` stays taken, whatever its old holder does.
#[tokio::test]
async fn a_release_frees_no_name_that_is_kept_by_force() {
    scenarios::release_of_a_name_kept_by_force().await;
}

/// A value that leasehold did not write is left as it is, by releases and by the sweeper.
#[tokio::test]
async fn a_foreign_value_is_not_deleted() {
    scenarios::foreign_value().await;
}

/// A move to another ttl whose reply was lost: closing the backend does not delete the key that it moved.
#[tokio::test]
async fn a_close_deletes_no_key_that_a_lost_move_put_there() {
    scenarios::close_after_a_lost_move().await;
}

/// `keep_for` whose request never arrived: the name is not freed, and is kept in the end.
#[tokio::test]
async fn a_kept_name_is_not_freed_when_the_request_is_lost() {
    scenarios::keep_for_with_a_lost_request().await;
}

/// `keep_for` of a release that is dropped before its request arrives.
#[tokio::test]
async fn a_kept_name_is_not_freed_when_the_release_is_dropped() {
    scenarios::keep_for_of_a_dropped_release().await;
}

/// A grant whose transaction is under way while somebody lifts the base has its token above the new one.
#[tokio::test]
async fn a_grant_compares_the_base_of_its_token() {
    scenarios::grant_under_another_base().await;
}

/// Floors are written, and hold.
#[tokio::test]
async fn floors_are_written() {
    scenarios::floors().await;
}

fn endpoint(server: &EtcdServer) -> Endpoint {
    let addr = server.addr();
    Endpoint { host: addr.ip().to_string(), port: addr.port() }
}

/// Endpoints of two clusters are refused, whichever answers first.
#[tokio::test]
async fn two_clusters_are_no_store() {
    let servers = [EtcdServer::plain().expect("a server"), EtcdServer::plain().expect("a server")];
    let watchdog = Watchdog::start().expect("a watchdog");
    for order in [[0, 1], [1, 0]] {
        let mut both = config(servers[0].addr());
        both.endpoints = order.iter().map(|at| endpoint(&servers[*at])).collect();
        let error = EtcdBackend::connect(both, watchdog.context()).await.expect_err("two clusters");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None), "{error}");
        assert!(error.message().contains("two clusters"), "{error}");
    }
    for server in &servers {
        assert!(server.must(["get", "--prefix", "leasehold/lease/"]).is_empty(), "something was granted");
    }
}

/// An endpoint that leads to another cluster later grants nothing there: neither while the connection is new, nor after
/// the first one was away when the backend connected.
#[tokio::test]
async fn another_cluster_behind_an_endpoint_is_refused_later() {
    let fixture = Fixture::new().await;
    let other = EtcdServer::plain().expect("a server");
    let rival =
        EtcdBackend::connect(config(other.addr()), fixture.watchdog.context()).await.expect("connect");
    let held = grant(&fixture.backend, "n", TTL).await;
    let elsewhere = grant(&rival, "n", TTL).await;
    fixture.proxy.retarget(other.addr());
    fixture.proxy.reset();
    let error =
        until("a refusal", SOON, async || match try_attempt(&fixture.backend, &request("m", TTL)).await {
            Err(error) if error.kind() == ErrorKind::ConfigInvalid => Some(error),
            Err(_) => None,
            Ok(answer) => panic!("{answer:?} by another cluster"),
        });
    let (error, _) = error.await;
    assert!(error.message().contains("two clusters"), "{error}");
    // Nor does it end anything there.
    let answer = fixture.backend.release(&leasehold_core::ReleaseRequest::new(held.claim(), now())).await;
    assert!(answer.is_err(), "{answer:?}");
    let seen = rival.inspect(&name("n")).await.expect("a look");
    assert_eq!(seen.holder().map(|holder| holder.token), Some(elsewhere.token));
    let answer = try_renew(&fixture.backend, &held).await;
    assert!(!matches!(answer, Ok(leasehold_core::RenewAnswer::Renewed { .. })), "{answer:?}");
    assert_eq!(other.must(["get", "--keys-only", "--prefix", "leasehold/lease/"]).trim(), key("n"));
}

/// An endpoint that is down at connect is compared when it is back: others may have connected to its cluster.
#[tokio::test]
async fn an_endpoint_that_was_silent_at_connect_is_compared_later() {
    let other = EtcdServer::plain().expect("a server");
    let silent = Proxy::start(other.addr(), Framing::Reads).expect("a proxy");
    silent.reset_new();
    let fixture =
        Fixture::with(EtcdOptions::new(), |both| both.endpoints.extend(config(silent.addr()).endpoints))
            .await;
    let held = grant(&fixture.backend, "n", TTL).await;
    silent.accept();
    let is_refused =
        async || try_renew(&fixture.backend, &held).await.err().filter(|error| !error.is_retryable());
    let (renewal, _) = until("a refused renewal", SOON, is_refused).await;
    let acquire = try_attempt(&fixture.backend, &request("m", TTL)).await.expect_err("two clusters");
    for error in [renewal, acquire] {
        assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None), "{error}");
        assert!(error.message().contains(&silent.addr().to_string()), "{error}");
    }
    release(&fixture.backend, &held).await;
    assert_eq!(fixture.keys(), [] as [String; 0]);
}

const YEAR: Duration = Duration::from_secs(366 * 24 * 3600);

/// A wall clock that is far ahead writes nothing that others could not read, and grants nothing; a bit ahead, it lifts
/// the base and tokens go on rising for all. An operator says when such a clock is right.
#[tokio::test]
async fn a_clock_far_ahead_is_not_believed() {
    let fixture = Fixture::new().await;
    let first = grant(&fixture.backend, "a", TTL).await;
    for ahead in [YEAR * 2, YEAR * 50, YEAR * 90, YEAR * 300] {
        let watchdog = Watchdog::with_clock(Arc::new(Ahead(ahead))).expect("a watchdog");
        let backend = EtcdBackend::connect(config(fixture.server.addr()), watchdog.context()).await;
        let backend = backend.expect("it may look");
        let before = fixture.server.must(["get", "leasehold/meta"]);
        let error = try_attempt(&backend, &request("n", TTL)).await.expect_err("not with this clock");
        assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None), "{error}");
        assert!(error.message().contains("clock"), "{error}");
        assert_eq!(fixture.server.must(["get", "leasehold/meta"]), before, "the base was lifted");
        // Others go on, those that connect now among them.
        let rival = fixture.rival().await;
        let next = grant(&rival, "b", TTL).await;
        assert!(next.token > first.token);
        release(&rival, &next).await;
    }
    // Some days are believed: the price is in docs.md.
    let watchdog = Watchdog::with_clock(Arc::new(Ahead(YEAR / 100))).expect("a watchdog");
    let backend =
        EtcdBackend::connect(config(fixture.server.addr()), watchdog.context()).await.expect("connect");
    let lifted = grant(&backend, "c", TTL).await;
    assert!(grant(&fixture.backend, "d", TTL).await.token > lifted.token);
    // After two years without anybody.
    let watchdog = Watchdog::with_clock(Arc::new(Ahead(YEAR * 2))).expect("a watchdog");
    let backend =
        EtcdBackend::connect(config(fixture.server.addr()), watchdog.context()).await.expect("connect");
    backend.raise_epoch().await.expect("raised");
    let later = grant(&backend, "e", TTL).await;
    assert!(later.token > lifted.token && later.token.epoch() == 1, "{}", later.token);
    assert!(grant(&fixture.backend, "f", TTL).await.token > later.token);
}

/// On a new prefix there are no tokens to compare a clock with, and the servers' clock is there instead. Whoever is far
/// ahead of it is granted nothing, and holds up nobody, though it was there first.
#[tokio::test]
async fn a_clock_far_ahead_makes_no_base_of_a_new_prefix() {
    let pki = Pki::new().expect("certificates");
    let right = Watchdog::start().expect("a watchdog");
    for encrypted in [false, true] {
        let plain = EtcdOptions::new();
        let options = if encrypted { plain.tls(&pki, &pki.server(), true) } else { plain };
        let server = options.start().expect("apt-get install etcd-server etcd-client");
        for years in [2, 50, 100, 300] {
            let new = || {
                let mut config = config(server.addr());
                config.prefix = format!("ahead-{years}");
                if encrypted {
                    let client = pki.client();
                    config.encrypted = true;
                    (config.tls.ca, config.tls.cert, config.tls.key) =
                        (Some(pki.ca()), Some(client.cert), Some(client.key));
                }
                config
            };
            let watchdog = Watchdog::with_clock(Arc::new(Ahead(YEAR * years))).expect("a watchdog");
            let first = EtcdBackend::connect(new(), watchdog.context()).await.expect("it may look");
            let error = try_attempt(&first, &request("n", TTL)).await.expect_err("not with this clock");
            assert_eq!((error.kind(), error.effect()), (ErrorKind::ConfigInvalid, Effect::None), "{error}");
            assert!(error.message().contains("clock"), "{error}");
            let rival = EtcdBackend::connect(new(), right.context()).await.expect("connect");
            let token = grant(&rival, "n", TTL).await.token;
            let later = SystemClock.unix_micros() + u64::try_from(YEAR.as_micros()).expect("fits");
            assert!(token.native() < later, "{years} years: token {token}");
        }
    }
}

/// Where a proxy passes calls alone, no server tells its time, and the first clock on a new prefix is believed. The price
/// is in docs.md: when the data are lost, the right clocks lie behind the tokens until the epoch is raised.
#[tokio::test]
async fn where_no_server_tells_its_time_the_first_clock_is_believed() {
    let server = EtcdServer::plain().expect("a server");
    let proxy = Proxy::start(server.addr(), Framing::Reads).expect("a proxy");
    let asked = proxy.always(When::request().containing("HTTP/1.1"), Action::Lose(Ending::Reset));
    let watchdog = Watchdog::with_clock(Arc::new(Ahead(YEAR * 2))).expect("a watchdog");
    let ahead = EtcdBackend::connect(config(proxy.addr()), watchdog.context()).await.expect("connect");
    let first = grant(&ahead, "n", TTL).await.token;
    assert!(asked.hits() > 0, "the danger: nobody has told the time");
    let right = Watchdog::start().expect("a watchdog");
    let connect =
        async || EtcdBackend::connect(config(server.addr()), right.context()).await.expect("connect");
    assert!(grant(&connect().await, "other", TTL).await.token > first, "others go on from there");

    server.restart_empty().expect("a start");
    let rival = connect().await;
    let next = grant(&rival, "n", TTL).await.token;
    assert!(next < first, "no cost any more: docs.md still tells of one");
    rival.raise_epoch().await.expect("raised");
    assert!(grant(&rival, "other", TTL).await.token > first);
}

/// I2: the servers are restored from a copy behind a proxy that keeps its clients' connections and watches. Whoever has
/// seen a later revision than the copy's notices, and grants nothing under an old token, also where the copy is young.
#[tokio::test]
async fn a_restored_copy_behind_a_proxy_is_noticed() {
    let server = EtcdServer::plain().expect("a server");
    let proxy = GrpcProxy::start(&server).expect("a proxy");
    let watchdog = Watchdog::start().expect("a watchdog");
    let backend = EtcdBackend::connect(config(proxy.addr()), watchdog.context()).await.expect("connect");
    grant(&backend, "a", TTL).await;
    server.copy();
    let mut last = grant(&backend, "n", TTL).await;
    for _ in 0..20 {
        release(&backend, &last).await;
        last = grant(&backend, "n", TTL).await;
    }
    let made = backend.counters().1;
    server.restart_from_copy().expect("a start");
    let mut told = None;
    // One owner: a grant whose answer was lost is its own at the next try.
    let request = request("n", TTL);
    let (next, _) = until("a grant", SOON * 2, async || match try_attempt(&backend, &request).await {
        Ok(Attempt::Granted(grant)) => Some(grant),
        other => {
            let words = format!("{other:?}");
            if told.replace(words.clone()) != Some(words.clone()) {
                println!("{words}");
            }
            None
        }
    })
    .await;
    println!("connections before and after: {made}, {}", backend.counters().1);
    assert!(next.token > last.token, "{} after {}", next.token, last.token);
}
