//! Each fault once on each clustered set-up, done to one holder behind whom one rival waits. `dev/setups/README.md` has the table.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{
    AcquireError, Lease, LeaseClient, Mode, Settings, Token, TryAcquire, Wait, Watchdog, connect,
};
use leasehold_conformance::fixtures::{name, until};
use leasehold_testkit::needs;
use leasehold_testkit::network::{Network, Packets};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::clusters::{self, COPY_AGE, Damage, Expected, Fault, Setup};

/// Long enough to be kept on a busy machine.
const TTL: Duration = Duration::from_secs(3);
/// Of a fault that lasts: nothing gets over it without a renewal.
const LASTING: Duration = Duration::from_secs(4);
/// For elections, and for TCP to retransmit after a cut.
const PATIENCE: Duration = Duration::from_secs(60);
/// The name whose primary leads a Redis Cluster.
const NAME: &str = "name-0";

fn settings() -> Settings {
    Settings::new().ttl(TTL)
}

async fn client(url: &str, watchdog: &Watchdog) -> LeaseClient {
    let (backend, _) = until("connected", PATIENCE, async || connect(url, watchdog).await.ok()).await;
    LeaseClient::with_backend(backend, watchdog)
}

fn is_retryable(error: &AcquireError) -> bool {
    match error {
        AcquireError::Backend(error) => error.is_retryable(),
        other => matches!(other, AcquireError::GrantedTooLate { .. }),
    }
}

/// Waits for the name, and retries each error that allows it.
async fn outcome(client: &LeaseClient) -> Result<Lease, AcquireError> {
    let retrying = async {
        loop {
            match client.acquire(&name(NAME), &settings(), Wait::Forever).await {
                Err(error) if is_retryable(&error) => tokio::time::sleep(TTL / 30).await,
                ended => return ended,
            }
        }
    };
    timeout(PATIENCE, retrying).await.expect("the client goes on after the fault")
}

async fn acquire(client: &LeaseClient) -> Lease {
    outcome(client).await.unwrap_or_else(|error| panic!("{error}"))
}

/// A holder, and a rival that waits.
struct Scene {
    lease: Arc<Lease>,
    /// Its token, and whether the holder still believed in its lease at that grant.
    rival: JoinHandle<(Token, bool)>,
    holder: LeaseClient,
}

impl Scene {
    async fn set(url: &str, watchdog: &Watchdog, fault: Fault, mode: Mode) -> Self {
        let (holder, rival) = (client(url, watchdog).await, client(url, watchdog).await);
        let lease = Arc::new(if mode == Mode::Shared {
            holder
                .lock(NAME)
                .settings(settings())
                .shared()
                .wait(PATIENCE)
                .acquire()
                .await
                .expect("a free name")
        } else {
            acquire(&holder).await
        });
        let refused = async || rival.try_acquire(&name(NAME), &settings()).await.ok();
        assert!(!matches!(until("an answer", PATIENCE, refused).await.0, TryAcquire::Granted(_)));
        let first = Arc::downgrade(&lease);
        let rival = tokio::spawn(async move {
            let next = loop {
                match outcome(&rival).await {
                    Ok(next) => break next,
                    Err(error) => {
                        assert!(fault.ends_waits() && error.to_string().contains("read-only"), "{error}")
                    }
                }
                tokio::time::sleep(TTL / 30).await;
            };
            let seen = (next.token(), first.upgrade().is_some_and(|first| first.check().is_ok()));
            let _ = next.release().await;
            seen
        });
        Scene { lease, rival, holder }
    }

    /// Judges what the fault has done, and that both clients go on.
    async fn judge(self, expected: Expected) {
        // By then the holder has renewed, or is past its deadline.
        let is_kept = timeout(TTL + TTL / 4, self.lease.lost()).await.is_err();
        println!("expected: {expected:?}; the lease: {:?}", self.lease.state());
        match expected {
            Expected::Kept => assert!(is_kept),
            Expected::Lost | Expected::Forgotten => assert!(!is_kept),
            Expected::KeptOrLost => {}
        }
        assert!(!(is_kept && self.rival.is_finished()), "two holders");
        let first = self.lease.token();
        // One that is lost stays, for the rival to look at.
        let _lost = (!is_kept).then_some(self.lease);
        let (second, was_believed) = self.rival.await.expect("the rival goes on");
        assert!(!was_believed || expected == Expected::Forgotten, "two holders");
        let third = acquire(&self.holder).await.token();
        assert!(first < second && second < third, "tokens {first}, {second}, {third}");
    }
}

