//! A primary and its standby: what is held over a failover, and what is not.

use std::time::{Duration, Instant};

use leasehold_core::{
    Attempt, LeaseClient, LostCause, Released, RenewAnswer, Settings, TryAcquire, Watchdog,
};
use leasehold_postgres::{Host, Mode, PostgresBackend, PostgresConfig};
use leasehold_testkit::postgres::{PostgresOptions, PostgresServer};

use crate::support::*;

struct Pair {
    primary: PostgresServer,
    standby: PostgresServer,
}

impl Pair {
    /// A standby that has everything when a commit returns, or that follows when it can.
    async fn new(is_synchronous: bool) -> Self {
        let primary = PostgresServer::plain().expect("apt-get install postgresql");
        let standby = PostgresOptions::new().standby_of(&primary).start().expect("a standby");
        let pair = Pair { primary, standby };
        if is_synchronous {
            pair.primary.wait_for_standby_at_commit();
        }
        pair
    }

    /// Both hosts, in either order: the primary is found.
    fn config(&self, mode: Mode) -> PostgresConfig {
        let mut config = config(self.standby.addr());
        config.hosts.push(Host::Tcp { host: "127.0.0.1".to_owned(), port: self.primary.port() });
        config.mode = mode;
        config
    }
}

/// The primary hangs, and its synchronous standby takes over: no lease in a row is lost, and its name is nobody else's.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn rows_outlive_a_failover() {
    let (pair, watchdog) = (Pair::new(true).await, Watchdog::start().expect("a watchdog"));
    let connect = || PostgresBackend::connect(pair.config(Mode::Rows), watchdog.context());
    let (backend, rival) = (connect().await.expect("connect"), connect().await.expect("connect"));
    let client = LeaseClient::new(backend, &watchdog);
    let tried = client.try_acquire(&name("n"), &Settings::new().ttl(TTL)).await.expect("answered");
    let TryAcquire::Granted(lease) = tried else { panic!("{tried:?}") };
    pair.primary.freeze();
    pair.standby.promote();
    let hung = Instant::now();
    until("renewed by the new primary", TTL, async || lease.renew().await.ok()).await;
    println!("renewed {:?} after the failover", hung.elapsed());
    let seen =
        until("an answer", TTL, async || match try_attempt(&rival, &request("n", TTL)).await.ok()? {
            Attempt::Held(seen) => seen.holder,
            Attempt::Granted(grant) => panic!("granted twice: {grant:?}"),
        });
    assert_eq!(seen.await.0.token, lease.token());
    let token = lease.token();
    lease.release().await.expect("released");
    assert!(grant(&rival, "n", TTL).await.token > token);
}

/// No session outlives a failover: whoever held a lock is told, and the name waits until the time that he counted on.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn locks_end_with_a_failover_and_their_names_wait() {
    const SHORT: Duration = Duration::from_secs(8);
    let (pair, watchdog) = (Pair::new(true).await, Watchdog::start().expect("a watchdog"));
    let connect = || PostgresBackend::connect(pair.config(Mode::Advisory), watchdog.context());
    let (backend, rival) = (connect().await.expect("connect"), connect().await.expect("connect"));
    let held = grant(&backend, "n", SHORT).await;
    let granted_at = Instant::now();
    pair.primary.kill();
    pair.standby.promote();
    let (answer, _) = until("an answer", TTL, async || try_renew(&backend, &held).await.ok()).await;
    assert!(matches!(answer, RenewAnswer::Lost(LostCause::SessionEnded)), "{answer:?}");
    let (next, _) =
        until("the name is free", TTL, async || match try_attempt(&rival, &request("n", TTL)).await {
            Ok(Attempt::Granted(grant)) => Some(grant),
            _ => None,
        })
        .await;
    assert!(granted_at.elapsed() >= SHORT - Duration::from_millis(100), "{:?}", granted_at.elapsed());
    assert!(next.token > held.token);
    assert!(matches!(release(&rival, &next).await, Released::Released));
}

/// B62: a standby that lags has not heard of the last grants. Without a client's recovery delay, the name is granted again while
/// its holder still believes; the larger token tells them apart.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_grant_that_a_lagging_standby_missed_has_a_smaller_token() {
    let (pair, watchdog) = (Pair::new(false).await, Watchdog::start().expect("a watchdog"));
    let connect = || PostgresBackend::connect(pair.config(Mode::Rows), watchdog.context());
    let backend = connect().await.expect("connect");
    let first = grant(&backend, "n", TTL).await;
    release(&backend, &first).await;
    let known = "SELECT count(*) FROM leasehold.leases WHERE owner IS NULL";
    until("it follows", SOON, async || (pair.standby.sql(known) == "1").then_some(())).await;
    pair.standby.freeze();
    let missed = grant(&backend, "n", TTL).await;
    pair.primary.kill();
    pair.standby.thaw();
    pair.standby.promote();
    let (next, _) =
        until("granted again", TTL, async || match try_attempt(&backend, &request("n", TTL)).await {
            Ok(Attempt::Granted(grant)) => Some(grant),
            _ => None,
        })
        .await;
    assert!(next.token > missed.token, "the fence could not tell them apart");
    let answer = until("an answer", TTL, async || try_renew(&backend, &missed).await.ok()).await.0;
    assert!(matches!(answer, RenewAnswer::Lost(LostCause::Taken { .. })), "{answer:?}");
}
