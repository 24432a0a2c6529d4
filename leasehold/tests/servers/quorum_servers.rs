//! Goal: a quorum of five real Redis servers works while two are gone, refuses in time when three are, and takes back
//! servers that were started again without their data.

#![cfg(feature = "redis")]

use std::time::{Duration, Instant};

use leasehold::backend::{AcquireRequest, Attempt, OwnerId, RenewAnswer};
use leasehold::{ErrorKind, LeaseBackend, Released, Token, Watchdog};
use leasehold_conformance::fixtures::{grant, now, refusal, release, renew, request, try_attempt, until};
use leasehold_testkit::redis::{Keep, RedisServer};

use crate::support;

/// Longer than any pause of a busy machine that this test wants to live through.
const TTL: Duration = Duration::from_secs(20);
/// What the nodes may take to answer, and what a machine may take beside that.
const LIMITS: &str = "op_timeout=1s";
const IN_TIME: Duration = Duration::from_secs(10);

/// Takes, renews and releases a name, which keeps somebody else out meanwhile.
async fn works(a: &dyn LeaseBackend, b: &dyn LeaseBackend) -> Token {
    let (held, _) = until("a grant", TTL * 2, async || match try_attempt(a, &request("job", TTL)).await {
        Ok(Attempt::Granted(grant)) => Some(grant),
        _ => None,
    })
    .await;
    refusal(b, "job", TTL).await;
    assert!(matches!(renew(a, &held).await, RenewAnswer::Renewed { .. }));
    assert!(matches!(release(a, &held).await, Released::Released));
    held.token
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_servers_may_go_and_the_third_is_missed() {
    let watchdog = Watchdog::start().expect("threads");
    let servers = support::redis(5);
    let connect = || support::connect_in(support::redis_quorum(&servers, LIMITS), watchdog.context());
    let (a, b) = (connect().await.expect("all are here"), connect().await.expect("all are here"));
    let mut last = works(&*a, &*b).await;
    type Act = fn(&RedisServer);
    let (kill, freeze): (Act, Act) = (RedisServer::kill, RedisServer::freeze);
    let restart: Act = |server| server.restart(Keep::Data).expect("restarted");
    for (what, leave, back) in [("killed", kill, restart), ("frozen", freeze, RedisServer::thaw as Act)] {
        servers[..2].iter().for_each(leave);
        let token = works(&*a, &*b).await;
        assert!(token > last, "{token} after {last}, two {what}");
        let held = grant(&*a, "held", TTL * 10).await;
        leave(&servers[2]);
        let began = Instant::now();
        let error = try_attempt(&*b, &request("job", TTL)).await.expect_err("two of five answer");
        let took = began.elapsed();
        println!("three {what}: refused after {took:?}: {error}");
        assert!(matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Timeout), "{error:?}");
        assert!(error.to_string().contains("node 3"), "{error}");
        assert!(took < IN_TIME, "{took:?}");
        if what == "killed" {
            let error = connect().await.expect_err("a new client finds no majority");
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
            assert!((1..=3).all(|node| error.to_string().contains(&format!("node {node}"))), "{error}");
        }
        servers[..3].iter().for_each(back);
        last = works(&*a, &*b).await;
        assert!(last > token, "{last} after {token}");
        // It was there all the time.
        refusal(&*b, "held", TTL).await;
        release(&*a, &held).await;
    }
}

/// Whether a server issues tokens of a quorum's epoch, by a name that nobody else asks for.
async fn votes(server: &dyn LeaseBackend) -> bool {
    let mut asked = AcquireRequest::new("vote".parse().expect("legal"), OwnerId::random(), TTL, now());
    asked.unaided = true;
    match try_attempt(server, &asked).await {
        Ok(Attempt::Granted(grant)) => {
            release(server, &grant).await;
            grant.token.epoch() > 0
        }
        _ => false,
    }
}

/// Their clients stay connected, and remember the epoch that the servers have forgotten.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_that_forgot_vote_again_one_after_the_other() {
    const MAX_TTL: Duration = Duration::from_secs(2);
    let watchdog = Watchdog::start().expect("threads");
    let servers = support::redis(5);
    let connect = || support::connect_in(support::redis_quorum(&servers, "max_ttl=2s"), watchdog.context());
    let (a, b) = (connect().await.expect("all are here"), connect().await.expect("all are here"));
    let mut last = None;
    for (node, server) in servers.iter().enumerate() {
        let alone = support::connect_in(server.url(), watchdog.context()).await.expect("it is here");
        assert!(votes(&*alone).await);
        let held = grant(&*a, "held", MAX_TTL).await;
        server.restart(Keep::Nothing).expect("restarted");
        let mut turns = 0;
        let (_, took) = until("it votes again", Duration::from_secs(60), async || {
            if let Ok(Attempt::Granted(next)) = try_attempt(&*b, &request("held", MAX_TTL)).await {
                assert!(now() >= held.anchor + held.ttl, "two holders");
                release(&*b, &next).await;
            }
            let turn = grant(&*a, "job", MAX_TTL).await;
            assert!(Some(turn.token) > last, "{} after {last:?}", turn.token);
            last = Some(turn.token);
            release(&*a, &turn).await;
            turns += 1;
            votes(&*alone).await.then_some(())
        })
        .await;
        println!("server {} votes again after {took:?}, {turns} grants meanwhile", node + 1);
        assert!(took >= MAX_TTL, "somebody may still rely on what it has forgotten");
        release(&*a, &held).await;
    }
}