/// Whether a new client gets a free name within a second.
async fn newcomer_is_granted(url: &str, watchdog: &Watchdog) -> bool {
    let granted = async {
        let client = LeaseClient::with_backend(connect(url, watchdog).await.ok()?, watchdog);
        client.try_acquire(&name("free"), &settings()).await.ok()
    };
    matches!(timeout(Duration::from_secs(1), granted).await, Ok(Some(TryAcquire::Granted(_))))
}

fn once<S: Setup>(fault: Fault, mode: Mode, network: &Network) {
    let expected = match (fault, mode) {
        (Fault::Servers(Damage::Full), Mode::Shared) => S::READER_WHEN_FULL,
        (Fault::Servers(Damage::Wiped), _) if S::DELAYS_AFTER_A_WIPE => Expected::Lost,
        _ => fault.expected(),
    };
    let (setup, runtime, watchdog) =
        (S::launch(), Runtime::new().expect("threads"), Watchdog::start().expect("threads"));
    let url = setup.url();
    if fault == Fault::Servers(Damage::RolledBack) {
        // The copy has the store, and not the lease.
        runtime.block_on(async {
            acquire(&client(&url, &watchdog).await).await.release().await.expect("released")
        });
        setup.checkpoint();
        std::thread::sleep(COPY_AGE);
    }
    let scene = runtime.block_on(Scene::set(&url, &watchdog, fault, mode));
    let hit = fault.strike(&setup, network, || {
        std::thread::sleep(LASTING);
        if matches!(expected, Expected::Kept | Expected::Lost) {
            assert!(
                !runtime.block_on(newcomer_is_granted(&url, &watchdog)),
                "the danger: the store is out of order"
            );
        }
    });
    assert_ne!(hit, Some(0), "the danger: packets were hit");
    runtime.block_on(scene.judge(expected));
}

/// The addresses lead to a stale twin from now on. The holder is told. Its client then refuses the twin, or takes it for a store
/// that lost its data and accepts only a larger token.
fn redirected<S: Setup>(network: &Network) {
    let (runtime, watchdog) = (Runtime::new().expect("threads"), Watchdog::start().expect("threads"));
    let twin = S::launch();
    runtime.block_on(async {
        acquire(&client(&twin.url(), &watchdog).await).await.release().await.expect("released")
    });
    let setup = S::launch();
    runtime.block_on(async {
        let holder = client(&setup.url(), &watchdog).await;
        let lease = acquire(&holder).await;
        network.redirect_clients(setup.endpoints().into_iter().zip(twin.endpoints()));
        timeout(TTL + TTL / 4, lease.lost()).await.expect("told by its deadline");
        match outcome(&holder).await {
            Ok(next) => {
                assert!(!S::REFUSES_A_TWIN && next.token() > lease.token(), "{next:?} after {lease:?}")
            }
            Err(AcquireError::TokenRegression { .. }) => {}
            Err(error) => assert!(S::REFUSES_A_TWIN && error.to_string().contains("cluster"), "{error}"),
        }
    });
}

/// A zxid counts elections in its upper half, so the clock alone does not lift the tokens over a loss of data.
#[cfg(feature = "zk")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
async fn a_wiped_ensemble_needs_a_new_epoch() {
    let (ensemble, watchdog) =
        (leasehold_testkit::zk::ZkEnsemble::launch(), Watchdog::start().expect("threads"));
    let url = ensemble.url();
    let token_of_a_new_client = async || {
        let lease = acquire(&client(&url, &watchdog).await).await;
        let token = lease.token();
        lease.release().await.expect("released");
        token
    };
    ensemble.restart().expect("a second election");
    let before = token_of_a_new_client().await;
    ensemble.restart_empty().expect("restarted");
    assert!(token_of_a_new_client().await < before, "the danger: tokens have fallen");
    let mut raise = std::process::Command::new(env!("CARGO_BIN_EXE_leasehold"));
    assert!(raise.args(["epoch", "raise", "--store", &url]).status().expect("the program starts").success());
    assert!(token_of_a_new_client().await > before);
}

