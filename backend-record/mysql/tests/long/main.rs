//! Replication and failover, on two real servers behind one address. The recovery delay is off; `it/recovery.rs` tests it.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use leasehold_conformance::fixtures::{join_queue, until};
use leasehold_core::{Error, Lease, LeaseClient, Lock, RenewError, Watchdog};
use leasehold_mysql::{MysqlConfig, Namespace, SslMode, schema_sql};
use leasehold_record::RecordBackend;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::proxy::{Framing, Proxy};

static WATCHDOG: LazyLock<Watchdog> = LazyLock::new(|| Watchdog::start().expect("a watchdog"));
const TTL: Duration = Duration::from_secs(600);
/// Far below a third of `TTL`, so only the test renews, and nothing expires.
const WITHIN: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

struct Pair {
    primary: MysqlServer,
    replica: MysqlServer,
    address: Proxy,
}

impl Pair {
    /// Both servers have the table, and the address leads to the primary.
    fn start() -> Self {
        let (primary, replica) = MysqlServer::start_pair().expect("servers");
        primary.sql(&schema_sql(&Namespace::default()));
        replica.catch_up(&primary);
        let address = Proxy::start(primary.addr(), Framing::Reads).expect("a proxy");
        Pair { primary, replica, address }
    }

    /// The address then leads to the replica, which is still read-only.
    fn crash(&self) {
        self.address.retarget(self.replica.addr());
        assert!(self.primary.proc().kill());
        self.address.cut();
    }
}

async fn connect(address: SocketAddr) -> RecordBackend {
    let mut config = MysqlConfig::new("127.0.0.1", "app", "root");
    (config.port, config.ssl_mode) = (address.port(), Some(SslMode::Disable));
    (config.connect_timeout, config.op_timeout) = (Duration::from_secs(20), Duration::from_secs(20));
    config.recovery_delay = false;
    leasehold_mysql::connect(config, WATCHDOG.context()).await.expect("connected")
}

async fn client(address: SocketAddr) -> LeaseClient {
    LeaseClient::open(connect(address).await, &WATCHDOG, 0).await.expect("opened")
}

fn job(client: &LeaseClient) -> Lock {
    client.lock("job").ttl(TTL)
}

/// The outcome of the first renewal that the store answers.
async fn renewed(lease: &Lease) -> Result<(), RenewError> {
    let began = Instant::now();
    loop {
        match lease.renew().await {
            Err(RenewError::Backend(error)) => assert!(began.elapsed() < WITHIN, "{error}"),
            outcome => return outcome,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[tokio::test]
async fn a_holder_and_its_standby_survive_a_failover() {
    let pair = Pair::start();
    let (first, second) = (client(pair.address.addr()).await, client(pair.address.addr()).await);
    let held = job(&first).acquire().await.expect("free");
    let (token, waiting) = (held.token(), job(&second));
    let acquire = |observer| async move { waiting.acquire_observed(observer).await };
    let standby = join_queue(&**first.backend(), held.name(), 1, acquire).await;
    pair.replica.catch_up(&pair.primary);

    pair.crash();
    // `root` could write to the replica.
    let early = held.renew().await;
    assert!(matches!(early, Err(RenewError::Backend(_))), "{early:?}");
    pair.replica.promote();
    renewed(&held).await.expect("the new primary has the grant");
    let newcomer = client(pair.address.addr()).await;
    let refused = job(&newcomer).try_acquire().await;
    assert!(matches!(refused, Err(Error::Held { .. })), "{refused:?}");
    let is_queued =
        async || (newcomer.inspect_str("job").await.expect("inspected").waiting == Some(1)).then_some(());
    until("the new primary has the standby's entry", WITHIN, is_queued).await;
    assert!(!standby.is_finished(), "the standby waits while the name is held");

    held.release().await.expect("released");
    let next = tokio::time::timeout(WITHIN, standby).await.expect("the standby's turn");
    assert!(next.expect("no panic").expect("granted").token() > token);
}

#[tokio::test]
async fn a_grant_that_a_failover_loses_is_fenced_by_the_next_token() {
    let pair = Pair::start();
    pair.replica.stop_receiving();
    let first = client(pair.address.addr()).await;
    let lost = job(&first).acquire().await.expect("free");

    pair.crash();
    pair.replica.promote();
    let second = client(pair.address.addr()).await;
    let next = job(&second).try_acquire().await.expect("the new primary lacks the grant");
    assert!(lost.check().is_ok(), "the holders overlap");
    assert!(next.token() > lost.token());

    let outcome = renewed(&lost).await;
    assert!(matches!(outcome, Err(RenewError::Over(_))), "{outcome:?}");
    renewed(&next).await.expect("the former holder has changed nothing");
}