#[cfg(feature = "etcd")]
#[test]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
fn a_full_etcd_ends_a_read_lock() {
    needs!(Root);
    Network::private(|network| {
        once::<leasehold_testkit::etcd::EtcdCluster>(Fault::Servers(Damage::Full), Mode::Shared, network)
    });
}

#[cfg(feature = "redis")]
#[test]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
fn a_full_redis_keeps_a_read_lock() {
    needs!(Root);
    Network::private(|network| {
        once::<leasehold_testkit::redis::RedisSentinels>(Fault::Servers(Damage::Full), Mode::Shared, network)
    });
}

#[cfg(feature = "redis")]
#[test]
#[ignore = "a set-up of its own: `cargo xtask test setups`"]
fn a_full_redis_cluster_keeps_a_read_lock() {
    needs!(Root);
    Network::private(|network| {
        once::<leasehold_testkit::redis::RedisCluster>(Fault::Servers(Damage::Full), Mode::Shared, network)
    });
}

/// A module with a test for each fault of the network, and for each damage that is named.
macro_rules! faults {
    ($module:ident: $setup:ty, $($test:ident: $damage:ident),+) => {
        mod $module {
            use super::*;

            faults!(@once $setup, leader_cut_off, Fault::LeaderIsolated);
            faults!(@once $setup, follower_cut_off, Fault::FollowerIsolated);
            faults!(@once $setup, clients_cut_off, Fault::Clients(Packets::Dropped));
            faults!(@once $setup, replies_dropped, Fault::Clients(Packets::RepliesDropped));
            faults!(@once $setup, packets_lost, Fault::Clients(Packets::Lossy(20)));
            faults!(@once $setup, link_throttled, Fault::Clients(Packets::Throttled));
            faults!(@once $setup, connections_reset, Fault::Clients(Packets::Reset));
            faults!(@once $setup, new_connections_refused, Fault::Clients(Packets::NewRefused));
            $(faults!(@once $setup, $test, Fault::Servers(Damage::$damage));)+
            faults!(@test sent_to_another_cluster, |network| redirected::<$setup>(network));
        }
    };
    (@once $setup:ty, $test:ident, $fault:expr) => {
        faults!(@test $test, |network| once::<$setup>($fault, Mode::Exclusive, network));
    };
    (@test $test:ident, $closure:expr) => {
        #[test]
        #[ignore = "a set-up of its own: `cargo xtask test setups`"]
        fn $test() {
            needs!(Root);
            Network::private($closure);
        }
    };
}

#[cfg(feature = "etcd")]
faults!(etcd: leasehold_testkit::etcd::EtcdCluster,
    restarted: Restarted, wiped: Wiped, rolled_back: RolledBack, deleted: Deleted, maintained: Maintained, full: Full);

#[cfg(feature = "zk")]
faults!(zk: leasehold_testkit::zk::ZkEnsemble, restarted: Restarted, deleted: Deleted);

#[cfg(feature = "redis")]
faults!(sentinel: leasehold_testkit::redis::RedisSentinels,
    restarted: Restarted, wiped: Wiped, rolled_back: RolledBack, evicted: Evicted, deleted: Deleted, full: Full);

#[cfg(feature = "redis")]
faults!(redis_cluster: leasehold_testkit::redis::RedisCluster,
    restarted: Restarted, wiped: Wiped, rolled_back: RolledBack, evicted: Evicted, deleted: Deleted, full: Full);

#[cfg(feature = "postgres")]
faults!(postgres: clusters::postgres::Pooled, restarted: Restarted, wiped: Wiped, deleted: Deleted, read_only: ReadOnly);
